import type Sqlite from "better-sqlite3";
import { Consumer, Publisher, topic } from "checkback";
import { fromBetterSqlite3 } from "checkback/better-sqlite3";
import { z } from "zod";

const PAYMENT_TIME_MS = 30 * 60 * 1000;

export const PaymentDue = topic("PAYMENT_DUE", z.object({ order: z.string() }));
export const OrderPaid = topic("ORDER_PAID", z.object({ order: z.string() }));

export function openCheckout(db: Sqlite.Database) {
  db.exec("CREATE TABLE IF NOT EXISTS orders (id TEXT PRIMARY KEY, state TEXT NOT NULL)");
  db.exec("CREATE TABLE IF NOT EXISTS receipts (order_id TEXT NOT NULL)");
  const database = fromBetterSqlite3(db);
  const publisher = new Publisher(database);

  const place = db.transaction((order: string) => {
    db.prepare("INSERT INTO orders VALUES (?, 'placed')").run(order);
    publisher.publish(db, PaymentDue, { order }, { keys: [order], delayMs: PAYMENT_TIME_MS });
  });

  const pay = db.transaction((order: string) => {
    const { changes } = db.prepare("UPDATE orders SET state = 'paid' WHERE id = ? AND state = 'placed'").run(order);
    if (changes === 0) throw new Error(`${order} is not open`);
    publisher.publish(db, OrderPaid, { order }, { keys: [order] });
  });

  const consumer = new Consumer({ group: "checkout", database })
    .on(OrderPaid, ({ body }, { tx }) => {
      tx.prepare("INSERT INTO receipts VALUES (?)").run(body.order);
    })
    .on(PaymentDue, ({ body }, { tx }) => {
      // A timer cannot be cancelled, so it also arrives for an order that is paid.
      tx.prepare("UPDATE orders SET state = 'closed' WHERE id = ? AND state = 'placed'").run(body.order);
    });

  return { place: place.immediate, pay: pay.immediate, consumer, database };
}
