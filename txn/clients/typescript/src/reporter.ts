// Tells the broker what has become of a consumer's messages, and renews the unfinished ones.

import type { MessageBuffer } from "./buffer.js";
import { describeError } from "./errors.js";
import { toMessage } from "./message.js";
import type { Change, GroupMember } from "./protocol.js";
import type { Task } from "./run.js";
import type { Settings } from "./settings.js";
import { Wakeup } from "./wakeup.js";

/** It lets the messages of a busy consumer share an acknowledgement, which costs the broker a sync. */
const REPORT_INTERVAL_MS = 10;
/** It is well below the shortest invisible time, and below the time for which a message may wait for a worker. */
const RENEWAL_CHECK_INTERVAL_MS = 250;
/** The broker's limit for one acknowledgement. */
const MAX_ACK_ENTRIES = 1024;
const ORDERED_RETRY_DELAY_MS = 1000;
/** It is short, because the broker itself holds a message behind the unfinished one of its key. */
const UNSTARTED_RETURN_DELAY_MS = 100;

export function nextRenewal(settings: Settings): number {
  return performance.now() + settings.invisibleMs / 3;
}

export class Reporter {
  readonly #settings: Settings;
  readonly #buffer: MessageBuffer;
  readonly #member: GroupMember;
  readonly #onRoom: () => void;
  readonly #ended: Task[] = [];
  readonly #added = new Wakeup();
  readonly #urgent = new Wakeup();
  #isClosed = false;

  /** It calls `onRoom` whenever the buffer may have more room. */
  constructor(settings: Settings, buffer: MessageBuffer, member: GroupMember, onRoom: () => void) {
    this.#settings = settings;
    this.#buffer = buffer;
    this.#member = member;
    this.#onRoom = onRoom;
  }

  add(tasks: Task[]): void {
    this.#ended.push(...tasks);
    this.#added.notify();
  }

  /** Ends the pause between two reports. */
  requestFlush(): void {
    this.#urgent.notify();
  }

  /** Reports until `close`, and then once more. */
  async run(): Promise<void> {
    while (!this.#isClosed) {
      await this.#added.wait(RENEWAL_CHECK_INTERVAL_MS);
      await this.#flush();
      await this.#urgent.wait(REPORT_INTERVAL_MS);
    }
    await this.#flush();
  }

  close(): void {
    this.#isClosed = true;
    this.#added.notify();
  }

  async #flush(): Promise<void> {
    const ended = [...this.#ended.splice(0), ...this.#buffer.withdraw(performance.now())];
    for (const task of ended) this.#announce(task);
    const isFinished = ({ ending }: Task) => ending?.outcome === "handled" || ending?.outcome === "duplicate";
    // The broker must know that a key's earlier messages are finished before it hears of a failure.
    await this.#acknowledge(ended.filter(isFinished));
    await Promise.all(
      ended.filter((task) => !isFinished(task)).map((task) => this.#change(task, this.#changeFor(task))),
    );
    const due = this.#buffer.forget(ended, performance.now());
    this.#onRoom();
    for (const task of due) task.renewAt = nextRenewal(this.#settings);
    await Promise.all(due.map((task) => this.#change(task, { invisibleMs: this.#settings.invisibleMs })));
  }

  #announce({ subscription, delivery, receipt, ending }: Task): void {
    if (!ending) return;
    subscription.telemetry.countDelivery(ending.outcome);
    if (ending.outcome === "failed" || ending.outcome === "permanent") {
      const place = `attempt ${delivery.attempt}, queue ${receipt.queueId}, offset ${receipt.queueOffset}`;
      this.#settings.log(
        "error",
        `message ${delivery.id} of ${delivery.topic} was not handled at ${place}`,
        ending.error,
      );
    }
    const { onDelivery } = this.#settings;
    if (!onDelivery) return;
    // The callback may be asynchronous, and its rejection must not end the process.
    const call = async () => onDelivery(toMessage(delivery, delivery.body), ending.outcome, ending.error);
    call().catch((error) => this.#settings.log("error", "onDelivery failed", error));
  }

  async #acknowledge(tasks: Task[]): Promise<void> {
    const calls = [...new Set(tasks.map((task) => task.subscription))].map(async (subscription) => {
      const receipts = tasks.filter((task) => task.subscription === subscription).map((task) => task.receipt);
      while (receipts.length > 0) {
        await this.#member
          .acknowledge(subscription.topic, receipts.splice(0, MAX_ACK_ENTRIES))
          .catch((error) => this.#settings.log("warn", "acknowledgement failed", error));
      }
    });
    await Promise.all(calls);
  }

  /** Says why a message is unfinished. */
  #changeFor({ ending }: Task): Change {
    const { invisibleMs, isOrdered, hasFixedRetryDelay } = this.#settings;
    const { outcome = "postponed", delayMs = UNSTARTED_RETURN_DELAY_MS } = ending ?? {};
    if (outcome === "postponed") return { invisibleMs: delayMs, suspend: true };
    if (outcome === "later") return { invisibleMs: delayMs, suspend: true, outcome };
    const error = describeError(ending?.error);
    if (outcome === "permanent") return { invisibleMs, error, outcome };
    if (isOrdered) return { invisibleMs: ORDERED_RETRY_DELAY_MS, suspend: true, error };
    return hasFixedRetryDelay ? { invisibleMs, error } : { invisibleMs, error, outcome: "failed" };
  }

  #change({ subscription, receipt }: Task, change: Change): Promise<void> {
    return this.#member
      .changeInvisibleTime(subscription.topic, receipt, change)
      .catch((error) =>
        this.#settings.log("warn", `the invisible time of message ${receipt.messageId} was not changed`, error),
      );
  }
}
