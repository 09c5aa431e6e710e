// The statements that publish a message, as docs/reference/sql-contract.md defines them, and the rules of their values.

import type { Dialect, Value } from "./database.js";

const MAX_BODY_BYTES = 4 * 1024 * 1024;
const MAX_ORDER_KEY_BYTES = 128;
/** The tag, the keys and the properties share it. */
const MAX_LABEL_BYTES = 30_000;
const RESERVED_PROPERTY = /^(TAGS|KEYS|UNIQ_KEY|PGROUP|TRAN_MSG|DELAY)$|^(TIMER|CHECKBACK)_/;

export interface PublishOptions {
  /** They let `mq explain` and the console find the message. A key must not contain a space. */
  keys?: readonly string[] | undefined;
  /** Consumers can select messages by it. */
  tag?: string | undefined;
  properties?: Readonly<Record<string, string>> | undefined;
  /** Hides the message for at least this time from the commit. */
  delayMs?: number | undefined;
  /** The topic's messages with this key arrive in the order of their commits. It stays locked until the transaction ends. */
  orderKey?: string | undefined;
}

const COLUMNS = "producer_group, topic, body, tag, message_keys, properties, delay_ms, order_key";
const INSERT_ON_POSTGRES = `INSERT INTO checkback_outbox (${COLUMNS}) VALUES ($1, $2, $3, $4, $5, $6, $7, $8)`;
const INSERT = `INSERT INTO checkback_outbox (${COLUMNS}) VALUES (?, ?, ?, ?, ?, ?, ?, ?)`;
// The comment lets MariaDB lock a row that has changed since the transaction's snapshot. MySQL ignores it.
const LOCK_KEY_ON_MYSQL = `/*M!101108 SET STATEMENT innodb_snapshot_isolation = OFF FOR */ INSERT INTO checkback_outbox_key
  (producer_group, topic, order_key) VALUES (?, ?, ?) ON DUPLICATE KEY UPDATE version = version + 1`;
// If the group orders the topic with half messages, the subquery finds no row, and a constraint rejects the message.
const INSERT_ORDERED_ON_MYSQL = `INSERT INTO checkback_outbox (${COLUMNS}, key_version) VALUES (?, ?, ?, ?, ?, ?, ?, ?,
  (SELECT version FROM checkback_outbox_key k LEFT JOIN checkback_direct_topic d USING (producer_group, topic)
  WHERE k.producer_group = ? AND k.topic = ? AND k.order_key = ? AND d.topic IS NULL))`;

/** Throws for a message that the table or the relay would reject. */
export function outboxStatements(
  dialect: Dialect,
  group: string,
  topic: string,
  body: Buffer,
  options: PublishOptions,
): [sql: string, values: Value[]][] {
  validate(body, options);
  const { tag, keys = [], properties = {}, delayMs = 0, orderKey = null } = options;
  const labels = [
    tag || null,
    keys.join(" ") || null,
    Object.keys(properties).length > 0 ? JSON.stringify(properties) : null,
  ];
  if (Buffer.byteLength(labels.join("")) > MAX_LABEL_BYTES) {
    throw new RangeError(`the tag, the keys and the properties must have at most ${MAX_LABEL_BYTES} bytes together`);
  }
  const values = [group, topic, body, ...labels, Math.ceil(delayMs) || null, orderKey];
  // PostgreSQL locks an order key in a trigger, and SQLite has only one writer.
  if (dialect !== "mysql" || orderKey === null) return [[dialect === "postgres" ? INSERT_ON_POSTGRES : INSERT, values]];
  const key = [group, topic, orderKey];
  return [
    [LOCK_KEY_ON_MYSQL, key],
    [INSERT_ORDERED_ON_MYSQL, [...values, ...key]],
  ];
}

function validate(body: Buffer, { keys = [], properties = {}, delayMs = 0, orderKey }: PublishOptions): void {
  requireBytes("body", body.length, MAX_BODY_BYTES);
  if (!Array.isArray(keys) || keys.some((key) => typeof key !== "string" || key.includes(" "))) {
    throw new TypeError(`keys must be an array of strings without spaces, not ${JSON.stringify(keys)}`);
  }
  const reserved = Object.keys(properties).find((name) => RESERVED_PROPERTY.test(name));
  if (reserved) throw new TypeError(`the property ${reserved} is reserved: rename it`);
  if (!(delayMs >= 0 && delayMs <= Number.MAX_SAFE_INTEGER))
    throw new RangeError(`delayMs must be 0 or more, not ${delayMs}`);
  if (orderKey === undefined) return;
  requireBytes("order key", Buffer.byteLength(orderKey), MAX_ORDER_KEY_BYTES);
  if (delayMs > 0) throw new TypeError("a message cannot have both a delay and an order key");
}

function requireBytes(what: string, bytes: number, max: number): void {
  if (bytes < 1 || bytes > max) throw new RangeError(`the ${what} must have 1 to ${max} bytes, not ${bytes}`);
}
