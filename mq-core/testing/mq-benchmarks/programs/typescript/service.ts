// What all ways share: the flags, the pool, and the interface of a queue.

import { parseArgs } from "node:util";
import { type ClientBase, Pool } from "pg";

/** These are for a library's own statements. */
const SPARE_CONNECTIONS = 4;

const text = { type: "string" } as const;
const { values } = parseArgs({
  options: { way: text, database: text, broker: text, writers: text, workers: text, "body-bytes": text, keys: text },
});

export const flags = {
  way: values.way,
  broker: values.broker,
  writers: Number(values.writers),
  workers: Number(values.workers),
  bodyBytes: Number(values["body-bytes"]),
  keys: Number(values.keys),
};

export const pool = new Pool({
  connectionString: values.database,
  max: flags.writers + flags.workers + SPARE_CONNECTIONS,
  // The connections of the warm-up keep their prepared statements while the other ways run.
  idleTimeoutMillis: 0,
});

/** The body of a message or a job. */
export interface OrderPaid {
  order: number;
  text: string;
}

/** Takes an order from its payment to its receipt. */
export interface Queue {
  publish(tx: ClientBase, event: OrderPaid, key: string | undefined): Promise<unknown>;
  /** Starts the handlers, and returns the function that stops them. */
  start(): Promise<() => Promise<unknown>>;
}

/** It does not roll back, because any error ends the service. */
export async function inTransaction(body: (tx: ClientBase) => Promise<unknown>): Promise<void> {
  const client = await pool.connect();
  await client.query("BEGIN");
  await body(client);
  await client.query("COMMIT");
  client.release();
}

export function insertReceipt(tx: ClientBase, order: number): Promise<unknown> {
  return tx.query({ name: "receipt", text: "INSERT INTO receipts (id) VALUES ($1)", values: [order] });
}
