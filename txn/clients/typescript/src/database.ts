// What the package needs from a database library. The modules in adapters/ implement it.

export const DIALECTS = ["postgres", "mysql", "sqlite"] as const;
/** `mysql` includes MariaDB. */
export type Dialect = (typeof DIALECTS)[number];

export const ISOLATIONS = ["read uncommitted", "read committed", "repeatable read", "serializable"] as const;
export type Isolation = (typeof ISOLATIONS)[number];

export type Value = string | number | Buffer | null;
/** The columns of a row, in the order of the query. */
export type Row = Record<string, unknown>;

/** The first and the last statement of a handler's transaction on PostgreSQL. They keep the handler from committing. */
export interface Guard {
  readonly first: string;
  readonly last: string;
}

/** A pool whose transactions have the type `Tx`. A statement has the placeholders `$1`, `$2` on PostgreSQL, and `?` elsewhere. */
export interface Database<Tx, IsSynchronous extends boolean = false> {
  readonly dialect: Dialect;
  /** Returns false for a pool, and for a connection that is known to be outside a transaction. */
  isTransaction(tx: Tx): boolean;
  /** Returns the number of rows that the statement has changed. */
  execute(tx: Tx, sql: string, values: Value[]): number | Promise<number>;
  query(tx: Tx, sql: string, values: Value[]): Row[] | Promise<Row[]>;
  /** Runs `body` in a new transaction, and commits unless it throws. Only an adapter with `sendsGuard` gets a guard. */
  transaction<T>(body: (tx: Tx) => Promise<T>, isolation?: Isolation, guard?: Guard): Promise<T>;

  /** `execute` returns no promise, so `publish` returns none either. */
  readonly isSynchronous?: IsSynchronous;
  /** `transaction` runs the guard's statements itself, to save round trips. */
  readonly sendsGuard?: boolean;
  /** A `Tx` still runs statements after its transaction, so a handler gets a view of it that ends with the handler. */
  readonly outlivesTransaction?: boolean;
  /** Closes the connection of an open transaction at once. Without it, the inbox asks the server to do that. */
  disconnect?(tx: Tx): void;
  /** Closes the pool's idle connections, which may lead to a server that is silent or no longer the primary. */
  discardIdle?(): void;
}

export function requireDatabase<D extends Database<unknown, boolean>>(database: D): D {
  if (DIALECTS.includes(database?.dialect) && typeof database.isTransaction === "function") return database;
  throw new TypeError(
    `the database must be an adapter, such as fromPg(pool), with one of the dialects ${DIALECTS.join(", ")}`,
  );
}
