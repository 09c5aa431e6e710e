import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { test } from "node:test";
import Sqlite from "better-sqlite3";
import { Publisher, type PublishOptions, topic } from "checkback";
import { fromBetterSqlite3 } from "checkback/better-sqlite3";
import { migrate, published } from "checkback/testing";
import * as v from "valibot";
import { z } from "zod";
import { seeded } from "./support.js";

const Paid = topic("PAID", z.object({ order: z.object({ id: z.number() }) }));
const Raw = topic("RAW");

/** Without the tables, any SQL would fail with another error. */
function open() {
  const db = new Sqlite(":memory:");
  const database = fromBetterSqlite3(db);
  return { db, database, publisher: new Publisher(database) };
}

const BAD_OPTIONS: [string, PublishOptions, RegExp][] = [
  ["a key with a space", { keys: ["a b"] }, /without spaces/],
  ["a string in place of the keys", { keys: "order-7" as never }, /must be an array/],
  ["a reserved property", { properties: { TIMER_DELAY_MS: "1" } }, /TIMER_DELAY_MS is reserved/],
  ["a negative delay", { delayMs: -1 }, /delayMs must be/],
  ["a delay that is no number", { delayMs: Number.NaN }, /delayMs must be/],
  ["a delay with an order key", { delayMs: 1, orderKey: "a" }, /both a delay and an order key/],
  ["an empty order key", { orderKey: "" }, /1 to 128 bytes/],
  ["an order key of 130 bytes", { orderKey: "é".repeat(65) }, /1 to 128 bytes/],
  ["an oversized tag", { tag: "x".repeat(30_001) }, /30000 bytes/],
];
for (const [fault, options, message] of BAD_OPTIONS) {
  test(`${fault} is rejected before any SQL`, () => {
    const { db, publisher } = open();
    assert.throws(
      db.transaction(() => publisher.publish(db, Raw, "x", options)),
      message,
    );
  });
}

test("an empty body is rejected before any SQL", () => {
  const { db, publisher } = open();
  assert.throws(
    db.transaction(() => publisher.publish(db, Raw, "")),
    /1 to 4194304 bytes/,
  );
});

test("a body that fails its schema is rejected with its path, before any SQL", () => {
  const { db, publisher } = open();
  // @ts-expect-error: the id must be a number
  const publish = () => publisher.publish(db, Paid, { order: { id: "7" } });
  assert.throws(db.transaction(publish), /the body of PAID fails its schema: order\.id: /);
});

test("a missing table is explained", () => {
  const { db, publisher } = open();
  assert.throws(
    db.transaction(() => publisher.publish(db, Raw, "x")),
    /mq outbox schema/,
  );
});

test("an invalid topic is rejected where it is declared", () =>
  assert.throws(() => topic("order.paid"), /ASCII letters/));

test("a pool in place of an adapter is rejected", () =>
  assert.throws(() => new Publisher(open().db as never), /must be an adapter/));

test("a Valibot schema checks and types a body", () => {
  const Amount = topic("AMOUNT", v.object({ cents: v.pipe(v.string(), v.transform(Number)) }));
  const cents: number = Amount.decode(Amount.encode({ cents: "7" })).cents;
  assert.equal(cents, 7);
  assert.throws(() => Amount.decode(Buffer.from("{}")), /fails its schema: cents: /);
});

test("fields that the schema drops are not published", () => {
  const user = { id: "7", password: "secret" };
  const body = { buyers: [user], card: "4242" };
  const withZod = z.object({ buyers: z.array(z.object({ id: z.string().transform(Number) })) });
  const withValibot = v.object({ buyers: v.array(v.object({ id: v.string() })) });
  for (const declared of [topic("SOLD", withZod), topic("SOLD", withValibot)])
    assert.equal(declared.encode(body).toString(), '{"buyers":[{"id":"7"}]}');
});

test("fields that a schema passes on or renames reach the handler", () => {
  const Loose = topic("LOOSE", z.looseObject({ id: z.number() }));
  assert.deepEqual(Loose.decode(Loose.encode({ id: 7, note: "gift" })), { id: 7, note: "gift" });
  const renaming = z.object({ order_id: z.number().optional() }).transform((body) => ({ order: body.order_id }));
  const Renamed = topic("RENAMED", renaming);
  assert.deepEqual(Renamed.decode(Renamed.encode({ order_id: 7 })), { order: 7 });
});

test("fields that a schema reads first or keeps in private reach the handler", () => {
  const flatten = (body: { user: { id: number } }) => ({ id: body.user.id });
  const Flat = topic("FLAT", z.preprocess(flatten, z.object({ id: z.number() })));
  assert.deepEqual(Flat.decode(Flat.encode({ user: { id: 7 } })), { id: 7 });
  class Money {
    readonly #cents: number;
    constructor(cents: number) {
      this.#cents = cents;
    }
    get cents() {
      return this.#cents;
    }
  }
  const hiding = z.object({ cents: z.number().default(0) }).transform((body) => ({ price: new Money(body.cents) }));
  const Price = topic("PRICE", hiding);
  assert.equal(Price.decode(Price.encode({ cents: 5 })).price.cents, 5);
});

test("a body that would not survive JSON is rejected", () => {
  assert.throws(() => topic("AT", z.date()).encode(new Date()), /fails its schema/);
});

test("an asynchronous schema is rejected", () => {
  assert.throws(
    () =>
      topic(
        "SLOW",
        z.string().refine(async () => true),
      ).encode("x"),
    /synchronously/,
  );
});

test("any bytes and options are published unchanged", async (t) => {
  const random = seeded(t);
  const { db, database, publisher } = open();
  await migrate(database);
  const word = () => Array.from({ length: 1 + random(8) }, () => [..."a\\'\"?$é😀"][random(8)]).join("");
  const messages = Array.from({ length: 100 }, () => ({
    body: Buffer.from(Array.from({ length: 1 + random(20) }, () => random(256))),
    tag: word(),
    keys: [word(), word()],
    properties: { [word()]: word() },
    ...(random(2) ? { orderKey: word() } : { delayMs: 1 + random(2 ** 32) }),
  }));
  db.transaction(() => {
    for (const { body, ...options } of messages) publisher.publish(db, Raw, body, options);
  })();
  assert.deepEqual(await published(database, Raw), messages);
});

test("require gives the same package as import", () => {
  assert.equal(createRequire(import.meta.url)("checkback").Publisher, Publisher);
});
