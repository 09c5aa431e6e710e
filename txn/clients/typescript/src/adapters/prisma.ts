// The adapter for Prisma.

import type { Database, Dialect, Row } from "../database.js";

const ISOLATION_LEVELS = {
  "read uncommitted": "ReadUncommitted",
  "read committed": "ReadCommitted",
  "repeatable read": "RepeatableRead",
  serializable: "Serializable",
};
/** The inbox has its own deadlines, so Prisma's must outlast the longest handler. */
const TIMEOUTS = { maxWait: 10_000, timeout: 25 * 60 * 60 * 1000 };

interface RawClient {
  $executeRawUnsafe(sql: string, ...values: unknown[]): PromiseLike<number>;
  $queryRawUnsafe(sql: string, ...values: unknown[]): PromiseLike<unknown>;
}

interface Client<Tx> {
  $transaction<T>(body: (tx: Tx) => Promise<T>, options?: object): Promise<T>;
}

/** A transaction is the argument of the callback of `$transaction`. */
export function fromPrisma<Tx extends RawClient>(prisma: Client<Tx>, dialect: Dialect): Database<Tx> {
  return {
    dialect,
    isTransaction: (tx) => !("$connect" in tx),
    execute: async (tx, sql, values) => tx.$executeRawUnsafe(sql, ...values),
    query: async (tx, sql, values) => (await tx.$queryRawUnsafe(sql, ...values)) as Row[],
    transaction: (body, isolation) =>
      prisma.$transaction(body, { ...TIMEOUTS, isolationLevel: isolation && ISOLATION_LEVELS[isolation] }),
  };
}
