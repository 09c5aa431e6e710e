// A service for `mq crash-test`. It is right unless the variable MISTAKE chooses a mistake.
// `serve` runs the consumers. `drive` places and pays an order, and `check` checks the data.

import assert from "node:assert/strict";
import Sqlite from "better-sqlite3";
import { Consumer, Publisher, topic } from "checkback";
import { fromBetterSqlite3 } from "checkback/better-sqlite3";

const { MISTAKE, ORDERED, RETRIES_EARLY_PAYMENT } = process.env;
const TWO_WEEKS_MS = 14 * 24 * 60 * 60 * 1000;
const Orders = topic("ORDERS");
const PaymentDue = topic("PAYMENT_DUE");

const db = new Sqlite("shop.db");
db.exec("CREATE TABLE IF NOT EXISTS orders (state TEXT); CREATE TABLE IF NOT EXISTS entries (state TEXT)");
const database = fromBetterSqlite3(db);

function drive() {
  const publisher = new Publisher(database, { group: "orders" });
  const keys = ["order-7"];
  const orderKey = MISTAKE === "no-order-key" ? undefined : "order-7";
  db.transaction(() => {
    db.exec("INSERT INTO orders VALUES ('placed')");
    publisher.publish(db, Orders, "7", { tag: "PLACED", keys, orderKey });
    publisher.publish(db, PaymentDue, "7", { keys, delayMs: TWO_WEEKS_MS });
  }).immediate();
  db.transaction(() => {
    db.exec("UPDATE orders SET state = 'paid'");
    publisher.publish(db, Orders, "7", { tag: "PAID", keys, orderKey });
  }).immediate();
}

async function serve() {
  const ledger = new Consumer({ group: "ledger", database, ordered: ORDERED !== undefined }).on(
    Orders,
    ({ tag }, { tx }) => {
      const { changes } = tx
        .prepare(tag === "PLACED" ? "INSERT INTO entries VALUES ('placed')" : "UPDATE entries SET state = 'paid'")
        .run();
      // This variant needs no order, because the broker retries PAID until PLACED has arrived.
      if (changes === 0 && RETRIES_EARLY_PAYMENT) throw new Error("the order has no entry yet");
    },
  );
  const closer = new Consumer({ group: "closer", database }).on(PaymentDue, (_, { tx }) => {
    tx.exec(`UPDATE orders SET state = 'closed' ${MISTAKE === "timer-without-check" ? "" : "WHERE state = 'placed'"}`);
  });
  await Promise.all([ledger.start(), closer.start()]);
}

function check() {
  const states = db.prepare("SELECT state FROM orders UNION ALL SELECT state FROM entries").pluck().all();
  assert.deepEqual(states, ["paid", "paid"]);
}

const actions = { serve, drive, check };
await actions[process.argv[2] as keyof typeof actions]();
