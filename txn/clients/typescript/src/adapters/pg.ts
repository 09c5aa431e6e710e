// The adapter for pg (node-postgres).

import { createHash } from "node:crypto";
import type { ClientBase, Pool, PoolClient } from "pg";
import type { Database, Value } from "../database.js";
import { discardIdle, surviveLostConnections } from "./pg-pool.js";

/** A name depends only on its statement, so all adapters can share a connection. */
const names = new Map<string, string>();
/** An inbox has about 50 statements. The limit keeps SQL that a caller builds at run time from filling the server's memory. */
const MAX_NAMES = 1000;

function nameOf(sql: string): string | undefined {
  if (!names.has(sql) && names.size < MAX_NAMES) {
    names.set(sql, `checkback_${createHash("sha256").update(sql).digest("hex").slice(0, 32)}`);
  }
  return names.get(sql);
}

/** A transaction is a client on which BEGIN has run. Set `prepare: false` behind a pooler without prepared statements. */
export function fromPg(pool: Pool, { prepare = true }: { prepare?: boolean } = {}): Database<ClientBase> {
  surviveLostConnections(pool);
  const run = (client: ClientBase, text: string, values: Value[]) =>
    client.query({ name: prepare ? nameOf(text) : undefined, text, values });
  const taken = new Set<ClientBase>();
  const release = (client: ClientBase, destroy: boolean) => {
    if (taken.delete(client)) (client as PoolClient).release(destroy);
  };
  return {
    dialect: "postgres",
    sendsGuard: true,
    outlivesTransaction: true,
    // Older releases of pg cannot tell whether BEGIN has run.
    isTransaction: (client) => !("idleCount" in client) && client.getTransactionStatus?.() !== "I",
    execute: async (client, sql, values) => (await run(client, sql, values)).rowCount ?? 0,
    query: async (client, sql, values) => (await run(client, sql, values)).rows,
    async transaction(body, isolation, guard) {
      const client = await pool.connect();
      taken.add(client);
      try {
        // A query without values may have several statements.
        await client.query(
          `BEGIN${isolation ? ` ISOLATION LEVEL ${isolation}` : ""}${guard ? `; ${guard.first}` : ""}`,
        );
        const result = await body(client);
        const { command } = await client.query(guard ? `${guard.last}; COMMIT` : "COMMIT");
        if (command === "ROLLBACK")
          throw new Error("the transaction was rolled back, because one of its statements had failed");
        return result;
      } catch (error) {
        await client.query("ROLLBACK").catch(() => release(client, true));
        throw error;
      } finally {
        release(client, false);
      }
    },
    disconnect: (client) => release(client, true),
    discardIdle: () => discardIdle(pool),
  };
}
