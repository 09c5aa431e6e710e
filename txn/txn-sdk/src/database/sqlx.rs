//! Transactions on sqlx pools.

use std::{convert::identity, future::ready, time::Duration};

use futures_util::{TryStreamExt, future::BoxFuture};
#[cfg(any(feature = "mysql", feature = "postgres"))]
use sqlx::pool::PoolOptions;
use sqlx::{AssertSqlSafe, Executor, Row};
#[cfg(feature = "mysql")]
use sqlx::{MySql, MySqlConnection, MySqlPool};
#[cfg(feature = "postgres")]
use sqlx::{PgConnection, PgPool, Postgres};
#[cfg(feature = "sqlite")]
use sqlx::{Sqlite, SqliteConnection, SqlitePool};

use tokio::sync::Semaphore;

#[cfg(feature = "mysql")]
use super::mysql::MYSQL;
#[cfg(any(feature = "mysql", feature = "postgres"))]
use super::own_pool;
#[cfg(feature = "sqlite")]
use super::sqlite::{self, SQLITE};
use super::{
    Database, DatabaseError, Dialect, NumberColumns, RowColumns, SdkPoolSize, SqlCommitError, SqlTransactionPurpose,
    SqlValue, fits_one_message,
    lease::{self, ConnectionLease, SqlxDriver},
};
#[cfg(feature = "postgres")]
use super::{pooler, postgres::POSTGRES};

macro_rules! bind {
    ($sql:expr, $values:expr) => {
        $values.iter().fold(sqlx::query($sql), |query, value| match *value {
            SqlValue::Bytes(bytes) => query.bind(bytes.to_vec()),
            SqlValue::Text(text) => query.bind(text.to_owned()),
            SqlValue::Number(number) => query.bind(number),
        })
    };
}

macro_rules! driver {
    ($driver:ty, $connection:ty) => {
        impl SqlxDriver for $driver {
            fn run_sql<'c>(connection: &'c mut $connection, sql: String) -> BoxFuture<'c, Result<usize, sqlx::Error>> {
                Box::pin(async move {
                    let results = connection.execute_many(sqlx::raw_sql(AssertSqlSafe(sql)));
                    results.try_fold(0, |done, _| ready(Ok(done + 1))).await
                })
            }
        }
    };
}

#[cfg(feature = "sqlite")]
driver!(Sqlite, SqliteConnection);
#[cfg(feature = "mysql")]
driver!(MySql, MySqlConnection);
#[cfg(feature = "postgres")]
driver!(Postgres, PgConnection);

