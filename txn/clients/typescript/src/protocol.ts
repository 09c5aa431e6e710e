// The calls of a member of a consumer group, as docs/reference/sql-contract.md describes them.

import type { Delivery } from "./message.js";
import type { Settings } from "./settings.js";
import type { TagFilter } from "./tags.js";
import type { Transport } from "./transport.js";

/** The broker holds a receive for at most this time. A consumer that stops waits for it. */
const LONG_POLL_MS = 2000;
/** It is for calls that may create a topic or a group. */
const LONG_REQUEST_TIMEOUT_MS = 15_000;
const MAX_RECEIVE_SIZE = 1024;
/** The broker keeps so much of a handler's error, and replaces a character that the limit has cut. */
const MAX_ERROR_BYTES = 1024;
const SIMPLE_CONSUMER = 3;
const FILTER_BY_TAG = 1;

/** A number, or a `Long` that converts to one. */
type Int64 = number | { toString(): string };

/** The fields of the protocol's `Message` that a consumer reads. */
interface WireMessage {
  topic: { name: string };
  body: Buffer;
  userProperties: Record<string, string>;
  systemProperties: {
    messageId: string;
    tag: string | null;
    keys: string[];
    messageGroup: string | null;
    deliveryAttempt: number | null;
    bornTimestamp: { seconds: Int64; nanos: number } | null;
    receiptHandle: string;
    queueId: number;
    queueOffset: Int64 | null;
  };
}

/** What identifies a delivery to the broker. */
export interface Receipt {
  readonly messageId: string;
  receiptHandle: string;
  readonly queueId: number;
  readonly queueOffset: Int64 | null;
}

export interface Received {
  readonly delivery: Delivery;
  readonly receipt: Receipt;
}

export interface Change {
  /** The message is hidden for this time from now. */
  invisibleMs: number;
  /** The delivery uses no attempt. */
  suspend?: boolean;
  outcome?: "failed" | "later" | "permanent";
  error?: string;
}

export class GroupMember {
  readonly #transport: Transport;
  readonly #settings: Settings;
  readonly #group: { name: string };
  readonly #joinOptions: { timeoutMs: number; signal: AbortSignal };

  /** `stopped` cancels joins and heartbeats. */
  constructor(transport: Transport, settings: Settings, stopped: AbortSignal) {
    this.#transport = transport;
    this.#settings = settings;
    this.#group = { name: settings.group };
    this.#joinOptions = { timeoutMs: LONG_REQUEST_TIMEOUT_MS, signal: stopped };
  }

  /** It also creates the topic, if the broker allows that. */
  async join(topic: string, filter: TagFilter): Promise<void> {
    await this.#transport.call("QueryRoute", { topic: { name: topic } }, {}, this.#joinOptions);
    await this.heartbeat(topic, filter);
  }

  /** The broker needs the filter before the first receive. Otherwise another member could skip this one's messages. */
  async heartbeat(topic: string, filter: TagFilter): Promise<void> {
    const headers = { "x-checkback-topic": topic, "x-checkback-tags-bin": Buffer.from(filter.expression) };
    await this.#transport.call(
      "Heartbeat",
      { group: this.#group, clientType: SIMPLE_CONSUMER },
      headers,
      this.#joinOptions,
    );
  }

  async leave(): Promise<void> {
    await this.#transport.call("NotifyClientTermination", { group: this.#group }, {}, { failsFast: true });
  }

  /** It cannot be cancelled, because a response that is on its way would use an attempt of its messages. */
  async receive(topic: string, filter: TagFilter, count: number): Promise<Received[]> {
    const request = {
      group: this.#group,
      messageQueue: { topic: { name: topic }, id: -1 },
      filterExpression: { type: FILTER_BY_TAG, expression: filter.expression },
      batchSize: Math.min(count, MAX_RECEIVE_SIZE),
      invisibleDuration: toDuration(this.#settings.invisibleMs),
      longPollingTimeout: toDuration(LONG_POLL_MS),
    };
    // Without "first", the broker would start a new group at the end of each queue.
    const headers = {
      "x-checkback-consume-from": "first",
      "x-checkback-consume-order": this.#settings.isOrdered ? "true" : "key",
    };
    return (await this.#transport.receive<WireMessage>(request, headers, LONG_POLL_MS)).map(toReceived);
  }

  async acknowledge(topic: string, entries: Receipt[]): Promise<void> {
    await this.#transport.call("AckMessage", { group: this.#group, topic: { name: topic }, entries });
  }

  /** It gives the receipt its new handle. */
  async changeInvisibleTime(
    topic: string,
    receipt: Receipt,
    { invisibleMs, suspend = false, outcome, error }: Change,
  ): Promise<void> {
    const { messageId, receiptHandle } = receipt;
    const request = {
      group: this.#group,
      topic: { name: topic },
      messageId,
      receiptHandle,
      invisibleDuration: toDuration(invisibleMs),
      suspend,
    };
    const headers = {
      "x-checkback-outcome": outcome,
      "x-checkback-error-bin": error === undefined ? undefined : Buffer.from(error).subarray(0, MAX_ERROR_BYTES),
    };
    const response = await this.#transport.call<{ receiptHandle: string }>("ChangeInvisibleDuration", request, headers);
    receipt.receiptHandle = response.receiptHandle;
  }
}

function toDuration(ms: number): { seconds: number; nanos: number } {
  return { seconds: Math.floor(ms / 1000), nanos: Math.floor(ms % 1000) * 1e6 };
}

function toReceived({ topic, body, userProperties, systemProperties: system }: WireMessage): Received {
  const born = system.bornTimestamp;
  const delivery = {
    id: system.messageId,
    topic: topic.name,
    body,
    tag: system.tag || undefined,
    keys: system.keys,
    properties: userProperties,
    orderKey: system.messageGroup || undefined,
    attempt: system.deliveryAttempt ?? 1,
    bornMs: born ? Number(born.seconds) * 1000 + Math.floor(born.nanos / 1e6) : 0,
  };
  return { delivery, receipt: system };
}
