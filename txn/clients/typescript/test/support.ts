// What the tests share: a migrated SQLite file, and cases from a seed.

import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { TestContext } from "node:test";
import { migrate } from "checkback/testing";
import type { Delivery } from "../src/message.js";
import { insert, open } from "./driver/variants.js";

export async function openShop(test: TestContext, variant = "better-sqlite3") {
  const directory = mkdtempSync(join(tmpdir(), "checkback-"));
  test.after(() => rmSync(directory, { recursive: true }));
  const { database, pool } = await open(variant, `sqlite:///${join(directory, "shop.db")}`);
  const execute = (sql: string) => database.transaction(async (tx) => database.execute(tx, sql, []));
  await migrate(database);
  await execute("CREATE TABLE effects (order_key TEXT)");
  return {
    database,
    pool,
    execute,
    addEffect: (tx: unknown, key: unknown) => insert(database, tx, "effects", String(key)),
    async effects() {
      const rows = await database.transaction(async (tx) => database.query(tx, "SELECT order_key FROM effects", []));
      return rows.map((row) => row.order_key);
    },
  };
}

export function delivery(fields: Partial<Delivery> = {}): Delivery {
  const labels = { tag: undefined, keys: [], properties: {}, orderKey: undefined };
  return { id: "1", topic: "PAID", body: Buffer.from("1"), ...labels, attempt: 1, bornMs: Date.now(), ...fields };
}

/** Returns a generator of integers below its argument. TEST_SEED chooses other cases. */
export function seeded(test: TestContext): (limit: number) => number {
  let state = Number(process.env.TEST_SEED ?? 1);
  test.diagnostic(`TEST_SEED=${state}`);
  return (limit) => {
    state = (Math.imul(state, 1664525) + 1013904223) >>> 0;
    return Math.floor((state / 2 ** 32) * limit);
  };
}