/// Implements [`Database`] for the pool of one driver. It is a macro because no single trait bound covers all drivers.
macro_rules! database {
    ($pool:ty, $driver:ty, $connection:ty, $dialect:expr, own_pool: $own_pool:expr, set_up: $set_up:expr) => {
        impl Database for $pool {
            type Tx = ConnectionLease<$driver>;
            type Idle = ConnectionLease<$driver>;
            type Connection = $connection;
            type Handle<'t> = &'t mut $connection;

            fn with_own_pool(&self, size: SdkPoolSize) -> Self {
                $own_pool(self, size, identity)
            }

            fn connection_limit(&self) -> Option<(usize, Duration)> {
                let options = self.options();
                let connections = usize::try_from(options.get_max_connections()).unwrap_or(usize::MAX);
                Some((connections.min(Semaphore::MAX_PERMITS), options.get_acquire_timeout()))
            }

            fn dialect(&self) -> Result<&'static Dialect, DatabaseError> {
                Ok(&$dialect)
            }

            fn dialect_of(_: &Self::Tx) -> &'static Dialect {
                &$dialect
            }

            async fn set_up(&self) -> Result<(), DatabaseError> {
                $set_up(self).await
            }

            async fn begin_as(&self, begin: SqlTransactionPurpose) -> Result<Self::Tx, DatabaseError> {
                Ok(ConnectionLease::begin(self, ($dialect.begin)(begin)).await?)
            }

            async fn begin_with_sql(idle: Self::Idle, first: &[String]) -> Result<Self::Tx, DatabaseError> {
                Ok(idle.begin_with_sql(($dialect.begin)(SqlTransactionPurpose::User), first).await?)
            }

            fn connection(tx: &Self::Tx) -> &$connection {
                tx.connection_ref()
            }

            fn connection_mut(tx: &mut Self::Tx) -> &mut $connection {
                tx.connection()
            }

            fn handle(tx: &mut Self::Tx) -> Self::Handle<'_> {
                tx.connection()
            }

            fn has_begun(tx: &Self::Handle<'_>) -> bool {
                sqlx::Connection::is_in_transaction(&**tx)
            }

            fn run_sql_in<'h>(tx: &'h mut Self::Handle<'_>, sql: String) -> BoxFuture<'h, Result<(), DatabaseError>> {
                let done = <$driver>::run_sql(tx, sql);
                Box::pin(async move { Ok(done.await.map(drop)?) })
            }

            async fn execute(
                tx: &mut Self::Tx,
                sql: &'static str,
                values: &[SqlValue<'_>],
            ) -> Result<u64, DatabaseError> {
                Ok(bind!(sql, values).execute(tx.connection()).await?.rows_affected())
            }

            async fn row<const N: usize>(
                tx: &mut Self::Tx,
                sql: &'static str,
                values: &[SqlValue<'_>],
            ) -> Result<Option<NumberColumns<N>>, DatabaseError> {
                let Some(row) = bind!(sql, values).fetch_optional(tx.connection()).await? else { return Ok(None) };
                let mut numbers = [None; N];
                for (column, number) in numbers.iter_mut().enumerate() {
                    *number = row.try_get(column)?;
                }
                Ok(Some(numbers))
            }

            fn rows_in<'h, const B: usize, const N: usize>(
                tx: &'h mut Self::Handle<'_>,
                sql: &'static str,
                values: &'h [SqlValue<'h>],
            ) -> BoxFuture<'h, Result<Vec<RowColumns<B, N>>, DatabaseError>> {
                let connection: &mut $connection = tx;
                Box::pin(async move {
                    let rows = bind!(sql, values).fetch_all(connection).await?;
                    let read = rows
                        .iter()
                        .map(|row| RowColumns::read(|column| row.try_get(column), |column| row.try_get(column)));
                    Ok(read.collect::<Result<_, sqlx::Error>>()?)
                })
            }

            async fn script_rows<const B: usize, const N: usize>(
                &self,
                sql: String,
            ) -> Result<Option<Vec<RowColumns<B, N>>>, DatabaseError> {
                let mut pooled = lease::acquire(self).await?;
                let connection: &mut $connection = &mut pooled;
                let rows = connection.fetch_all(sqlx::raw_sql(AssertSqlSafe(sql))).await?;
                let read =
                    rows.iter().map(|row| RowColumns::read(|column| row.try_get(column), |column| row.try_get(column)));
                Ok(Some(read.collect::<Result<_, sqlx::Error>>()?))
            }

            async fn run_sql(tx: &mut Self::Tx, sql: &str) -> Result<(), DatabaseError> {
                Ok(tx.run_sql(sql.to_owned()).await?)
            }

            async fn commit(tx: Self::Tx) -> Result<(), SqlCommitError> {
                tx.commit().await.map_err(|error| SqlCommitError::classify(&$dialect, error.into()))
            }

            async fn commit_and_keep(tx: Self::Tx, last: &[String]) -> Result<Option<Self::Idle>, SqlCommitError> {
                if !tx.is_reusable() || !fits_one_message(last) {
                    return Self::commit_work(tx, last).await.map(|()| None);
                }
                let idle = tx.commit_with_sql($dialect.verify_guard, last).await;
                idle.map(Some).map_err(|error| SqlCommitError::classify(&$dialect, error.into()))
            }

            async fn rollback(tx: Self::Tx) -> Result<(), DatabaseError> {
                Ok(tx.rollback().await?)
            }

            async fn close(&self) {
                Self::close(self).await;
            }
        }
    };
}

#[cfg(feature = "sqlite")]
database!(SqlitePool, Sqlite, SqliteConnection, SQLITE, own_pool: sqlite::pool, set_up: sqlite::switch_to_wal);
#[cfg(feature = "mysql")]
database!(MySqlPool, MySql, MySqlConnection, MYSQL, own_pool: same_options, set_up: no_set_up);
#[cfg(feature = "postgres")]
database!(PgPool, Postgres, PgConnection, POSTGRES, own_pool: same_options, set_up: pooler::require_safe);

#[cfg(any(feature = "mysql", feature = "postgres"))]
pub(super) fn same_options<DB: sqlx::Database>(
    pool: &sqlx::Pool<DB>,
    size: SdkPoolSize,
    more: fn(PoolOptions<DB>) -> PoolOptions<DB>,
) -> sqlx::Pool<DB> {
    own_pool(pool, size, (*pool.connect_options()).clone(), more)
}

#[cfg(feature = "mysql")]
async fn no_set_up(_: &MySqlPool) -> Result<(), DatabaseError> {
    Ok(())
}
