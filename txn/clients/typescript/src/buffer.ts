// The messages that a consumer holds: how many more it receives, and what a worker does next. It does no IO, and reads no clock.
// docs/internals/consumers.md explains the rules.

import type { Commit } from "./inbox.js";
import type { Batch, Run, Task } from "./run.js";
import type { Subscription } from "./subscription.js";

/** The time in which the workers should handle the messages that wait for them. */
const PREFETCH_MS = 100;
const MAX_PREFETCH = 512;
/** It stops the receives while confirmations or acknowledgements fall behind. The workers' own messages come on top. */
const MAX_HELD = 4096;
/** After this time a waiting message returns to the broker, where another consumer may be free. */
const MAX_QUEUE_MS = 1000;
/** It lets the commits of a busy consumer share a confirmation. */
const CONFIRM_INTERVAL_MS = 50;
/** The most commits for which a busy run waits, so that its key keeps a share of the workers. */
export const BUSY_RUN_COMMITS = 16;

/** A batch whose transaction has reported success. */
export interface Unconfirmed {
  readonly batch: Batch;
  readonly commit: Commit;
}

export type Job = { kind: "handle"; batch: Batch } | { kind: "confirm"; commits: Unconfirmed[] };

class TopicLoad {
  queuedMessages = 0;
  busyWorkers = 0;
  #handled = 0;
  #handledAt = 0;

  /** It counts the messages of quick transactions, and fades with time. */
  recentlyHandled(now: number): number {
    return this.#handled * Math.exp((this.#handledAt - now) / PREFETCH_MS);
  }

  addHandled(messages: number, now: number): void {
    this.#handled = this.recentlyHandled(now) + messages;
    this.#handledAt = now;
  }
}

export class MessageBuffer {
  /** A closed buffer starts no batch, but still has its commits confirmed. */
  isClosed = false;
  readonly #workers: number;
  readonly #loads = new Map<Subscription, TopicLoad>();
  /** It has each message from its receive until its report. */
  readonly #held = new Set<Task>();
  #queue: Run[] = [];
  #busyWorkers = 0;
  #unconfirmed: Unconfirmed[] = [];
  #hasUnconfirmedKey = false;
  #hasUnconfirmedBusyRun = false;
  #confirmAt = 0;

  constructor(workers: number) {
    this.#workers = workers;
  }

  get isIdle(): boolean {
    return this.#busyWorkers === 0 && this.#unconfirmed.length === 0 && (this.isClosed || this.#queue.length === 0);
  }

  /** The time at which `take` will have a job for an idle worker, even if nothing else happens. */
  get nextJobAt(): number | undefined {
    return this.#unconfirmed.length > 0 && this.#busyWorkers < this.#workers ? this.#confirmAt : undefined;
  }

