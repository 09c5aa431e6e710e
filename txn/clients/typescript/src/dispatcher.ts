// A consumer's workers: they handle batches and confirm commits, and decide what follows a failure.

import type { Job, MessageBuffer, Unconfirmed } from "./buffer.js";
import { TimeoutError } from "./handler.js";
import { type Inbox, InDoubtError, UnavailableError } from "./inbox.js";
import { outcomeOf } from "./outcome.js";
import type { Reporter } from "./reporter.js";
import type { Batch, Ending } from "./run.js";
import type { Settings } from "./settings.js";
import { Wakeup } from "./wakeup.js";

/** It limits a delay that grows, because the backlog of a shard that is down would keep all workers busy. */
const MAX_RETURN_DELAY_MS = 60_000;
export const NOT_COMMITTED = "the transaction did not commit, or only a part of it did: a handler must not commit";

interface Finished {
  readonly batch: Batch;
  readonly outcome: "handled" | "duplicate";
}

export class Dispatcher {
  readonly #settings: Settings;
  readonly #buffer: MessageBuffer;
  readonly #reporter: Pick<Reporter, "add" | "requestFlush">;
  readonly #onRoom: () => void;
  readonly #idle = new Wakeup();
  #timer: NodeJS.Timeout | undefined;

  /** It calls `onRoom` whenever the buffer may have more room. */
  constructor(
    settings: Settings,
    buffer: MessageBuffer,
    reporter: Pick<Reporter, "add" | "requestFlush">,
    onRoom: () => void,
  ) {
    this.#settings = settings;
    this.#buffer = buffer;
    this.#reporter = reporter;
    this.#onRoom = onRoom;
  }

  /** Gives each idle worker a job, if there is one. */
  dispatch(): void {
    const now = performance.now();
    for (let job = this.#buffer.take(now); job; job = this.#buffer.take(now)) void this.#work(job, now);
    const { nextJobAt } = this.#buffer;
    if (nextJobAt !== undefined) {
      this.#timer ??= setTimeout(() => {
        this.#timer = undefined;
        this.dispatch();
      }, nextJobAt - now);
    }
    this.#onRoom();
  }

  /** Waits for the running handlers and their confirmations. The buffer must be closed. */
  async drain(): Promise<void> {
    this.dispatch();
    while (!this.#buffer.isIdle) await this.#idle.wait();
    clearTimeout(this.#timer);
  }

  async #work(job: Job, began: number): Promise<void> {
    await (job.kind === "handle" ? this.#handle(job.batch) : this.#confirm(job.commits));
    this.#buffer.release(job, began, performance.now());
    if (this.#buffer.isIdle) {
      this.#reporter.requestFlush();
      this.#idle.notify();
    }
    this.dispatch();
  }

  async #handle(batch: Batch): Promise<void> {
    const { inbox } = batch;
    if (inbox && !inbox.isAvailable()) return this.#postpone(inbox, batch, new UnavailableError(undefined, false));
    try {
      const commit = await batch.subscription.handle(batch.tasks);
      if (commit) this.#buffer.addCommit({ batch, commit });
      else this.#finish([{ batch, outcome: "handled" }]);
    } catch (error) {
      if (!inbox || !(error instanceof UnavailableError)) return this.#retryOrFail(batch, error);
      if (!error.isRowLocked) this.#beginOutage(inbox, error);
      this.#postpone(inbox, batch, error);
    }
  }

  /** Confirms the commits of one shard together. */
  async #confirm(waiting: Unconfirmed[]): Promise<void> {
    const inbox = waiting[0]?.batch.inbox;
    if (!inbox) return;
    try {
      const confirmed = await inbox.confirm(waiting.map(({ commit }) => commit));
      const finished: Finished[] = [];
      for (const { batch, commit } of waiting) {
        if (confirmed.has(commit)) finished.push({ batch, outcome: commit.isDuplicate ? "duplicate" : "handled" });
        else this.#retryOrFail(batch, new InDoubtError(new Error(NOT_COMMITTED)));
      }
      this.#finish(finished);
    } catch (error) {
      this.#beginOutage(inbox, error);
      for (const { batch } of waiting) this.#postpone(inbox, batch, error);
    }
  }

  /** Reports batches together, and lets their runs continue. They wait until now, because a failover may lose an unconfirmed commit. */
  #finish(finished: Finished[]): void {
    for (const { batch, outcome } of finished) for (const task of batch.tasks) task.ending = { outcome };
    this.#reporter.add(finished.flatMap(({ batch }) => batch.tasks));
    const runs = finished.flatMap(({ batch }) => batch.runs);
    for (const run of runs) run.tasks.splice(0, run.taken);
    if (runs.some((run) => run.isBusy && run.tasks.length === 0)) this.#reporter.requestFlush();
    this.#buffer.resume(
      runs.filter((run) => run.tasks.length > 0),
      performance.now(),
    );
  }

  #retryOrFail(batch: Batch, thrown: unknown): void {
    const isInDoubt = thrown instanceof InDoubtError;
    const error = isInDoubt ? thrown.cause : thrown;
    const [only] = batch.tasks.length === 1 ? batch.tasks : [];
    if (only && (only.isSecondTry || !isInDoubt)) {
      this.#stop(batch, { ...outcomeOf(error), error });
      return;
    }
    if (only) {
      only.isSecondTry = true;
      this.#settings.log("warn", `message ${only.delivery.id} failed and is tried again at once`, error);
    }
    // Each half with the message that hangs would wait for the whole timeout again.
    const size = error instanceof TimeoutError ? 1 : Math.ceil(batch.tasks.length / 2);
    for (const task of batch.tasks) task.maxBatchSize = size;
    this.#buffer.resume(batch.runs, performance.now());
  }

  #beginOutage(inbox: Inbox<unknown>, error: unknown): void {
    if (inbox.outage.record()) this.#settings.log("warn", "consumer waits for the database", error);
  }

  #postpone(inbox: Inbox<unknown>, batch: Batch, error: unknown): void {
    this.#stop(batch, { outcome: "postponed", delayMs: inbox.outage.pauseMs(MAX_RETURN_DELAY_MS), error });
  }

  /** Ends a batch without its effect. The later messages of its runs go back, too. */
  #stop({ tasks, runs }: Batch, ending: Ending): void {
    for (const task of tasks) task.ending = ending;
    for (const run of runs) this.#reporter.add(run.tasks);
  }
}
