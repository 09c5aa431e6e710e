// The way `peer`: pg-boss. A handler completes its job in the receipt's transaction, so the receipt is written exactly once.
// It calls `fetch` itself, because `work` polls at most twice a second. pg-boss has no order by key, and ignores the keys.

import { setTimeout as sleep } from "node:timers/promises";
import type { ClientBase } from "pg";
import PgBoss from "pg-boss";
import { flags, insertReceipt, inTransaction, type OrderPaid, pool, type Queue } from "./service.js";

const QUEUE = "order_paid";
/** Each fetch sorts all waiting jobs, so a backlog needs large ones. */
const BATCH_SIZE = 2000;
/** The pause after an empty fetch. The Go service gives River the same. */
const POLL_INTERVAL_MS = 20;

const statementNames = new Map<string, string>();

/** Lets pg-boss use a transaction. It prepares the statements, which pg-boss's own pool does not. */
function within(tx: ClientBase): { db: PgBoss.Db } {
  const executeSql = (text: string, values: unknown[]) => {
    if (!statementNames.has(text)) statementNames.set(text, `boss_${statementNames.size}`);
    return tx.query({ name: statementNames.get(text), text, values });
  };
  return { db: { executeSql } };
}

function handle(boss: PgBoss, job: PgBoss.Job<OrderPaid>): Promise<void> {
  return inTransaction(async (tx) => {
    // The declared type lacks the count, which is 0 if another run has completed the job.
    const result: unknown = await boss.complete(QUEUE, job.id, {}, within(tx));
    if ((result as { affected: number }).affected === 1) await insertReceipt(tx, job.data.order);
  });
}

async function work(boss: PgBoss, stopped: AbortSignal): Promise<void> {
  const jobs: PgBoss.Job<OrderPaid>[] = [];
  let fetching: Promise<void> | undefined;
  async function fetch() {
    jobs.push(...(await boss.fetch<OrderPaid>(QUEUE, { batchSize: BATCH_SIZE, priority: false })));
    if (jobs.length === 0) await sleep(POLL_INTERVAL_MS);
    fetching = undefined;
  }
  async function runWorker() {
    while (!stopped.aborted) {
      const job = jobs.shift();
      if (!job) fetching ??= fetch();
      await (job ? handle(boss, job) : fetching);
    }
  }
  await Promise.all(Array.from({ length: flags.workers }, runWorker));
}

export async function open(): Promise<Queue> {
  const db = { executeSql: (text: string, values: unknown[]) => pool.query(text, values) };
  const boss = new PgBoss({ db, schedule: false, supervise: false });
  await boss.start();
  await boss.createQueue(QUEUE);
  return {
    publish: (tx, event) => boss.send(QUEUE, event, within(tx)),
    async start() {
      const stop = new AbortController();
      const working = work(boss, stop.signal);
      return () => {
        stop.abort();
        return working;
      };
    },
  };
}
