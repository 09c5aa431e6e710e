//! The tables and statements of the measured service, on PostgreSQL, MariaDB, MySQL and SQLite.
//! The pools keep the defaults of sqlx, as those of most services do.

use std::ops::DerefMut;
use std::time::Duration;

use anyhow::Result;
use futures_util::future::BoxFuture;
use sea_orm::{ConnectionTrait, DbBackend, Statement};
use sqlx::mysql::MySqlConnectOptions;
use sqlx::pool::PoolOptions;
use sqlx::postgres::PgConnectOptions;
use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqliteSynchronous};
use sqlx::{AssertSqlSafe, Executor, MySql, Pool, Postgres, QueryBuilder, Row, Sqlite};
use txn_sdk::{Database, Message, TxnError, TxnProducer};

use super::TOPIC;

/// How many rows the hand-written relay takes at once.
pub(super) const RELAY_ROWS: usize = 500;

const TABLES: &str = "CREATE TABLE IF NOT EXISTS orders (id BIGINT PRIMARY KEY, amount BIGINT NOT NULL);
                      CREATE TABLE IF NOT EXISTS accounts (id BIGINT PRIMARY KEY, version BIGINT NOT NULL);
                      CREATE TABLE IF NOT EXISTS effects (id BIGINT PRIMARY KEY);
                      CREATE TABLE IF NOT EXISTS outbox (id BIGINT PRIMARY KEY, body TEXT NOT NULL)";
const RAISE_VERSION: &str =
    "INSERT INTO accounts VALUES ($1, 1) ON CONFLICT (id) DO UPDATE SET version = accounts.version + 1";

type SqlFuture<'c, T = ()> = BoxFuture<'c, sqlx::Result<T>>;

/// The statements of the service. Every way to publish runs the same ones.
pub(crate) trait OrderDatabase: Database {
    /// A transaction of sqlx.
    type OwnTransaction: DerefMut<Target = <Self as Database>::Connection> + Send;

    async fn open(url: &str, connections: u32) -> Result<Self>;
    fn begin_own(&self) -> SqlFuture<'_, Self::OwnTransaction>;
    fn commit_own(tx: Self::OwnTransaction) -> SqlFuture<'static>;
    fn run_statement<'c>(tx: &'c mut Self::Connection, sql: &'static str) -> SqlFuture<'c>;
    fn insert_order(tx: &mut Self::Connection, order: u64) -> SqlFuture<'_>;
    fn insert_outbox_row(tx: &mut Self::Connection, order: u64, body: String) -> SqlFuture<'_>;
    fn insert_checkback_outbox_row(tx: &mut Self::Connection, body: String) -> SqlFuture<'_>;
    /// Inserts a consumer's row for each order, with one statement.
    fn insert_effects(tx: &mut Self::Connection, orders: Vec<i64>) -> SqlFuture<'_>;
    /// Raises the version of an account, which it creates if necessary. It needs PostgreSQL.
    fn raise_version(tx: &mut Self::Connection, account: u64) -> SqlFuture<'_>;
    /// Returns the oldest rows of the outbox.
    fn outbox_rows(&self) -> SqlFuture<'_, Vec<(i64, String)>>;
    fn delete_outbox_rows(&self, ids: Vec<i64>) -> SqlFuture<'_>;
    fn is_table_empty(&self, table: &'static str) -> SqlFuture<'_, bool>;
    fn publish_in<'c>(
        txn: &'c TxnProducer<Self>,
        tx: &'c mut Self::Connection,
        message: Message,
    ) -> BoxFuture<'c, Result<(), TxnError>>;
}

