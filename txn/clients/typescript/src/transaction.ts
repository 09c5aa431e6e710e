// One transaction of an inbox: its deadline, what surrounds it in each dialect, and how it loses its connection.

import type { Database, Guard, Isolation } from "./database.js";
import { isDemoted, isTransactionBroken } from "./errors.js";
import { TimeoutError } from "./handler.js";
import type { Parameters, StatementName, Statements } from "./statements.js";

/** It limits the inbox's own statements before a handler. */
const STEP_TIMEOUT_MS = 10_000;

const DISCONNECT = {
  // A transaction that has failed runs no query. Without CHAIN, a statement of the handler could commit by itself.
  postgres: ["ROLLBACK AND CHAIN", "SELECT pg_terminate_backend(pg_backend_pid())"],
  mysql: ["KILL CONNECTION_ID()"],
  sqlite: [],
};

/** What is to blame if the transaction fails now. `lock` is a slow handler of the same message, and `unknown` needs a second try. */
export type Suspect = "database" | "lock" | "message" | "unknown";

export class Transaction<Tx> {
  suspect: Suspect = "database";
  hasExpired = false;
  readonly #database: Database<Tx, boolean>;
  readonly #statements: Statements;
  #open: { tx: Tx; fail(error: unknown): void } | undefined;
  #timer: NodeJS.Timeout | undefined;
  #disconnecting: Promise<void> | undefined;
  #fail: (error: unknown) => void = () => {};

  constructor(database: Database<Tx, boolean>, statements: Statements) {
    this.#database = database;
    this.#statements = statements;
  }

  /** The library's transaction. It throws after the deadline, when the connection may serve somebody else. */
  get tx(): Tx {
    if (this.hasExpired || !this.#open) throw new Error("the transaction has ended");
    return this.#open.tx;
  }

  /** Commits unless `body` throws. At the deadline it stops waiting, because a handler or a server may never respond. */
  run<T>(body: () => Promise<T>, isolation?: Isolation, guard?: Guard): Promise<T> {
    return new Promise<T>((resolve, reject) => {
      this.#fail = reject;
      this.setDeadline(STEP_TIMEOUT_MS);
      let running: Promise<T> | undefined;
      const enter = (tx: Tx) =>
        new Promise<T>((succeed, fail) => {
          this.#open = { tx, fail };
          running = this.#runBody(body);
          running.then(succeed, fail);
        });
      this.#database.transaction(enter, isolation, guard).then(
        (result) => {
          clearTimeout(this.#timer);
          resolve(result);
        },
        async (error) => {
          this.#open = undefined;
          // postgres.js reports a lost connection at once, but the handler keeps its worker until it ends.
          await running?.catch(() => {});
          clearTimeout(this.#timer);
          this.#fail(error);
        },
      );
    });
  }

  /** Runs a handler's transaction, in which neither a COMMIT of the handler nor a deadlock lets a later statement commit unseen. */
  runGuarded<T>(body: () => Promise<T>, isolation?: Isolation): Promise<T> {
    const { guard: first, release: last } = this.#statements.texts;
    if (this.#database.dialect === "mysql") return this.run(() => this.#withoutAutocommit(body), isolation);
    if (!first) return this.run(body, isolation);
    if (this.#database.sendsGuard) return this.run(body, isolation, { first, last });
    return this.run(async () => {
      await this.execute("guard");
      const result = await body();
      await this.execute("release");
      return result;
    }, isolation);
  }

  setDeadline(afterMs: number): void {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => void this.#expire(afterMs), afterMs);
  }

  /** It changes no row, and `query` returns none, if the dialect's file says `none` for the statement. */
  execute(name: StatementName, rows: readonly Parameters[] = []): number | Promise<number> {
    const { sql, values } = this.#statements.bind(name, rows);
    return sql ? this.#database.execute(this.tx, sql, values) : 0;
  }

  /** Returns the columns of each row. */
  async query(name: StatementName, rows: readonly Parameters[] = []): Promise<unknown[][]> {
    const { sql, values } = this.#statements.bind(name, rows);
    return sql ? (await this.#database.query(this.tx, sql, values)).map(Object.values) : [];
  }

  async isConnected(): Promise<boolean> {
    try {
      await this.#database.query(this.tx, "SELECT 1", []);
      return true;
    } catch (error) {
      return isTransactionBroken(error);
    }
  }

  async #runBody<T>(body: () => Promise<T>): Promise<T> {
    try {
      const result = await body();
      if (this.hasExpired) throw new Error("the transaction has expired");
      return result;
    } catch (error) {
      // A library whose rollback fails reports that error instead.
      const fail = this.#fail;
      this.#fail = () => fail(error);
      if (isDemoted(error)) await this.#disconnect();
      // The library must not return the connection to its pool while `#expire` closes it.
      await this.#disconnecting;
      throw error;
    }
  }

  /** A deadlock ends MySQL's transaction. With autocommit on, each later statement of the handler would commit at once. */
  async #withoutAutocommit<T>(body: () => Promise<T>): Promise<T> {
    const run = (sql: string) => this.#database.execute(this.tx, sql, []);
    // Turning autocommit on commits, and the library's own end of the transaction would release the connection.
    const end = async (ending: "COMMIT" | "ROLLBACK") => {
      await run(ending);
      await run("SET autocommit = @checkback_autocommit");
      await this.execute("end");
    };
    await run("SET @checkback_autocommit = @@autocommit, autocommit = 0");
    try {
      const result = await body();
      await end("COMMIT");
      return result;
    } catch (error) {
      await end("ROLLBACK").catch(() => this.#disconnect());
      throw error;
    }
  }

  async #expire(afterMs: number): Promise<void> {
    this.hasExpired = true;
    const error = new TimeoutError(
      `${this.suspect === "message" ? "the handler" : "the database"} has not responded within ${afterMs} ms`,
    );
    this.#fail(error);
    await this.#disconnect();
    this.#open?.fail(error);
  }

  /** A handler that was abandoned may wake up and write, so its connection must not serve anybody else. */
  #disconnect(): Promise<void> {
    this.#disconnecting ??= (async () => {
      const database = this.#database;
      if (database.disconnect) return this.#open && database.disconnect(this.#open.tx);
      for (const sql of DISCONNECT[database.dialect]) {
        try {
          if (this.#open) await database.execute(this.#open.tx, sql, []);
        } catch {
          // The last statement fails if it works.
        }
      }
    })();
    return this.#disconnecting;
  }
}
