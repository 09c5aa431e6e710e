// The adapter for Kysely.

import { CompiledQuery } from "kysely";
import type { Database, Dialect, Isolation, Row, Value } from "../database.js";
import { discardIdle, type PgPool, surviveLostConnections } from "./pg-pool.js";

// These types are structural, because Kysely's classes for `import` and for `require` do not match each other.
interface Executor {
  readonly isTransaction: boolean;
  executeQuery(query: CompiledQuery): Promise<{ rows: unknown[]; numAffectedRows?: bigint }>;
}

interface TransactionBuilder<Tx> {
  setIsolationLevel(isolation: Isolation): TransactionBuilder<Tx>;
  execute<T>(body: (tx: Tx) => Promise<T>): Promise<T>;
}

/** With pg, also pass the dialect's `pool`. Kysely does not listen for its errors, so a lost connection would end the process. */
export function fromKysely<Tx extends Executor>(
  db: { transaction(): TransactionBuilder<Tx> },
  dialect: Dialect,
  pool?: PgPool,
): Database<Tx> {
  if (pool) surviveLostConnections(pool);
  const run = (tx: Tx, sql: string, values: Value[]) => tx.executeQuery(CompiledQuery.raw(sql, values));
  return {
    dialect,
    isTransaction: (tx) => tx.isTransaction,
    execute: async (tx, sql, values) => Number((await run(tx, sql, values)).numAffectedRows ?? 0),
    query: async (tx, sql, values) => (await run(tx, sql, values)).rows as Row[],
    transaction: (body, isolation) =>
      (isolation ? db.transaction().setIsolationLevel(isolation) : db.transaction()).execute(body),
    discardIdle: () => pool && discardIdle(pool),
  };
}
