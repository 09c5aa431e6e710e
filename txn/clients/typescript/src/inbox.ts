// The inbox's algorithm in one database: check, commit and confirm, as docs/reference/sql-contract.md describes them.

import { setTimeout as sleep } from "node:timers/promises";
import type { Database, Isolation } from "./database.js";
import {
  DemotedError,
  explainMissingTable,
  isConflict,
  isDemoted,
  isTransactionBroken,
  isViolation,
  MIGRATION_ADVICE,
} from "./errors.js";
import { AbandonedCalls, callHandler, type Effect, GRACE_MS, TimeoutError } from "./handler.js";
import type { InboxRow } from "./inbox-row.js";
import { lend } from "./loan.js";
import { Outage } from "./outage.js";
import { Statements } from "./statements.js";
import { Transaction } from "./transaction.js";

const CHECK_INTERVAL_MS = 10_000;
/** The time in which a connected standby must catch up. */
const STANDBY_TIMEOUT_MS = 5000;
/** No cleanup can have deleted the row of a younger message, so its horizon is not queried. */
const RECENT_MS = 60 * 60 * 1000;
const MAX_CONFLICT_RETRIES = 20;
const MAX_SELECTED_KEYS = 256;

const ENDED_EARLY = "the transaction has ended early (a handler must not commit, roll back or swallow an SQL error)";
const NO_STANDBY =
  "no synchronous standby has confirmed the commit: start the standby, and on PostgreSQL grant pg_read_all_stats to this role";
const NO_SCHEMA = `checkback_inbox is missing: ${MIGRATION_ADVICE}. If several schemas have it, set the search_path in the connection's options or on its role`;
const NOT_DURABLE =
  "it could lose commits in a power cut or a failover: " +
  "see docs/reference/limits.md#what-a-database-must-provide; SQLite needs PRAGMA synchronous = FULL; " +
  "to accept PostgreSQL's fsync=off, as on Neon or in tests, run `UPDATE checkback_schema SET allow_fsync_off = true` after migration 2";

/** The inbox cannot commit or confirm its row, which is no fault of the message. */
export class UnavailableError extends Error {
  /** Probably a slow handler of a duplicate locks the row. The next check shows an outage. */
  readonly isRowLocked: boolean;

  constructor(cause: unknown, isRowLocked: boolean) {
    super("the database is unavailable", { cause });
    this.isRowLocked = isRowLocked;
  }
}

/** Either the message or the database may be to blame. Only another try tells which. */
export class InDoubtError extends Error {
  constructor(cause: unknown) {
    super("the commit is in doubt", { cause });
  }
}

/** A commit that has reported success. `epoch` is that of the server before it. */
export interface Commit {
  readonly rows: readonly InboxRow[];
  readonly isDuplicate: boolean;
  readonly epoch: string | undefined;
}

/** The status of a primary. It has no epoch without synchronous standbys. */
interface Status {
  epoch: string | undefined;
  written: bigint;
  replicated: bigint;
  readAt: number;
}

export class Inbox<Tx> {
  readonly outage: Outage = new Outage();
  readonly #database: Database<Tx, boolean>;
  readonly #timeoutMs: number;
  readonly #isolation: Isolation | undefined;
  readonly #abandoned = new AbandonedCalls();
  /** After the first check they name the inbox's schema, whatever a handler sets on its session. */
  #statements: Statements;
  #hasSchema: boolean;
  /** A failure resets it. */
  #checked: Status | undefined;

  constructor(database: Database<Tx, boolean>, timeoutMs: number, isolation: Isolation | undefined) {
    this.#database = database;
    this.#timeoutMs = timeoutMs;
    this.#isolation = isolation;
    this.#statements = new Statements(database.dialect);
    this.#hasSchema = database.dialect === "sqlite";
  }

