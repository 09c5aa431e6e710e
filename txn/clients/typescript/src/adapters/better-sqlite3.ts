// The adapter for better-sqlite3.

import { resolve } from "node:path";
import { setImmediate } from "node:timers/promises";
import Sqlite from "better-sqlite3";
import type { Database, Row } from "../database.js";
import { originalOf } from "../loan.js";

/** The last transaction on each file. They take turns, because one that waited for SQLite's lock would block the event loop. */
const lastTransactions = new Map<string, Promise<unknown>>();
const statements = new WeakMap<Sqlite.Database, Map<string, Sqlite.Statement>>();

function prepare(tx: Sqlite.Database, sql: string): Sqlite.Statement {
  // Each handler has another view of the connection, and a cached statement would outlive that view.
  const connection = originalOf(tx);
  const prepared = statements.get(connection) ?? new Map<string, Sqlite.Statement>();
  const statement = prepared.get(sql) ?? connection.prepare(sql);
  statements.set(connection, prepared.set(sql, statement));
  return statement;
}

export interface SqliteOptions {
  /** Opens the handlers' connection, for example to add your pragmas and functions. */
  open?: (() => Sqlite.Database) | undefined;
}

/**
 * A transaction is a connection inside `db.transaction`. Handlers get a second connection to the file, because on `db` your other
 * code would join their transactions. Only a database in memory is shared.
 */
export function fromBetterSqlite3(db: Sqlite.Database, options: SqliteOptions = {}): Database<Sqlite.Database, true> {
  const { open = () => (db.memory ? db : new Sqlite(db.name)) } = options;
  const file = resolve(db.name);
  let own: Sqlite.Database | undefined;

  async function transact<T>(body: (connection: Sqlite.Database) => Promise<T>): Promise<T> {
    // Timers and sockets get their turn between two transactions, and none inside one whose body waits for nothing.
    await setImmediate();
    if (!own?.open) {
      own = open();
      // With a write-ahead log, the default can lose a commit in a power cut.
      own.pragma("synchronous = FULL");
    }
    const connection = own;
    prepare(connection, "BEGIN IMMEDIATE").run();
    try {
      const result = await body(connection);
      prepare(connection, "COMMIT").run();
      return result;
    } finally {
      if (connection.inTransaction) prepare(connection, "ROLLBACK").run();
    }
  }

  return {
    dialect: "sqlite",
    isSynchronous: true,
    outlivesTransaction: true,
    isTransaction: (connection) => connection.inTransaction,
    execute: (connection, sql, values) => prepare(connection, sql).run(values).changes,
    query: (connection, sql, values) => prepare(connection, sql).all(values) as Row[],
    transaction(body) {
      const result = (lastTransactions.get(file) ?? Promise.resolve()).then(() => transact(body));
      lastTransactions.set(
        file,
        result.then(
          () => {},
          () => {},
        ),
      );
      return result;
    },
    disconnect(connection) {
      if (connection !== db) connection.close();
    },
  };
}
