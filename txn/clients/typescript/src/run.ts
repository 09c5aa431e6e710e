// A received message, and the messages that must be handled with it or after it.

import type { Inbox } from "./inbox.js";
import type { InboxRow } from "./inbox-row.js";
import type { Delivery, Message } from "./message.js";
import type { Outcome } from "./outcome.js";
import type { Receipt } from "./protocol.js";
import type { Subscription } from "./subscription.js";

/** Where a message is handled. It has no inbox and no row if it has a defect, or needs no transaction. */
export interface Route {
  /** It is missing once a handler has got it. */
  message?: Message<unknown> | undefined;
  readonly inbox?: Inbox<unknown>;
  readonly row?: InboxRow;
  /** Why the message cannot be handled. */
  readonly defect?: { error: unknown };
}

/** A received message, and what has become of it. */
export interface Task {
  readonly subscription: Subscription;
  readonly delivery: Delivery;
  readonly route: Route;
  /** Only the reporter uses it, because a renewal replaces its handle. */
  readonly receipt: Receipt;
  renewAt: number;
  /** It shrinks when a batch with this message fails. */
  maxBatchSize: number;
  /** The message is being tried again after a failure that was in doubt. */
  isSecondTry: boolean;
  /** It is missing if no worker has begun the message. */
  ending: Ending | undefined;
}

export interface Ending {
  readonly outcome: Outcome;
  /** When a message comes again that uses no attempt. */
  readonly delayMs?: number;
  readonly error?: unknown;
}

/**
 * The unfinished messages of one receive and order key, in their order. A message without a key is a run by itself.
 * The broker delivers no second run of a key, so different runs never wait for each other.
 */
export interface Run {
  readonly subscription: Subscription;
  readonly tasks: Task[];
  /** So many of its first tasks are in a batch. */
  taken: number;
  /** The broker holds its successors back until it is acknowledged. */
  readonly hasKey: boolean;
  /** It came with several messages, so the broker probably has more of its key. */
  isBusy: boolean;
  queuedAt: number;
}

/** The taken tasks of its runs share a transaction. */
export interface Batch {
  readonly subscription: Subscription;
  readonly inbox: Inbox<unknown> | undefined;
  readonly runs: Run[];
  readonly tasks: Task[];
}

/** Divides the tasks of a receive. An ordered consumer has a run for each queue. */
export function toRuns(tasks: Task[], isOrdered: boolean): Run[] {
  const runs = new Map<unknown, Run>();
  for (const task of tasks) {
    const key = isOrdered ? task.receipt.queueId : (task.delivery.orderKey ?? task);
    const run = runs.get(key);
    if (run) {
      run.tasks.push(task);
      run.isBusy = true;
    } else {
      const hasKey = key !== task;
      runs.set(key, { subscription: task.subscription, tasks: [task], taken: 0, hasKey, isBusy: false, queuedAt: 0 });
    }
  }
  return [...runs.values()];
}
