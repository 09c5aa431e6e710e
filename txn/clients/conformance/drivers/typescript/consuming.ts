// The command `consume`. The property `test` of a message tells the handler what to do.

import { setTimeout as sleep } from "node:timers/promises";
import { trace } from "@opentelemetry/api";
import {
  type BatchHandler,
  Consumer,
  type Database,
  type Isolation,
  type Message,
  PermanentError,
  RetryAfter,
  topic,
} from "checkback";
import { BusinessError, type Command, databaseNamed, flags, report, stop } from "./protocol.js";
import { insert } from "./variants.js";

/** The outage in the tests must outlast it. */
const INVISIBLE_S = 5;

/** The bodies whose handler no longer fails. */
export const allowed = new Set<string>();
let conflictRuns = 0;

export async function consume({ key, options }: Command): Promise<Consumer<unknown>> {
  const opened = await Promise.all((options.shards?.split(",") ?? [undefined]).map((name) => databaseNamed(name)));
  const shards = opened.map(({ database }) => database);
  const hasInbox = options.inbox !== "false";
  const shard = (message: Message<Buffer>) => (shards.length > 1 ? Number(message.body.toString()) % shards.length : 0);
  const consumer = new Consumer<unknown>({
    group: key,
    ...(hasInbox && { database: shards }),
    broker: { address: flags.broker },
    concurrency: options.concurrency ? Number(options.concurrency) : undefined,
    timeoutMs: Number(options.timeout ?? 600) * 1000,
    invisibleMs: options.invisible === "default" ? undefined : Number(options.invisible ?? INVISIBLE_S) * 1000,
    isolation: options.isolation as Isolation | undefined,
    ordered: options.ordered === "true",
    onDelivery(message, outcome) {
      if (outcome === "handled" || outcome === "duplicate") report(message.body.toString(), outcome);
    },
  });

  // An effect shows which handler ran.
  const effectOf = (message: Message<Buffer>) => `${message.body}${options.tags ? `-by-${options.tags}` : ""}`;
  const handleAll: BatchHandler<Buffer, unknown> = async (messages, { tx }) => {
    const first = messages[0] as Message<Buffer>;
    const database = shards[shard(first)] as Database<unknown, boolean>;
    for (const message of messages) {
      await obey(message, effectOf(message), messages.length);
      if (hasInbox) await obeyInTransaction(message, effectOf(message), database, tx);
    }
    if (!hasInbox) return;
    await insert(database, tx, "effects", ...messages.map(effectOf));
    for (const sql of first.properties.finally?.split(";") ?? []) {
      try {
        await database.execute(tx, sql, []);
      } catch {
        // The test needs a handler that swallows the error.
      }
    }
  };

  const subscription = { tags: options.tags?.split("||"), shard: hasInbox ? shard : undefined };
  const subscribe = (name: string, size: number) =>
    size > 0
      ? consumer.onBatch(topic(name), handleAll, { ...subscription, size })
      : consumer.on(topic(name), (message, context) => handleAll([message], context), subscription);
  subscribe(flags.topic, Number(options.batch ?? 0));
  if (options["second-topic"]) subscribe(options["second-topic"], 0);
  await consumer.start();
  return consumer;
}

async function obey(message: Message<Buffer>, body: string, batchSize: number): Promise<void> {
  switch (message.properties.test) {
    case "stop":
      return stop(body);
    case "slow":
      return sleep(2000);
    case "size":
      return report(body, `size ${batchSize}`);
    case "count":
      return report(body, "ran");
    case "idempotency-key":
      return report(body, `key ${message.idempotencyKey}`);
    case "trace":
      return report(body, `trace ${trace.getActiveSpan()?.spanContext().traceId}`);
    case "retry-after":
      report(body, `attempt ${message.attempt}`);
      if (allowed.has(body)) return;
      throw new RetryAfter(1000);
    case "permanent":
      if (allowed.has(body)) return;
      report(body, "failed");
      throw new PermanentError("the order is invalid");
    case "fail":
      if (allowed.has(body)) return;
      report(body, "failed");
      throw new BusinessError();
    case "fail-once":
      if (message.attempt === 1) throw new BusinessError();
  }
}

async function obeyInTransaction(
  message: Message<Buffer>,
  body: string,
  database: Database<unknown, boolean>,
  tx: unknown,
): Promise<void> {
  if (message.properties.test === "conflict") {
    if (++conflictRuns === 3) await stop(body);
    await database.execute(tx, "UPDATE balance SET amount = amount + 1", []);
  } else if (message.properties.test === "increment") {
    const [row] = await database.query(tx, "SELECT amount FROM balance", []);
    await database.execute(tx, `UPDATE balance SET amount = ${Number(row?.amount) + 1}`, []);
  }
}
