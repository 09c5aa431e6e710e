// A received message, and the checksums by which its copies are recognised.

import { crc32 } from "node:zlib";

export const DELAY_PROPERTY = "CHECKBACK_DELAY_MS";

export interface Message<Body> {
  /** Every delivery of the message has the same id. */
  readonly id: string;
  readonly topic: string;
  readonly body: Body;
  readonly tag: string | undefined;
  readonly keys: readonly string[];
  readonly properties: Readonly<Record<string, string>>;
  readonly orderKey: string | undefined;
  /** It is 1 for the first delivery. */
  readonly attempt: number;
  /** When the message was sent, in Unix milliseconds. */
  readonly bornMs: number;
  /** All deliveries of the message share it, in every language. Pass it to a partner that must act only once. */
  readonly idempotencyKey: string;
}

/** A message as the broker has sent it. */
export type Delivery = Omit<Message<Buffer>, "idempotencyKey">;

export function toMessage<Body>(delivery: Delivery, body: Body): Message<Body> {
  // A handler may publish these properties again, and `publish` rejects a reserved one.
  const { [DELAY_PROPERTY]: _delay, CHECKBACK_WAITED_MS: _waited, ...properties } = delivery.properties;
  // The digits cover topic, tag, keys and body, because Apache's Java client may reuse an id.
  const names = `${delivery.topic}\n${delivery.tag ?? ""}\n${delivery.keys.join(" ")}`;
  return { ...delivery, body, properties, idempotencyKey: `${delivery.id}-${fingerprint(names, delivery.body)}` };
}

/** Returns the eight digits that the SQL contract defines. `keys` are separated by spaces. */
export function fingerprint(keys: string, body: Buffer): string {
  const checksums = new Set(
    keys
      .split(" ")
      .filter(Boolean)
      .map((key) => crc32(key)),
  );
  const bytes = Buffer.allocUnsafe(4);
  let checksum = crc32(body);
  for (const entry of [...checksums].sort((one, other) => one - other)) {
    bytes.writeUInt32BE(entry);
    checksum = crc32(bytes, checksum);
  }
  return checksum.toString(16).padStart(8, "0");
}
