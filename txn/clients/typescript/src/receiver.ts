// Keeps one receive open while a topic has room, and keeps the consumer in the broker's list of the group's members.

import { setTimeout as sleep } from "node:timers/promises";
import type { MessageBuffer } from "./buffer.js";
import type { Inbox } from "./inbox.js";
import type { GroupMember, Received } from "./protocol.js";
import { nextRenewal } from "./reporter.js";
import { type Task, toRuns } from "./run.js";
import type { Settings } from "./settings.js";
import type { Subscription } from "./subscription.js";
import { isRejection } from "./transport.js";
import { Wakeup } from "./wakeup.js";

/** It keeps the consumer from spinning while the broker is down. */
const BACKOFF_MS = 1000;
/** How often a consumer without a database looks whether that has returned. */
const OUTAGE_POLL_MS = 100;
const HEARTBEAT_INTERVAL_MS = 10_000;

export interface ReceiverParts {
  readonly settings: Settings;
  readonly inboxes: readonly Inbox<unknown>[];
  readonly buffer: MessageBuffer;
  readonly member: GroupMember;
  readonly stopped: AbortSignal;
  onMessages(): void;
}

export class Receiver {
  /** It is true from the broker's rejection until its next success. */
  isRejected = false;
  readonly #subscription: Subscription;
  readonly #parts: ReceiverParts;
  readonly #room = new Wakeup();

  constructor(subscription: Subscription, parts: ReceiverParts) {
    this.#subscription = subscription;
    this.#parts = parts;
  }

  /** Ends when the consumer stops, and its last receive has returned. */
  async run(hasJoined: boolean): Promise<void> {
    const { topic, filter } = this.#subscription;
    const { member, stopped } = this.#parts;
    while (!hasJoined && !stopped.aborted) {
      hasJoined = await this.#attempt("consumer waits for the broker", () => member.join(topic, filter));
    }
    await Promise.all([this.#receiveRepeatedly(), this.#sendHeartbeats()]);
  }

  checkRoom(): void {
    const { buffer } = this.#parts;
    if (buffer.isClosed || buffer.room(this.#subscription, performance.now()) > 0) this.#room.notify();
  }

  async #receiveRepeatedly(): Promise<void> {
    const { buffer, inboxes, stopped } = this.#parts;
    while (!stopped.aborted) {
      const room = buffer.room(this.#subscription, performance.now());
      // Every shard is asked, so that each one that is down gets its checks.
      const hasDatabase = inboxes.length === 0 || inboxes.filter((inbox) => inbox.isAvailable()).length > 0;
      if (room === 0) await this.#room.wait();
      else if (hasDatabase) await this.#attempt("receive failed", () => this.#receive(room));
      else await this.#pause(OUTAGE_POLL_MS);
    }
  }

  async #receive(count: number): Promise<void> {
    const { settings, buffer, member } = this.#parts;
    const renewAt = nextRenewal(settings);
    const received = await member.receive(this.#subscription.topic, this.#subscription.filter, count);
    const tasks = received.map((message) => this.#toTask(message, renewAt));
    buffer.add(toRuns(tasks, settings.isOrdered), performance.now());
    this.#parts.onMessages();
  }

  #toTask({ delivery, receipt }: Received, renewAt: number): Task {
    const subscription = this.#subscription;
    const route = subscription.route(delivery);
    const maxBatchSize = route.defect ? 1 : subscription.batchSize;
    return { subscription, delivery, route, receipt, renewAt, maxBatchSize, isSecondTry: false, ending: undefined };
  }

  async #sendHeartbeats(): Promise<void> {
    const { member, settings, stopped } = this.#parts;
    while (await this.#pause(HEARTBEAT_INTERVAL_MS)) {
      await member.heartbeat(this.#subscription.topic, this.#subscription.filter).catch((error) => {
        if (!stopped.aborted) settings.log("warn", "heartbeat failed", error);
      });
    }
  }

  /** Returns whether the call has succeeded. After a failure it logs `event`, and pauses. */
  async #attempt(event: string, call: () => Promise<void>): Promise<boolean> {
    try {
      await call();
      this.isRejected = false;
      return true;
    } catch (error) {
      if (this.#parts.stopped.aborted) return false;
      this.isRejected ||= isRejection(error);
      this.#parts.settings.log("warn", `${event} for ${this.#subscription.topic}`, error);
      await this.#pause(BACKOFF_MS);
      return false;
    }
  }

  /** Returns false if the consumer stops first. */
  #pause(ms: number): Promise<boolean> {
    return sleep(ms, true, { signal: this.#parts.stopped }).catch(() => false);
  }
}
