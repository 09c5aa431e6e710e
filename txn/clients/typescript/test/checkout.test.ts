import assert from "node:assert/strict";
import { test } from "node:test";
import Sqlite from "better-sqlite3";
import { deliver, migrate, published } from "checkback/testing";
import { OrderPaid, openCheckout, PaymentDue } from "../example/checkout.js";

async function placeOrder() {
  const db = new Sqlite(":memory:");
  const checkout = openCheckout(db);
  await migrate(checkout.database);
  checkout.place("order-7");
  return { ...checkout, state: () => db.prepare("SELECT state FROM orders").pluck().get() };
}

test("placing an order sets its timer", async () => {
  const { database } = await placeOrder();
  assert.deepEqual(await published(database, PaymentDue), [
    { body: { order: "order-7" }, keys: ["order-7"], delayMs: 1_800_000 },
  ]);
});

test("the timer leaves a paid order alone", async () => {
  const { pay, consumer, state } = await placeOrder();
  pay("order-7");
  await deliver(consumer, PaymentDue, { order: "order-7" });
  assert.equal(state(), "paid");
});

test("a payment after the timer publishes nothing", async () => {
  const { pay, consumer, database } = await placeOrder();
  await deliver(consumer, PaymentDue, { order: "order-7" });
  assert.throws(() => pay("order-7"), /is not open/);
  assert.deepEqual(await published(database, OrderPaid), []);
});
