// Helpers for a service's tests. They need a database, but no broker and no relay.

import { randomUUID } from "node:crypto";
import type { Consumer } from "./consumer.js";
import type { Database } from "./database.js";
import { NOT_COMMITTED } from "./dispatcher.js";
import { migrations } from "./generated/migrations.js";
import { InDoubtError } from "./inbox.js";
import type { PublishOptions } from "./outbox-row.js";
import { withoutComments } from "./statements.js";
import { subscriptionsOf } from "./subscription.js";
import type { Topic } from "./topic.js";

const SELECT_OUTBOX =
  "SELECT topic, body, body_text, tag, message_keys, properties, delay_ms, order_key FROM checkback_outbox ORDER BY seq";

/** Creates Checkback's tables, as the output of `mq outbox schema` does. It may run twice. */
export async function migrate<Tx>(database: Database<Tx, boolean>): Promise<void> {
  // In these files, a semicolon ends a line only where it ends a statement.
  const statements = migrations[database.dialect].flatMap((file) => withoutComments(file).split(/;$/m));
  await database.transaction(async (tx) => {
    for (const sql of statements) if (sql.trim()) await database.execute(tx, sql, []);
  });
}

/** A row of the outbox, with the options that it was published with. */
export type Published<Body> = PublishOptions & { body: Body };

/** Returns the topic's committed messages, oldest first. No relay may run, because it deletes the rows that it publishes. */
export async function published<Tx, Body>(
  database: Database<Tx, boolean>,
  topic: Topic<never, Body>,
): Promise<Published<Body>[]> {
  const rows = await database.transaction(async (tx) => database.query(tx, SELECT_OUTBOX, []));
  const bytes = (column: unknown) => Buffer.from(column as string | Uint8Array);
  const text = (column: unknown) => bytes(column).toString();
  return rows
    .map(Object.values)
    .filter(([name]) => text(name) === topic.name)
    .map(([, body, bodyText, tag, keys, properties, delayMs, orderKey]) => ({
      body: topic.decode(bytes(body ?? bodyText)),
      ...(tag && { tag: text(tag) }),
      ...(keys && { keys: text(keys).split(" ") }),
      ...(properties && { properties: JSON.parse(text(properties)) }),
      ...(delayMs && { delayMs: Number(delayMs) }),
      ...(orderKey && { orderKey: text(orderKey) }),
    }));
}

export interface DeliverOptions extends Omit<PublishOptions, "delayMs"> {
  /** Two deliveries with the same id, body and keys are one message. The default is a new id. */
  id?: string | undefined;
  attempt?: number | undefined;
}

/** Passes a message through the inbox to the consumer's handler, and throws what that throws. The consumer need not run. */
export async function deliver<Tx, Input>(
  consumer: Consumer<Tx>,
  topic: Topic<Input, unknown>,
  body: NoInfer<Input>,
  options: DeliverOptions = {},
): Promise<"handled" | "duplicate"> {
  const subscription = subscriptionsOf.get(consumer)?.get(topic.name);
  if (!subscription) throw new Error(`the consumer has no handler for ${topic.name}`);
  const { id = randomUUID(), tag, keys = [], properties = {}, orderKey, attempt = 1 } = options;
  const delivery = {
    id,
    topic: topic.name,
    body: topic.encode(body),
    tag,
    keys,
    properties,
    orderKey,
    attempt,
    bornMs: Date.now(),
  };
  const route = subscription.route(delivery);
  const commit = await subscription.handle([{ delivery, route }]).catch((error) => {
    throw error instanceof InDoubtError ? error.cause : error;
  });
  if (commit && !(await route.inbox?.confirm([commit]))?.has(commit)) throw new Error(NOT_COMMITTED);
  return commit?.isDuplicate ? "duplicate" : "handled";
}
