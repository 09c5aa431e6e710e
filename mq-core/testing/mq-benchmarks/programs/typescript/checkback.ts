// The ways `plain`, `idle-topic` and `batches`: Checkback with its default settings.

import { Consumer, Publisher, topic } from "checkback";
import { fromPg } from "checkback/pg";
import { z } from "zod";
import { flags, insertReceipt, pool, type Queue } from "./service.js";

const INSERT_RECEIPTS = "INSERT INTO receipts (id) SELECT unnest($1::bigint[])";

const OrderPaid = topic("ORDER_PAID", z.object({ order: z.int(), text: z.string() }));
const OrderRefunded = topic("ORDER_REFUNDED");

export async function open(): Promise<Queue> {
  const database = fromPg(pool);
  const publisher = new Publisher(database);
  const broker = { address: flags.broker };
  const consumer = new Consumer({ group: "receipts", database, broker, concurrency: flags.workers });
  if (flags.way === "batches") {
    consumer.onBatch(OrderPaid, (messages, { tx }) =>
      tx.query({ name: "receipts", text: INSERT_RECEIPTS, values: [messages.map(({ body }) => body.order)] }),
    );
  } else {
    consumer.on(OrderPaid, ({ body }, { tx }) => insertReceipt(tx, body.order));
  }
  if (flags.way === "idle-topic") consumer.on(OrderRefunded, () => {});
  return {
    publish: (tx, event, orderKey) =>
      publisher.publish(tx, OrderPaid, event, { keys: [String(event.order)], orderKey }),
    async start() {
      await consumer.start();
      return () => consumer.stop();
    },
  };
}
