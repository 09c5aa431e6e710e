// A loyalty service for the shop, on PostgreSQL. For each paid order it adds points once, and publishes LOYALTY_POINTS_ADDED in
// the same transaction.

import { parseArgs } from "node:util";
import { Consumer, Publisher, topic } from "checkback";
import { fromPg } from "checkback/pg";
import { Pool } from "pg";
import { z } from "zod";

/** A buyer gets one point for each whole unit of the currency. */
const MINOR_UNITS_PER_POINT = 100;

const order = z.object({ order_id: z.string(), user_id: z.string() });
const OrderEvents = topic("ORDER_EVENTS", order.extend({ amount_minor: z.int() }));
const PointsAdded = topic("LOYALTY_POINTS_ADDED", order.extend({ points: z.int() }));

const { values: flags } = parseArgs({
  options: {
    database: { type: "string" },
    broker: { type: "string" },
    group: { type: "string", default: "loyalty" },
    "consumer-group": { type: "string", default: "loyalty" },
  },
});

const pool = new Pool({ connectionString: flags.database });
await pool.query(
  "CREATE TABLE IF NOT EXISTS loyalty_points (order_id TEXT NOT NULL, user_id TEXT NOT NULL, points BIGINT NOT NULL)",
);
const database = fromPg(pool);
const publisher = new Publisher(database, { group: flags.group });

const consumer = new Consumer({ group: flags["consumer-group"], database, broker: { address: flags.broker } });
consumer.on(
  OrderEvents,
  async ({ body: { order_id, user_id, amount_minor } }, { tx }) => {
    const points = Math.floor(amount_minor / MINOR_UNITS_PER_POINT);
    await tx.query("INSERT INTO loyalty_points VALUES ($1, $2, $3)", [order_id, user_id, points]);
    await publisher.publish(tx, PointsAdded, { order_id, user_id, points }, { keys: [order_id] });
  },
  { tags: ["PAID"] },
);
await consumer.start();
console.log("ready");

for (const signal of ["SIGINT", "SIGTERM"]) process.once(signal, () => consumer.stop().then(() => pool.end()));
