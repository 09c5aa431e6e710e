// The type checker is this file's test: each adapter gives handlers and `publish` the transaction of its library. It never runs.

import { Consumer, Publisher, topic } from "checkback";
import { fromDrizzle } from "checkback/drizzle";
import { fromKysely } from "checkback/kysely";
import { fromMysql2 } from "checkback/mysql2";
import { fromPg } from "checkback/pg";
import { fromPostgres } from "checkback/postgres";
import { fromPrisma } from "checkback/prisma";
import { drizzle } from "drizzle-orm/node-postgres";
import { pgTable, text } from "drizzle-orm/pg-core";
import type { Kysely } from "kysely";
import type { Pool as MysqlPool } from "mysql2/promise";
import type { Pool } from "pg";
import type { Sql } from "postgres";
import { z } from "zod";
import type { PrismaClient } from "./driver/generated/postgresql/client.js";

const Paid = topic("PAID", z.object({ order_key: z.string() }));
const paid = { order_key: "7" };

export async function withPg(pool: Pool) {
  const database = fromPg(pool);
  await new Publisher(database).publish(await pool.connect(), Paid, paid);
  // @ts-expect-error: a pool is no transaction
  await new Publisher(database).publish(pool, Paid, paid);
  // @ts-expect-error: the body has no such field
  new Consumer({ group: "g", database }).on(Paid, ({ body }, { tx }) => tx.query("", [body.amount]));
}

export async function withPostgres(sql: Sql) {
  const database = fromPostgres(sql);
  await sql.begin((tx) => new Publisher(database).publish(tx, Paid, paid));
  new Consumer({ group: "g", database }).on(Paid, ({ body }, { tx }) => tx`SELECT ${body.order_key}`);
}

export async function withMysql2(pool: MysqlPool) {
  const database = fromMysql2(pool);
  await new Publisher(database).publish(await pool.getConnection(), Paid, paid);
  new Consumer({ group: "g", database }).on(Paid, ({ body }, { tx }) => tx.execute("", [body.order_key]));
}

export async function withKysely(db: Kysely<{ orders: { order_key: string } }>, pool: Pool) {
  const database = fromKysely(db, "postgres", pool);
  await db.transaction().execute((tx) => new Publisher(database).publish(tx, Paid, paid));
  new Consumer({ group: "g", database }).on(Paid, ({ body }, { tx }) => tx.insertInto("orders").values(body).execute());
}

export async function withDrizzle(pool: Pool) {
  const orders = pgTable("orders", { order_key: text() });
  const db = drizzle(pool, { schema: { orders } });
  const database = fromDrizzle(db, "postgres");
  await db.transaction((tx) => new Publisher(database).publish(tx, Paid, paid));
  new Consumer({ group: "g", database }).on(Paid, (_, { tx }) => tx.query.orders.findFirst());
}

export async function withPrisma(prisma: PrismaClient) {
  const database = fromPrisma(prisma, "postgres");
  await prisma.$transaction((tx) => new Publisher(database).publish(tx, Paid, paid));
  new Consumer({ group: "g", database }).on(Paid, ({ body }, { tx }) => tx.orders.create({ data: body }));
}

export function withoutDatabase() {
  // @ts-expect-error: there is no transaction
  new Consumer({ group: "g" }).on(Paid, (_, { tx }) => tx.query(""));
}
