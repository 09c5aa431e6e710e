// The adapters that run on SQLite. The conformance suite runs them on PostgreSQL and MySQL.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import Sqlite from "better-sqlite3";
import { Consumer, Publisher, topic } from "checkback";
import { fromDrizzleSqlite } from "checkback/drizzle-sqlite";
import { deliver, migrate, published } from "checkback/testing";
import { type BetterSQLite3Database, drizzle } from "drizzle-orm/better-sqlite3";
import { z } from "zod";
import { openShop } from "./support.js";

const Paid = topic("PAID", z.number());

for (const variant of ["better-sqlite3", "kysely", "drizzle", "prisma"]) {
  describe(variant, () => {
    test("only a committed transaction publishes", async (t) => {
      const { database } = await openShop(t, variant);
      const publisher = new Publisher(database);
      await database.transaction(async (tx) => publisher.publish(tx, Paid, 1, { delayMs: 2 ** 31 }));
      const rolledBack = database.transaction(async (tx) => {
        await publisher.publish(tx, Paid, 2);
        throw new Error("declined");
      });
      await assert.rejects(rolledBack, /declined/);
      assert.deepEqual(await published(database, Paid), [{ body: 1, delayMs: 2 ** 31 }]);
    });

    test("a pool in place of a transaction is rejected", async (t) => {
      const { database, pool } = await openShop(t, variant);
      await assert.rejects(async () => new Publisher(database).publish(pool, Paid, 1), /begin one and pass it/);
    });

    test("concurrent deliveries of a message have one effect", async (t) => {
      const { database, addEffect, effects } = await openShop(t, variant);
      const consumer = new Consumer({ group: "g", database }).on(Paid, ({ body }, { tx }) => addEffect(tx, body));
      const outcomes = await Promise.all([1, 2, 3].map(() => deliver(consumer, Paid, 7, { id: "same" })));
      assert.deepEqual(outcomes.sort(), ["duplicate", "duplicate", "handled"]);
      assert.deepEqual(await effects(), ["7"]);
    });

    test("a handler that throws leaves neither its effect nor its inbox row", async (t) => {
      const { database, addEffect, effects } = await openShop(t, variant);
      const consumer = new Consumer({ group: "g", database }).on(Paid, async ({ attempt }, { tx }) => {
        await addEffect(tx, attempt);
        if (attempt === 1) throw new Error("declined");
      });
      await assert.rejects(deliver(consumer, Paid, 7, { id: "same" }), /declined/);
      assert.equal(await deliver(consumer, Paid, 7, { id: "same", attempt: 2 }), "handled");
      assert.deepEqual(await effects(), ["2"]);
    });

    test("an abandoned handler frees the database, and cannot write when it wakes up", async (t) => {
      const { database, addEffect, effects } = await openShop(t, variant);
      t.mock.timers.enable({ apis: ["setTimeout"] });
      let lateWrite = async () => {};
      const consumer = new Consumer({ group: "g", database, timeoutMs: 1000 }).on(Paid, async (_, { tx }) => {
        await addEffect(tx, "early");
        lateWrite = () => addEffect(tx, "late");
        t.mock.timers.tick(11_000);
        await new Promise(() => {});
      });
      await assert.rejects(deliver(consumer, Paid, 7), /the handler has not responded/);
      assert.deepEqual(await effects(), []);
      await assert.rejects(lateWrite);
    });
  });
}

for (const variant of ["better-sqlite3", "drizzle"]) {
  test(`with ${variant}, a failed handler cannot write or publish in the transaction of its retry`, async (t) => {
    const { database, addEffect, effects } = await openShop(t, variant);
    const publisher = new Publisher(database);
    let failed: unknown;
    const consumer = new Consumer({ group: "g", database }).on(Paid, async ({ attempt }, { tx }) => {
      await addEffect(tx, attempt);
      await publisher.publish(tx, Paid, attempt);
      if (attempt === 1) {
        failed = tx;
        throw new Error("declined");
      }
      await assert.rejects(addEffect(failed, 1), /the handler has ended/);
      assert.throws(() => publisher.publish(failed, Paid, 1), /the handler has ended/);
    });
    await assert.rejects(deliver(consumer, Paid, 7), /declined/);
    await deliver(consumer, Paid, 7, { attempt: 2 });
    assert.deepEqual([await effects(), await published(database, Paid)], [["2"], [{ body: 2 }]]);
  });
}

test("Drizzle's synchronous transaction rolls back if publish throws", async () => {
  const db = drizzle(new Sqlite(":memory:"));
  const database = fromDrizzleSqlite(db, (client) => drizzle(client));
  const publisher = new Publisher(database);
  await migrate(database);
  const publishAll = (...bodies: number[]) =>
    db.transaction((tx) => {
      for (const body of bodies) publisher.publish(tx, Paid, body);
    });
  publishAll(1);
  assert.throws(() => publishAll(2, Number.NaN), /fails its schema/);
  assert.deepEqual(await published(database, Paid), [{ body: 1 }]);
});

test("a handler publishes in a nested transaction of Drizzle", async (t) => {
  const { database } = await openShop(t, "drizzle");
  const publisher = new Publisher(database);
  const consumer = new Consumer({ group: "g", database }).on(Paid, ({ body }, { tx }) =>
    (tx as BetterSQLite3Database).transaction((nested) => publisher.publish(nested, Paid, body)),
  );
  await deliver(consumer, Paid, 7);
  assert.deepEqual(await published(database, Paid), [{ body: 7 }]);
});

test("another transaction of Drizzle does not publish in that of a running handler", async (t) => {
  const { database, pool } = await openShop(t, "drizzle");
  const db = pool as BetterSQLite3Database;
  db.run("PRAGMA busy_timeout = 0");
  const consumer = new Consumer({ group: "g", database }).on(Paid, () =>
    db.transaction((other) => new Publisher(database).publish(other, Paid, 1)),
  );
  await assert.rejects(deliver(consumer, Paid, 7), /database is locked/);
});