  /** Returns false during an outage, and then checks the database from time to time. */
  isAvailable(): boolean {
    return !this.outage.lasts(() => this.#check());
  }

  /** Inserts the rows and runs `effect` in one transaction. Nothing may be acknowledged before `confirm`. */
  async commit(rows: readonly InboxRow[], effect: Effect<Tx>): Promise<Commit> {
    const checked = this.#checked;
    const { epoch } = checked && performance.now() - checked.readAt < CHECK_INTERVAL_MS ? checked : await this.#check();
    for (let retries = 0; ; retries++) {
      const transaction = new Transaction(this.#database, this.#statements);
      let call: Promise<boolean> | undefined;
      try {
        const isDuplicate = await transaction.runGuarded(() => {
          call = this.#handleOnce(transaction, rows, effect);
          return call;
        }, this.#isolation);
        return { rows, isDuplicate, epoch };
      } catch (error) {
        if (call && transaction.hasExpired && transaction.suspect === "message") await this.#abandoned.add(call);
        if (!isConflict(error) || retries === MAX_CONFLICT_RETRIES) throw this.#blame(transaction, error);
        // A conflict is no fault of the message. Random pauses separate the rivals.
        await sleep(Math.random() * Math.min(5 * 2 ** retries, 500));
      }
    }
  }

  /** Returns the commits that no failover can lose. A commit may report success after a rollback. */
  confirm(commits: readonly Commit[]): Promise<Set<Commit>> {
    return this.#transact(async (transaction) => {
      await transaction.execute("prefer_index");
      const keys = new Set<string>();
      const rows = commits.flatMap((commit) => commit.rows);
      for (let start = 0; start < rows.length; start += MAX_SELECTED_KEYS) {
        const found = await transaction.query("select", padded(rows.slice(start, start + MAX_SELECTED_KEYS)));
        for (const [key] of found) keys.add(Buffer.from(key as Uint8Array).toString("latin1"));
      }
      await awaitStandbys(transaction, commits);
      return new Set(commits.filter((commit) => commit.rows.every((row) => keys.has(row.row_key.toString("latin1")))));
    });
  }

  /** Fails unless a commit would be durable, on a primary, and confirmed by its standbys. */
  async #check(): Promise<Status> {
    if (!this.#hasSchema) {
      const schema = await this.#transact(findSchema);
      // Another worker may have been faster, and its handler may have changed this session.
      if (!this.#hasSchema) this.#statements = new Statements(this.#database.dialect, schema);
      this.#hasSchema = true;
    }
    this.#checked = await this.#transact(async (transaction) => {
      // This matches no row, but needs the table and a writable server.
      await transaction.execute("retain", [{ row_key: Buffer.alloc(0), born_ms: 0 }]);
      if ((await transaction.query("durable")).length === 0) throw new Error(NOT_DURABLE);
      return readStatus(transaction);
    });
    return this.#checked;
  }

  /** Returns true if the only row is a duplicate. */
  async #handleOnce(transaction: Transaction<Tx>, rows: readonly InboxRow[], effect: Effect<Tx>): Promise<boolean> {
    const values = rows.map((row) => ({ ...row, now_ms: Date.now(), timeout_ms: this.#timeoutMs }));
    await transaction.execute("begin", values.slice(0, 1));
    transaction.suspect = "lock";
    const inserted = await transaction.execute("insert", values);
    transaction.suspect = "database";
    if (inserted < rows.length) {
      // No portable statement says which rows an insert has skipped, so the batch is split.
      if (rows.length > 1) throw blameMessage(transaction, "the batch has a duplicate");
      await transaction.execute("retain", values);
      return true;
    }
    // Cleanup raises the horizon before it deletes rows, so a check after the insert misses no deletion.
    const old = values.filter((row) => row.now_ms - row.born_ms >= RECENT_MS);
    if (old.length > 0) await requireRemembered(transaction, old);

    const { tx } = transaction;
    transaction.setDeadline(this.#timeoutMs + GRACE_MS);
    transaction.suspect = "message";
    try {
      const call = (view: Tx) => callHandler(effect, view, this.#timeoutMs);
      await (this.#database.outlivesTransaction ? lend(tx, call) : call(tx));
      transaction.suspect = "unknown";
      // PostgreSQL's `release` belongs to the guard.
      if (this.#database.dialect !== "postgres" && (await transaction.execute("release", values)) < rows.length) {
        throw new Error(ENDED_EARLY);
      }
    } catch (error) {
      if (error instanceof TimeoutError) throw error;
      transaction.suspect = "unknown";
      // A switchover leaves the connection alive, but makes the server read-only.
      if (!isDemoted(error) && (await transaction.isConnected())) transaction.suspect = "message";
      throw error;
    }
    return false;
  }

  async #transact<T>(body: (transaction: Transaction<Tx>) => Promise<T>): Promise<T> {
    const transaction = new Transaction(this.#database, this.#statements);
    try {
      return await transaction.run(() => body(transaction));
    } catch (error) {
      throw this.#blame(transaction, error);
    }
  }

  /** Returns the error of a failed transaction, in a wrapper unless it is the message's fault. */
  #blame({ suspect, hasExpired }: Transaction<Tx>, error: unknown): unknown {
    this.#checked = undefined;
    if (suspect === "message") return error;
    if (suspect === "unknown") {
      if (isViolation(error)) return error;
      return isTransactionBroken(error) ? new Error(ENDED_EARLY, { cause: error }) : new InDoubtError(error);
    }
    const isRowLocked = hasExpired && suspect === "lock";
    if ((hasExpired && !isRowLocked) || isDemoted(error)) this.#database.discardIdle?.();
    return new UnavailableError(explainMissingTable(error), isRowLocked);
  }
}

function blameMessage<Tx>(transaction: Transaction<Tx>, reason: string): Error {
  transaction.suspect = "message";
  return new Error(reason);
}

async function findSchema<Tx>(transaction: Transaction<Tx>): Promise<string> {
  let [found] = await transaction.query("only_schema");
  if (!found) {
    await transaction.execute("default_role");
    await transaction.execute("default_path");
    [found] = await transaction.query("schema");
  }
  if (!found) throw new Error(NO_SCHEMA);
  return String(found[0]);
}

/** Checks the rows from the oldest on, until one is not before the horizon. */
async function requireRemembered<Tx>(transaction: Transaction<Tx>, rows: InboxRow[]): Promise<void> {
  for (const row of rows.sort((one, other) => one.born_ms - other.born_ms)) {
    const [found] = await transaction.query("horizon", [row]);
    if (!found) return;
    const isExempt = Number(found[0]) === 0;
    if (isExempt) continue;
    throw blameMessage(
      transaction,
      `the message is older than the inbox's horizon (born_ms ${row.born_ms}, horizon_ms ${found[0]}), so it may have had its effect: ` +
        `to handle it anyway, set allow_until_ms in checkback_inbox_horizon for subscription_id ${row.subscription_id}`,
    );
  }
}

/** Fails unless the server is a primary whose synchronous standbys are connected. */
async function readStatus<Tx>(transaction: Transaction<Tx>): Promise<Status> {
  const readAt = performance.now();
  const [found] = await transaction.query("status");
  if (!found) return { epoch: undefined, written: 0n, replicated: 0n, readAt };
  const [isPrimary, epoch, written, replicated] = found;
  if (Number(isPrimary) !== 1) throw new DemotedError("the server is read-only");
  if (replicated === null) throw new DemotedError(NO_STANDBY);
  return { epoch: String(epoch), written: BigInt(String(written)), replicated: BigInt(String(replicated)), readAt };
}

async function awaitStandbys<Tx>(transaction: Transaction<Tx>, commits: readonly Commit[]): Promise<void> {
  const first = await readStatus(transaction);
  for (let status = first, pauseMs = 1; ; pauseMs = Math.min(2 * pauseMs, 200)) {
    if (commits.some((commit) => commit.epoch !== status.epoch)) {
      throw new Error("the primary or its standbys have changed since the commit");
    }
    if (status.replicated >= first.written) return;
    if (performance.now() - first.readAt > STANDBY_TIMEOUT_MS) throw new DemotedError(NO_STANDBY);
    await sleep(pauseMs);
    status = await readStatus(transaction);
  }
}

/** Repeats rows up to a power of two, because each number of keys is another prepared statement. */
function padded(rows: InboxRow[]): InboxRow[] {
  return rows.concat(rows).slice(0, 2 ** Math.ceil(Math.log2(rows.length)));
}