  /** Returns the size of the next receive. It is 0 while more messages wait than would come, so a backlog takes few receives. */
  room(subscription: Subscription, now: number): number {
    const load = this.#loadOf(subscription);
    const prefetch = Math.min(Math.floor(load.recentlyHandled(now)), MAX_PREFETCH);
    const room = (this.#workers - load.busyWorkers) * subscription.batchSize + prefetch - load.queuedMessages;
    const isFull = this.#held.size >= this.#workers * subscription.batchSize + MAX_HELD;
    return isFull || room < load.queuedMessages ? 0 : room;
  }

  /** Queues the runs of a receive. */
  add(runs: Run[], now: number): void {
    for (const run of runs) for (const task of run.tasks) this.#held.add(task);
    this.#queue.push(...this.#count(runs, now));
  }

  /** Queues runs again, before all others. */
  resume(runs: Run[], now: number): void {
    if (runs.length > 0) this.#queue.unshift(...this.#count(runs, now));
  }

  addCommit(unconfirmed: Unconfirmed): void {
    this.#unconfirmed.push(unconfirmed);
    for (const run of unconfirmed.batch.runs) {
      this.#hasUnconfirmedKey ||= run.hasKey;
      this.#hasUnconfirmedBusyRun ||= run.isBusy;
    }
  }

  /** Returns the job for an idle worker, which ends with `release`. */
  take(now: number): Job | undefined {
    if (this.#busyWorkers === this.#workers) return undefined;
    if (this.#isConfirmationDue(now)) {
      this.#busyWorkers++;
      return { kind: "confirm", commits: this.#takeCommits(now) };
    }
    const first = this.#queue[0]?.tasks[0];
    if (this.isClosed || !first) return undefined;
    this.#busyWorkers++;
    this.#loadOf(first.subscription).busyWorkers++;
    return { kind: "handle", batch: this.#takeBatch(first) };
  }

  release(job: Job, began: number, now: number): void {
    this.#busyWorkers--;
    if (job.kind === "confirm") return;
    const load = this.#loadOf(job.batch.subscription);
    load.busyWorkers--;
    if (now - began < PREFETCH_MS) load.addHandled(job.batch.tasks.length, now);
  }

  /** Removes the runs that have waited too long, or all once the buffer is closed, and returns their tasks. */
  withdraw(now: number): Task[] {
    const isLate = (run: Run) => this.isClosed || now - run.queuedAt > MAX_QUEUE_MS;
    const late = this.#queue.filter(isLate);
    if (late.length > 0) this.#queue = this.#queue.filter((run) => !isLate(run));
    for (const run of late) this.#loadOf(run.subscription).queuedMessages -= run.tasks.length;
    return late.flatMap((run) => run.tasks);
  }

  /** Removes the tasks that are reported, and returns the held ones that are due for a renewal. */
  forget(reported: Task[], now: number): Task[] {
    for (const task of reported) this.#held.delete(task);
    return [...this.#held].filter((task) => task.renewAt <= now);
  }

  /** Commits wait for the interval, unless the next message of a key may wait for them. */
  #isConfirmationDue(now: number): boolean {
    if (this.#unconfirmed.length === 0) return false;
    if (this.isClosed || now >= this.#confirmAt) return true;
    const isQueueEmpty = this.#queue.length === 0;
    if (this.#hasUnconfirmedBusyRun) return isQueueEmpty || this.#unconfirmed.length >= BUSY_RUN_COMMITS;
    return this.#hasUnconfirmedKey && isQueueEmpty && this.#busyWorkers === 0;
  }

  /** Takes the commits of one shard. The others stay due, so a silent shard delays none of them. */
  #takeCommits(now: number): Unconfirmed[] {
    const inbox = this.#unconfirmed[0]?.batch.inbox;
    const taken = this.#unconfirmed.filter(({ batch }) => batch.inbox === inbox);
    this.#unconfirmed = this.#unconfirmed.filter(({ batch }) => batch.inbox !== inbox);
    if (this.#unconfirmed.length > 0) {
      this.#confirmAt = now;
    } else {
      this.#confirmAt = now + CONFIRM_INTERVAL_MS;
      this.#hasUnconfirmedKey = false;
      this.#hasUnconfirmedBusyRun = false;
    }
    return taken;
  }

  /** Takes the first message of the queue, and those that can share its transaction. */
  #takeBatch({ subscription, route: { inbox }, maxBatchSize }: Task): Batch {
    const batch: Batch = { subscription, inbox, runs: [], tasks: [] };
    const fits = (task: Task) =>
      task.subscription === subscription && task.route.inbox === inbox && task.maxBatchSize === maxBatchSize;
    for (let index = 0, run = this.#queue[0]; run && batch.tasks.length < maxBatchSize; run = this.#queue[index]) {
      run.taken = 0;
      for (const task of run.tasks) {
        if (batch.tasks.length === maxBatchSize || !fits(task)) break;
        batch.tasks.push(task);
        run.taken++;
      }
      if (run.taken === 0) {
        index++;
        continue;
      }
      batch.runs.push(run);
      this.#queue.splice(index, 1);
      this.#loadOf(subscription).queuedMessages -= run.tasks.length;
    }
    return batch;
  }

  #count(runs: Run[], now: number): Run[] {
    for (const run of runs) {
      run.queuedAt = now;
      this.#loadOf(run.subscription).queuedMessages += run.tasks.length;
    }
    return runs;
  }

  #loadOf(subscription: Subscription): TopicLoad {
    const load = this.#loads.get(subscription) ?? new TopicLoad();
    this.#loads.set(subscription, load);
    return load;
  }
}
