import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { lend } from "../src/loan.js";

class Connection {
  readonly #statements: string[] = [];

  query(sql: string): void {
    this.#statements.push(sql);
  }

  get statements(): string[] {
    return this.#statements;
  }
}

test("a branch of Promise.all cannot write after another one has failed the handler", async () => {
  const connection = new Connection();
  let branch = Promise.resolve();
  const handled = lend(connection, async (tx) => {
    tx.query("early");
    branch = setImmediate().then(() => tx.query("late"));
    await Promise.all([branch, Promise.reject(new Error("declined"))]);
  });
  await assert.rejects(handled, /declined/);
  await assert.rejects(branch, /the handler has ended/);
  assert.deepEqual(connection.statements, ["early"]);
});
