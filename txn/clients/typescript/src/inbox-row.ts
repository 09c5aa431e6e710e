// The inbox row of a message, as docs/reference/sql-contract.md defines it.

import { createHash } from "node:crypto";
import { DELAY_PROPERTY, type Delivery, fingerprint } from "./message.js";

/** The width of `message_id` on MySQL. */
const MAX_IDENTITY_BYTES = 1024;

/** The names are those of the statements' parameters. */
export type InboxRow = {
  /** It is a decimal text, because a number has too few bits. */
  subscription_id: string;
  born_ms: number;
  row_key: Buffer;
  message_id: Buffer | null;
};

/** Returns the function that computes the rows of one group and topic. */
export function inboxRowsOf(group: string, topic: string): (delivery: Delivery, businessKey?: string) => InboxRow {
  const hashes = Buffer.concat([group, topic].map((name) => sha256(name).subarray(0, 4)));
  const subscriptionId = BigInt.asUintN(63, hashes.readBigUInt64BE()).toString();
  return (delivery, businessKey) => {
    const identity = `${delivery.id}#${fingerprint(delivery.keys.join(" "), delivery.body)}`;
    const key = businessKey ?? identity;
    if (!delivery.id || !key) throw new Error("the message's id or business key is empty");
    if (Buffer.byteLength(identity) > MAX_IDENTITY_BYTES) {
      throw new Error(`the message's id and its fingerprint must have at most ${MAX_IDENTITY_BYTES} bytes`);
    }
    const digest = sha256(withLengths([group, topic, delivery.tag ?? "", key]));
    const prefix = key === identity ? timeAndCounter(delivery.id) : undefined;
    const parts = prefix
      ? [prefix, digest.subarray(0, 9)]
      : [Buffer.of(0xff), Buffer.from(key).subarray(0, 32), digest.subarray(0, 16)];
    return {
      subscription_id: subscriptionId,
      born_ms: bornMsWithDelay(delivery),
      row_key: Buffer.concat(parts),
      message_id: key === identity ? null : Buffer.from(identity),
    };
  };
}

function sha256(input: string | Buffer): Buffer {
  return createHash("sha256").update(input).digest();
}

function withLengths(parts: string[]): Buffer {
  const bytes = Buffer.allocUnsafe(parts.reduce((sum, part) => sum + 4 + Buffer.byteLength(part), 0));
  let offset = 0;
  for (const part of parts) {
    const length = bytes.write(part, offset + 4);
    offset = bytes.writeUInt32BE(length, offset) + length;
  }
  return bytes;
}

/** Returns the six bytes that keep rows roughly in time order, if the id has RocketMQ's format. */
function timeAndCounter(id: string): Buffer | undefined {
  if (!/^[0-9a-fA-F]{32,}$/.test(id)) return undefined;
  // The ids of gRPC clients have 34 digits.
  return Buffer.from(id.length === 34 ? id.slice(18, 26) + id.slice(30) : id.slice(-12), "hex");
}

function bornMsWithDelay({ bornMs, properties }: Delivery): number {
  if (bornMs <= 0) return Date.now();
  const delay = properties[DELAY_PROPERTY] ?? "";
  const isPositiveInt64 = /^\+?\d+$/.test(delay) && BigInt(delay) < 2n ** 63n;
  return Math.min(bornMs + (isPositiveInt64 ? Number(delay) : 0), Number.MAX_SAFE_INTEGER);
}
