// The adapter for Drizzle on better-sqlite3, whose transactions are synchronous.

import type Sqlite from "better-sqlite3";
import type { Database } from "../database.js";
import { originalOf } from "../loan.js";
import { fromBetterSqlite3, type SqliteOptions } from "./better-sqlite3.js";

/** Handlers have a connection of their own, so `wrap` must give it Drizzle, as in `(client) => drizzle(client, { schema })`. */
export function fromDrizzleSqlite<Db extends { $client: Sqlite.Database }>(
  db: Db,
  wrap: (client: Sqlite.Database) => Db,
  options?: SqliteOptions,
): Database<Omit<Db, "$client">, true> {
  const sqlite = fromBetterSqlite3(db.$client, options);
  const wrappers = new WeakMap<Sqlite.Database, Db>();
  let handlerClient: Sqlite.Database | undefined;
  // The argument of a `transaction` callback has no client of its own. `db` comes first, because it may run while a handler waits.
  const openClient = () => (handlerClient && !db.$client.inTransaction ? handlerClient : db.$client);
  const clientOf = (tx: object) => (originalOf(tx) as Partial<Db>).$client ?? openClient();
  return {
    dialect: "sqlite",
    isSynchronous: true,
    outlivesTransaction: true,
    isTransaction: (tx) => clientOf(tx).inTransaction,
    execute: (tx, sql, values) => sqlite.execute(clientOf(tx), sql, values),
    query: (tx, sql, values) => sqlite.query(clientOf(tx), sql, values),
    transaction: (body) =>
      sqlite.transaction((client) => {
        const wrapper = wrappers.get(client) ?? wrap(client);
        wrappers.set(client, wrapper);
        handlerClient = client;
        return body(wrapper).finally(() => {
          handlerClient = undefined;
        });
      }),
    disconnect: (tx) => sqlite.disconnect?.(clientOf(tx)),
  };
}
