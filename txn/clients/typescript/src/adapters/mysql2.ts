// The adapter for mysql2's promise API.

import type { Connection, Pool, PoolConnection, QueryResult, ResultSetHeader, RowDataPacket } from "mysql2/promise";
import type { Database, Value } from "../database.js";

async function run<T extends QueryResult>(connection: Connection, sql: string, values: Value[]): Promise<T> {
  const [result] = await (values.length > 0 ? connection.execute<T>(sql, values) : connection.query<T>(sql));
  return result;
}

/** A transaction is a connection on which `beginTransaction` has run. The adapter cannot tell whether it has. */
export function fromMysql2(pool: Pool): Database<Connection> {
  // The pool does not reveal its idle connections. So after `discardIdle`, the older ones are closed as they come.
  let newer: WeakSet<object> | undefined;
  async function connect(): Promise<PoolConnection> {
    for (;;) {
      const pooled = await pool.getConnection();
      if (!newer || newer.has(pooled.connection)) return pooled;
      pooled.destroy();
    }
  }
  return {
    dialect: "mysql",
    outlivesTransaction: true,
    isTransaction: (connection) => !("getConnection" in connection),
    execute: async (connection, sql, values) => (await run<ResultSetHeader>(connection, sql, values)).affectedRows,
    query: (connection, sql, values) => run<RowDataPacket[]>(connection, sql, values),
    async transaction(body, isolation) {
      const connection = await connect();
      try {
        if (isolation) await connection.query(`SET TRANSACTION ISOLATION LEVEL ${isolation}`);
        await connection.beginTransaction();
        const result = await body(connection);
        await connection.commit();
        return result;
      } catch (error) {
        await connection.rollback().catch(() => connection.destroy());
        throw error;
      } finally {
        connection.release();
      }
    },
    disconnect: (connection) => connection.destroy(),
    discardIdle() {
      if (!newer) pool.on("connection", (connection) => newer?.add(connection));
      newer = new WeakSet();
    },
  };
}
