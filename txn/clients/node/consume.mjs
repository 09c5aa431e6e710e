import { setTimeout as sleep } from "node:timers/promises";
import pg from "pg";
import { SimpleConsumer } from "rocketmq-client-nodejs";

const GROUP = "receipts";
// The broker delivers a message again if it is not acknowledged within this time.
const INVISIBLE_MS = 15_000;

// Your handler. It must write through `client`, which has the open transaction.
async function writeReceipt(client, message) {
  const { order } = JSON.parse(message.body.toString());
  await client.query("INSERT INTO receipts (order_key) VALUES ($1)", [order]);
}

// Records the message and runs the handler in one transaction. Returns false for a duplicate.
async function handleOnce(client, message, handler) {
  await client.query("BEGIN");
  const { rowCount } = await client.query(
    "INSERT INTO handled_messages (consumer_group, message_id) VALUES ($1, $2) ON CONFLICT DO NOTHING",
    [GROUP, message.messageId],
  );
  const isNew = rowCount === 1;
  if (isNew) await handler(client, message);
  // If the handler has caught an SQL error, PostgreSQL responds to COMMIT with ROLLBACK.
  const { command } = await client.query("COMMIT");
  if (command !== "COMMIT") throw new Error("the transaction was rolled back");
  return isNew;
}

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL, connectionTimeoutMillis: 5_000 });
// Without these listeners, a lost connection would end the process. The pool replaces the connection.
pool.on("error", () => {});
pool.on("connect", (client) => client.on("error", (error) => console.error(`database: ${error.message}`)));
await pool.query(`
  CREATE TABLE IF NOT EXISTS receipts (order_key TEXT NOT NULL);
  CREATE TABLE IF NOT EXISTS handled_messages (
    consumer_group TEXT,
    message_id TEXT,
    handled_at TIMESTAMPTZ NOT NULL DEFAULT now(),
    PRIMARY KEY (consumer_group, message_id)
  )`);

const consumer = new SimpleConsumer({
  endpoints: process.env.CHECKBACK_BROKER ?? "127.0.0.1:8081",
  consumerGroup: GROUP,
  subscriptions: new Map([["ORDER_PAID", "*"]]),
  awaitDuration: 5_000,
});
await consumer.startup();

let isStopping = false;
for (const signal of ["SIGINT", "SIGTERM"]) process.once(signal, () => (isStopping = true));
console.log("ready");

while (!isStopping) {
  let client, message;
  try {
    // Connect first, so that messages wait in the broker while the database is down.
    client = await pool.connect();
    [message] = await consumer.receive(1, INVISIBLE_MS);
    if (message) {
      const isNew = await handleOnce(client, message, writeReceipt);
      await consumer.ack(message);
      console.log(isNew ? "handled" : "skipped", message.keys.join(" "));
    }
    client.release();
  } catch (error) {
    console.error("failed", message?.keys.join(" ") ?? "to receive", error);
    // Closing the connection rolls its transaction back.
    client?.release(true);
    await sleep(1_000);
  }
}

await consumer.shutdown();
await pool.end();
