// Opens a database with each library. A variant imports only its own packages, as a service does.

import type { Database, Dialect } from "checkback";

/** It leaves a connection for every case that is stopped at the same time. */
const POOL_SIZE = 32;
const CONNECT_TIMEOUT_MS = 10_000;
const prepare = !process.env.DRIVER_NO_PREPARE;

export interface Opened {
  database: Database<unknown, boolean>;
  /** What a user might pass in place of a transaction. */
  pool: unknown;
}

async function pgPool(connectionString: string) {
  const { Pool } = await import("pg");
  return new Pool({ connectionString, max: POOL_SIZE, connectionTimeoutMillis: CONNECT_TIMEOUT_MS });
}

async function postgresPool(url: string) {
  const { default: postgres } = await import("postgres");
  return postgres(url, { max: POOL_SIZE, prepare, onnotice: () => {} });
}

async function mysqlPool(uri: string) {
  const { createPool } = await import("mysql2/promise");
  return createPool({ uri, connectionLimit: POOL_SIZE });
}

/** The URL has SQLAlchemy's form, in which an absolute path follows three slashes. */
const pathOf = (url: string) => url.slice("sqlite:///".length);

async function sqlite(url: string) {
  const { default: Sqlite } = await import("better-sqlite3");
  const db = new Sqlite(pathOf(url));
  db.pragma("synchronous = FULL");
  return db;
}

const VARIANTS: Record<string, (url: string, dialect: Dialect) => Promise<Opened>> = {
  async pg(url) {
    const [{ fromPg }, pool] = await Promise.all([import("checkback/pg"), pgPool(url)]);
    return { database: fromPg(pool, { prepare }), pool };
  },

  async postgres(url) {
    const [{ fromPostgres }, pool] = await Promise.all([import("checkback/postgres"), postgresPool(url)]);
    return { database: fromPostgres(pool), pool };
  },

  async mysql2(url) {
    const [{ fromMysql2 }, pool] = await Promise.all([import("checkback/mysql2"), mysqlPool(url)]);
    return { database: fromMysql2(pool), pool };
  },

  async "better-sqlite3"(url) {
    const [{ fromBetterSqlite3 }, pool] = await Promise.all([import("checkback/better-sqlite3"), sqlite(url)]);
    return { database: fromBetterSqlite3(pool), pool };
  },

  async kysely(url, dialect) {
    const { fromKysely } = await import("checkback/kysely");
    const { Kysely, MysqlDialect, PostgresDialect, SqliteDialect } = await import("kysely");
    if (dialect === "postgres") {
      const pool = await pgPool(url);
      const db = new Kysely({ dialect: new PostgresDialect({ pool }) });
      return { database: fromKysely(db, dialect, pool), pool: db };
    }
    const db = new Kysely({
      dialect:
        dialect === "mysql"
          ? new MysqlDialect({ pool: (await mysqlPool(url)).pool })
          : new SqliteDialect({ database: await sqlite(url) }),
    });
    return { database: fromKysely(db, dialect), pool: db };
  },

  async drizzle(url, dialect) {
    if (dialect === "sqlite") {
      const [{ fromDrizzleSqlite }, { drizzle }] = await Promise.all([
        import("checkback/drizzle-sqlite"),
        import("drizzle-orm/better-sqlite3"),
      ]);
      const db = drizzle(await sqlite(url));
      return { database: fromDrizzleSqlite(db, (client) => drizzle(client)), pool: db };
    }
    const { fromDrizzle } = await import("checkback/drizzle");
    if (dialect === "mysql") {
      const db = (await import("drizzle-orm/mysql2")).drizzle(await mysqlPool(url));
      return { database: fromDrizzle(db, dialect), pool: db };
    }
    const db = (await import("drizzle-orm/node-postgres")).drizzle(await pgPool(url));
    return { database: fromDrizzle(db, dialect), pool: db };
  },

  async "drizzle-postgres"(url) {
    const [{ fromDrizzle }, { drizzle }] = await Promise.all([
      import("checkback/drizzle"),
      import("drizzle-orm/postgres-js"),
    ]);
    const db = drizzle(await postgresPool(url));
    return { database: fromDrizzle(db, "postgres"), pool: db };
  },

  async prisma(url, dialect) {
    const { fromPrisma } = await import("checkback/prisma");
    if (dialect === "postgres") {
      const { PrismaClient } = await import("./generated/postgresql/client.js");
      const { PrismaPg } = await import("@prisma/adapter-pg");
      const prisma = new PrismaClient({ adapter: new PrismaPg({ connectionString: url, max: POOL_SIZE }) });
      return { database: fromPrisma(prisma, dialect), pool: prisma };
    }
    if (dialect === "mysql") {
      const { PrismaClient } = await import("./generated/mysql/client.js");
      const { PrismaMariaDb } = await import("@prisma/adapter-mariadb");
      const { hostname: host, port, username: user, pathname } = new URL(url);
      const server = { host, port: Number(port), user, database: pathname.slice(1) };
      const prisma = new PrismaClient({
        adapter: new PrismaMariaDb({ ...server, connectionLimit: POOL_SIZE, minimumIdle: 1 }),
      });
      return { database: fromPrisma(prisma, dialect), pool: prisma };
    }
    const { PrismaClient } = await import("./generated/sqlite/client.js");
    const { PrismaBetterSqlite3 } = await import("@prisma/adapter-better-sqlite3");
    const prisma = new PrismaClient({ adapter: new PrismaBetterSqlite3({ url: pathOf(url) }) });
    await prisma.$executeRaw`PRAGMA synchronous = FULL`;
    return { database: fromPrisma(prisma, dialect), pool: prisma };
  },
};

export function open(variant: string, url: string): Promise<Opened> {
  const openVariant = VARIANTS[variant];
  if (!openVariant) throw new Error(`unknown variant ${variant}`);
  return openVariant(url, url.slice(0, url.indexOf(":")) as Dialect);
}

/** Inserts one row for each key into `orders` or `effects`. */
export async function insert(
  database: Database<unknown, boolean>,
  tx: unknown,
  table: string,
  ...keys: string[]
): Promise<void> {
  const rows = keys.map((_, index) => (database.dialect === "postgres" ? `($${index + 1})` : "(?)"));
  await database.execute(tx, `INSERT INTO ${table} (order_key) VALUES ${rows.join(", ")}`, keys);
}
