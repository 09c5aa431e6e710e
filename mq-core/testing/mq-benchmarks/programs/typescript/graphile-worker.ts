// The way `second-peer`: Graphile Worker, with the batching of https://worker.graphile.org/docs/performance.
// A task cannot complete its job in its own transaction, so the job may run again. A unique index makes its receipt idempotent,
// and that receipt is a single statement in autocommit mode. An order key is the name of a queue, whose jobs run one at a time.

import { Logger, run, runMigrations } from "graphile-worker";
import { flags, type OrderPaid, pool, type Queue } from "./service.js";

const ADD_JOB = "SELECT FROM graphile_worker.add_job('order_paid', $1, queue_name => $2)";
const INSERT_RECEIPT = "INSERT INTO receipts (id) VALUES ($1) ON CONFLICT DO NOTHING";
const BATCHING = { localQueue: { size: 500 }, completeJobBatchDelay: 0, failJobBatchDelay: 0 };

// The default logger prints a line for each job.
const logger = new Logger(() => (level, message) => {
  if (level === "error" || level === "warning") console.error(message);
});

async function writeReceipt(payload: unknown): Promise<void> {
  await pool.query({ name: "receipt", text: INSERT_RECEIPT, values: [(payload as OrderPaid).order] });
}

export async function open(): Promise<Queue> {
  // Graphile Worker warns of a pool without these listeners.
  pool.on("error", console.error).on("connect", (client) => client.on("error", console.error));
  await runMigrations({ pgPool: pool, logger });
  await pool.query("CREATE UNIQUE INDEX ON receipts (id)");
  // A local queue would take several jobs of one key at once.
  const batching = flags.keys > 0 ? { ...BATCHING, localQueue: { size: -1 } } : BATCHING;
  return {
    publish: (tx, event, key) => tx.query({ name: "add_job", text: ADD_JOB, values: [event, key] }),
    async start() {
      const runner = await run({
        pgPool: pool,
        logger,
        noHandleSignals: true,
        taskList: { order_paid: writeReceipt },
        preset: { worker: { concurrentJobs: flags.workers, ...batching } },
      });
      return () => runner.stop();
    },
  };
}