/// Implements [`OrderDatabase`] for the pool of one driver. It is a macro because no single trait bound covers all drivers.
macro_rules! order_database {
    ($driver:ty, options: $options:expr, begin: $begin:literal, values: $values:literal) => {
        impl OrderDatabase for Pool<$driver> {
            type OwnTransaction = sqlx::Transaction<'static, $driver>;

            async fn open(url: &str, connections: u32) -> Result<Self> {
                let pool =
                    PoolOptions::<$driver>::new().max_connections(connections).connect_with($options(url)?).await?;
                sqlx::raw_sql(TABLES).execute(&pool).await?;
                Ok(pool)
            }

            fn begin_own(&self) -> SqlFuture<'_, Self::OwnTransaction> {
                Box::pin(self.begin_with($begin))
            }

            fn commit_own(tx: Self::OwnTransaction) -> SqlFuture<'static> {
                Box::pin(tx.commit())
            }

            fn run_statement<'c>(tx: &'c mut Self::Connection, sql: &'static str) -> SqlFuture<'c> {
                Box::pin(async move { sqlx::query(sql).execute(tx).await.map(drop) })
            }

            fn insert_order(tx: &mut Self::Connection, order: u64) -> SqlFuture<'_> {
                Box::pin(async move {
                    let insert = sqlx::query(concat!("INSERT INTO orders (id, amount) VALUES ", $values));
                    insert.bind(order as i64).bind(100_i64).execute(tx).await.map(drop)
                })
            }

            fn insert_outbox_row(tx: &mut Self::Connection, order: u64, body: String) -> SqlFuture<'_> {
                Box::pin(async move {
                    let insert = sqlx::query(concat!("INSERT INTO outbox (id, body) VALUES ", $values));
                    insert.bind(order as i64).bind(body).execute(tx).await.map(drop)
                })
            }

            fn insert_checkback_outbox_row(tx: &mut Self::Connection, body: String) -> SqlFuture<'_> {
                Box::pin(async move {
                    let insert = sqlx::query(concat!("INSERT INTO checkback_outbox (topic, body) VALUES ", $values));
                    insert.bind(TOPIC).bind(body.into_bytes()).execute(tx).await.map(drop)
                })
            }

            fn insert_effects(tx: &mut Self::Connection, orders: Vec<i64>) -> SqlFuture<'_> {
                let mut insert = QueryBuilder::<$driver>::new("INSERT INTO effects (id) ");
                insert.push_values(orders, |mut row, order| {
                    row.push_bind(order);
                });
                Box::pin(async move { insert.build().execute(tx).await.map(drop) })
            }

            fn raise_version(tx: &mut Self::Connection, account: u64) -> SqlFuture<'_> {
                Box::pin(async move { sqlx::query(RAISE_VERSION).bind(account as i64).execute(tx).await.map(drop) })
            }

            fn outbox_rows(&self) -> SqlFuture<'_, Vec<(i64, String)>> {
                Box::pin(async move {
                    let select = format!("SELECT id, body FROM outbox ORDER BY id LIMIT {RELAY_ROWS}");
                    let rows = sqlx::query(AssertSqlSafe(select)).fetch_all(self).await?;
                    rows.iter().map(|row| Ok((row.try_get(0)?, row.try_get(1)?))).collect()
                })
            }

            fn delete_outbox_rows(&self, ids: Vec<i64>) -> SqlFuture<'_> {
                let ids: Vec<_> = ids.iter().map(i64::to_string).collect();
                let delete = format!("DELETE FROM outbox WHERE id IN ({})", ids.join(","));
                let deleted = Executor::execute(self, sqlx::raw_sql(AssertSqlSafe(delete)));
                Box::pin(async move { deleted.await.map(drop) })
            }

            fn is_table_empty(&self, table: &'static str) -> SqlFuture<'_, bool> {
                Box::pin(async move {
                    let select = format!("SELECT 1 FROM {table} LIMIT 1");
                    sqlx::query(AssertSqlSafe(select)).fetch_optional(self).await.map(|row| row.is_none())
                })
            }

            fn publish_in<'c>(
                txn: &'c TxnProducer<Self>,
                tx: &'c mut Self::Connection,
                message: Message,
            ) -> BoxFuture<'c, Result<(), TxnError>> {
                Box::pin(async move { txn.publish_in(tx, message).await.map(drop) })
            }
        }
    };
}

order_database!(Postgres, options: str::parse::<PgConnectOptions>, begin: "BEGIN", values: "($1, $2)");
order_database!(MySql, options: str::parse::<MySqlConnectOptions>, begin: "BEGIN", values: "(?, ?)");
// SQLite takes its write lock at once, because a transaction that reads first may fail to write later.
order_database!(Sqlite, options: sqlite_options, begin: "BEGIN IMMEDIATE", values: "($1, $2)");

/// These connections are as durable as the SDK's own.
fn sqlite_options(url: &str) -> sqlx::Result<SqliteConnectOptions> {
    let options: SqliteConnectOptions = url.parse()?;
    Ok(options
        .create_if_missing(true)
        .journal_mode(SqliteJournalMode::Wal)
        .synchronous(SqliteSynchronous::Full)
        .busy_timeout(Duration::from_secs(30)))
}

/// Runs a statement on PostgreSQL through sea-orm.
pub(crate) async fn execute_with_sea_orm(tx: &impl ConnectionTrait, sql: &str, values: &[i64]) -> Result<()> {
    let values = values.iter().copied().map(Into::into);
    tx.execute_raw(Statement::from_sql_and_values(DbBackend::Postgres, sql, values)).await?;
    Ok(())
}
