// The adapter for Drizzle on pg, postgres.js or mysql2. drizzle-sqlite.ts has the one on better-sqlite3.

import { sql } from "drizzle-orm";
import type { Database, Isolation, Row, Value } from "../database.js";
import { discardIdle, type PgPool, surviveLostConnections } from "./pg-pool.js";

// These types are structural, because Drizzle's classes for `import` and for `require` do not match each other.
interface Executor {
  execute(query: never): PromiseLike<unknown>;
}

interface Drizzle<Tx> {
  readonly $client: object;
  transaction<T>(body: (tx: Tx) => Promise<T>, config?: { isolationLevel: Isolation }): Promise<T>;
}

/** The results of pg, of postgres.js and of mysql2. */
type Result =
  { rows: Row[]; rowCount: number | null } | (Row[] & { count: number | null }) | [Row[] & { affectedRows: number }];

interface PgClient {
  on(event: string, listener: () => void): unknown;
  release(destroy: boolean): void;
}

const watched = new WeakSet<object>();

/** Drizzle does not release a client of pg whose BEGIN has failed, so each such failure would shrink the pool for good. */
function releaseWhenClosed(client: PgClient): void {
  if (watched.has(client)) return;
  watched.add(client);
  client.on("end", () => {
    const { release } = client;
    // Its holder may still release it, and pg throws at a second release.
    client.release = () => {};
    try {
      release(true);
    } catch {
      // Nobody held it.
    }
  });
}

/** `db` must have a pool, because the transactions of a single connection would overlap. */
export function fromDrizzle<Tx extends Executor>(db: Drizzle<Tx>, dialect: "postgres" | "mysql"): Database<Tx> {
  if (dialect !== "postgres" && dialect !== "mysql") {
    throw new TypeError('the dialect must be "postgres" or "mysql": for SQLite, use checkback/drizzle-sqlite');
  }
  const client = db.$client;
  if (!["idleCount", "begin", "getConnection"].some((member) => member in client)) {
    throw new TypeError("Drizzle must run on a pool of pg, postgres.js or mysql2");
  }
  const pgPool = "idleCount" in client ? (client as PgPool) : undefined;
  if (pgPool && !watched.has(pgPool)) {
    watched.add(pgPool);
    surviveLostConnections(pgPool);
    pgPool.on("acquire", releaseWhenClosed);
  }

  async function run(tx: Tx, text: string, values: Value[]): Promise<{ rows: Row[]; count: number | null }> {
    const parts = values.length > 0 ? text.split(dialect === "postgres" ? /\$\d+/ : "?") : [text];
    const chunks = parts.flatMap((part, index) =>
      index === 0 ? [sql.raw(part)] : [sql.param(values[index - 1]), sql.raw(part)],
    );
    const result = (await tx.execute(sql.join(chunks) as never)) as Result;
    if ("rows" in result) return { rows: result.rows, count: result.rowCount };
    return "count" in result
      ? { rows: result, count: result.count }
      : { rows: result[0], count: result[0].affectedRows };
  }

  return {
    dialect,
    outlivesTransaction: true,
    isTransaction: (tx) => "rollback" in tx,
    execute: async (tx, text, values) => (await run(tx, text, values)).count ?? 0,
    query: async (tx, text, values) => (await run(tx, text, values)).rows,
    transaction: (body, isolationLevel) => db.transaction(body, isolationLevel && { isolationLevel }),
    discardIdle: () => pgPool && discardIdle(pgPool),
  };
}
