// The adapter for postgres.js.

import type { Sql, TransactionSql } from "postgres";
import type { Database, Value } from "../database.js";

/**
 * A transaction is the argument of the callback of `sql.begin`. Use version 4 of postgres.js. Version 3 runs a query
 * after its transaction has ended, so an abandoned handler could still write.
 */
export function fromPostgres<Types extends Record<string, unknown>>(sql: Sql<Types>): Database<TransactionSql<Types>> {
  const run = (tx: TransactionSql<Types>, text: string, values: Value[]) =>
    tx.unsafe(text, values as never[], { prepare: sql.options.prepare });
  return {
    dialect: "postgres",
    sendsGuard: true,
    isTransaction: (tx) => "savepoint" in tx,
    execute: async (tx, text, values) => (await run(tx, text, values)).count ?? 0,
    query: async (tx, text, values) => run(tx, text, values),
    async transaction(body, isolation, guard) {
      const { result } = await sql.begin(isolation ? `isolation level ${isolation}` : "", async (tx) => {
        // Queries that are not awaited one by one share a round trip.
        const [, result] = await Promise.all([guard && tx.unsafe(guard.first).execute(), body(tx)]);
        if (guard) await tx.unsafe(guard.last);
        return { result };
      });
      return result;
    },
  };
}
