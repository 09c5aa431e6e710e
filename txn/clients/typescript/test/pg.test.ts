// The adapter for pg, on a pool that only records. The conformance suite runs it on PostgreSQL.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Consumer, topic } from "checkback";
import { fromPg } from "checkback/pg";
import { deliver } from "checkback/testing";
import type { Pool } from "pg";

const Paid = topic("PAID");

for (const [ending, code, isDestroyed] of [
  ["returns to the pool", "23505", false],
  ["is closed on a read-only server", "25006", true],
] as const) {
  test(`the client of a failed handler ${ending}, and the handler cannot use it`, async () => {
    let releases: boolean[] = [];
    const client = {
      // This row passes each check of the inbox.
      query: async () => ({ rowCount: 1, rows: [{ isPrimary: 1, epoch: 1, written: 1, replicated: 1 }] }),
      release: (destroy: boolean) => releases.push(destroy),
    };
    const database = fromPg({ on() {}, connect: async () => client } as unknown as Pool);
    let lateWrite = async (): Promise<unknown> => undefined;
    const consumer = new Consumer({ group: "g", database }).on(Paid, (_, { tx }) => {
      releases = [];
      lateWrite = async () => tx.query("INSERT");
      throw Object.assign(new Error("declined"), { code });
    });
    await assert.rejects(deliver(consumer, Paid, "7"), /declined/);
    assert.deepEqual(releases, [isDestroyed]);
    await assert.rejects(lateWrite, /the handler has ended/);
  });
}
