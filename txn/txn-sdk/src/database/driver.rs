//! One type for the pools, connections and rows of all drivers of sqlx, so that the layers above are compiled once.

use std::{any::Any, sync::Arc, time::Duration};

use futures_util::{TryFutureExt, TryStreamExt, future::BoxFuture};
use sqlx::{AssertSqlSafe, Connection, Either, Executor, Pool, Row, SqlSafeStr, pool::PoolConnection};
use sqlx_core::transaction::TransactionManager;

use super::{
    Database, DatabaseAdapter, DatabaseError, Engine, Query, SqlExecutor, SqlFuture, SqlOutput,
    query::{SqlRequest, SqlValue},
};

/// Defines an enum with a variant `$generic<Driver>` for each enabled driver.
macro_rules! driver_enum {
    ($(#[$attribute:meta])* $visibility:vis $name:ident, $generic:ident) => {
        $(#[$attribute])*
        $visibility enum $name {
            #[cfg(feature = "sqlite")]
            Sqlite($generic<sqlx::Sqlite>),
            #[cfg(feature = "mysql")]
            MySql($generic<sqlx::MySql>),
            #[cfg(feature = "postgres")]
            Postgres($generic<sqlx::Postgres>),
        }
    };
}

/// Evaluates `$body` for the variant of `$value`. It is a macro because no single trait bound covers all drivers.
macro_rules! with_driver {
    ($value:expr, $name:ident($inner:ident) => $body:expr) => {
        match $value {
            #[cfg(feature = "sqlite")]
            $name::Sqlite($inner) => $body,
            #[cfg(feature = "mysql")]
            $name::MySql($inner) => $body,
            #[cfg(feature = "postgres")]
            $name::Postgres($inner) => $body,
        }
    };
}
pub(super) use with_driver;

type RowOf<DB> = <DB as sqlx::Database>::Row;
driver_enum!(#[derive(Clone)] pub DriverPool, Pool);
driver_enum!(pub(super) DriverConnection, PoolConnection);
driver_enum!(pub(crate) DriverRow, RowOf);

impl DriverPool {
    pub(super) fn engine(&self) -> Engine {
        match self {
            #[cfg(feature = "sqlite")]
            Self::Sqlite(_) => Engine::Sqlite,
            #[cfg(feature = "mysql")]
            Self::MySql(_) => Engine::MySql,
            #[cfg(feature = "postgres")]
            Self::Postgres(_) => Engine::Postgres,
        }
    }

    /// Returns a number that only the clones of this pool have, as long as one of them lives.
    pub(super) fn identity(&self) -> usize {
        with_driver!(self, Self(pool) => std::ptr::from_ref(pool.options()).addr())
    }

    pub(super) fn max_connections(&self) -> usize {
        with_driver!(self, Self(pool) => pool.options().get_max_connections() as usize)
    }

    pub(super) fn acquire_timeout(&self) -> Duration {
        with_driver!(self, Self(pool) => pool.options().get_acquire_timeout())
    }

    /// Returns another pointer after each `Pool::set_connect_options`.
    pub(super) fn connect_options(&self) -> Arc<dyn Any + Send + Sync> {
        with_driver!(self, Self(pool) => pool.connect_options())
    }

    pub(super) fn is_full(&self) -> bool {
        with_driver!(self, Self(pool) => pool.size() as usize) >= self.max_connections()
    }

    pub(super) fn has_idle(&self) -> bool {
        with_driver!(self, Self(pool) => pool.num_idle() > 0)
    }

    pub(super) fn acquire(&self) -> BoxFuture<'_, sqlx::Result<DriverConnection>> {
        with_driver!(self, Self(pool) => Box::pin(pool.acquire().ok_into()))
    }

    pub(super) fn close_idle(&self) {
        with_driver!(self, Self(pool) => {
            (0..pool.size()).map_while(|_| pool.try_acquire()).for_each(|mut idle| idle.close_on_drop());
        });
    }

    /// Returns a second pool with the same options. Of the hooks, it keeps only `after_connect`. It does not ping a connection
    /// before its use, because that has no timeout.
    pub(super) fn second_pool(&self, connections: u32) -> Self {
        with_driver!(self, Self(pool) => {
            let options = pool.options().clone().min_connections(0).max_connections(connections).idle_timeout(None);
            let options = options.test_before_acquire(false).before_acquire(|_, _| Box::pin(async { Ok(true) }));
            let options = options.after_release(|_, _| Box::pin(async { Ok(true) }));
            options.connect_lazy_with((*pool.connect_options()).clone()).into()
        })
    }
}

/// A connection of any driver. The driver counts its transactions and savepoints, so the user's nested ones become savepoints.
pub(super) trait SqlxConnection: Any + Send {
    fn send<'c>(&'c mut self, requests: Vec<SqlRequest<'c>>) -> BoxFuture<'c, sqlx::Result<SqlOutput>>;
    fn depth(&self) -> usize;
    /// Begins a transaction with a script, or a savepoint without one.
    fn begin_level(&mut self, script: Option<&'static str>) -> BoxFuture<'_, sqlx::Result<()>>;
    fn commit_level(&mut self) -> BoxFuture<'_, sqlx::Result<()>>;
    fn rollback_level(&mut self) -> BoxFuture<'_, sqlx::Result<()>>;
    /// Queues a rollback of the innermost level. The driver runs it before the next statement.
    fn queue_rollback(&mut self);

    /// Waits until a queued rollback has run. It sends no ping, because on MySQL the next statement would read the response to
    /// a cancelled ping as its own.
    fn finish_queued(&mut self) -> BoxFuture<'_, sqlx::Result<()>> {
        Box::pin(self.send(vec![SqlRequest { sql: "SELECT 1".to_owned(), values: None }]).map_ok(drop))
    }
}

macro_rules! sqlx_driver {
    ($driver:ident, $connection:ident $(, $array:ident)*) => {
        impl Database for Pool<sqlx::$driver> {
            type Connection = sqlx::$connection;
            type Handle<'t> = &'t mut sqlx::$connection;
        }

        impl DatabaseAdapter for Pool<sqlx::$driver> {
            fn driver_pool(&self) -> Option<DriverPool> {
                Some(self.clone().into())
            }
        }

        impl SqlExecutor for &mut sqlx::$connection {
            fn engine(&self) -> Engine {
                Engine::$driver
            }

            fn run<'r>(&'r mut self, query: Query<'r>) -> SqlFuture<'r, SqlOutput> {
                Box::pin(self.send(query.requests(Engine::$driver)).err_into())
            }

            fn has_begun(&self) -> bool {
                self.is_in_transaction()
            }
        }

        impl From<Pool<sqlx::$driver>> for DriverPool {
            fn from(pool: Pool<sqlx::$driver>) -> Self {
                Self::$driver(pool)
            }
        }

        impl From<PoolConnection<sqlx::$driver>> for DriverConnection {
            fn from(connection: PoolConnection<sqlx::$driver>) -> Self {
                Self::$driver(connection)
            }
        }

        impl SqlxConnection for sqlx::$connection {
            fn send<'c>(&'c mut self, requests: Vec<SqlRequest<'c>>) -> BoxFuture<'c, sqlx::Result<SqlOutput>> {
                Box::pin(async move {
                    let mut output = SqlOutput::default();
                    for SqlRequest { sql, values } in requests {
                        let sql = AssertSqlSafe(sql);
                        let mut results = match values {
                            None => self.fetch_many(sqlx::raw_sql(sql)),
                            Some(values) => self.fetch_many(values.into_iter().fold(
                                sqlx::query::<sqlx::$driver>(sql),
                                |query, value| match value {
                                    SqlValue::Bytes(bytes) => query.bind(bytes),
                                    SqlValue::Text(text) => query.bind(text),
                                    SqlValue::Number(number) => query.bind(number),
                                    $(SqlValue::$array(items) => query.bind(items),)*
                                    #[allow(unreachable_patterns, reason = "PostgreSQL takes all values")]
                                    _ => unreachable!("only PostgreSQL gets arrays"),
                                },
                            )),
                        };
                        while let Some(result) = results.try_next().await? {
                            match result {
                                Either::Left(completed) => output.rows_affected += completed.rows_affected(),
                                Either::Right(row) => output.rows.push(SqlRow::Sqlx(DriverRow::$driver(row))),
                            }
                        }
                    }
                    Ok(output)
                })
            }

            fn depth(&self) -> usize {
                <sqlx::$driver as sqlx::Database>::TransactionManager::get_transaction_depth(self)
            }

            fn begin_level(&mut self, script: Option<&'static str>) -> BoxFuture<'_, sqlx::Result<()>> {
                let script = script.map(SqlSafeStr::into_sql_str);
                Box::pin(<sqlx::$driver as sqlx::Database>::TransactionManager::begin(self, script))
            }

            fn commit_level(&mut self) -> BoxFuture<'_, sqlx::Result<()>> {
                Box::pin(<sqlx::$driver as sqlx::Database>::TransactionManager::commit(self))
            }

            fn rollback_level(&mut self) -> BoxFuture<'_, sqlx::Result<()>> {
                Box::pin(<sqlx::$driver as sqlx::Database>::TransactionManager::rollback(self))
            }

            fn queue_rollback(&mut self) {
                <sqlx::$driver as sqlx::Database>::TransactionManager::start_rollback(self);
            }
        }
    };
}

#[cfg(feature = "sqlite")]
sqlx_driver!(Sqlite, SqliteConnection);
#[cfg(feature = "mysql")]
sqlx_driver!(MySql, MySqlConnection);
#[cfg(feature = "postgres")]
sqlx_driver!(Postgres, PgConnection, BytesList, TextList, NumberList);

impl DriverConnection {
    pub(super) fn as_dyn(&mut self) -> &mut dyn SqlxConnection {
        with_driver!(self, Self(connection) => &mut **connection)
    }

    /// Closes the connection, and returns when its socket is closed.
    pub(super) async fn close_and_wait(self) {
        let _ = with_driver!(self, Self(connection) => Box::pin(connection.close()).await);
    }

    /// Closes the socket at once. Unlike a drop, this returns nothing to the pool.
    pub(super) fn abort(self) {
        with_driver!(self, Self(connection) => drop(connection.detach()));
    }
}

pub(crate) enum SqlRow {
    Sqlx(DriverRow),
    #[cfg(feature = "sea-orm")]
    SeaOrm(sea_orm::QueryResult),
}

impl SqlRow {
    /// Reads a column of text or bytes. NULL is empty.
    pub(crate) fn lossy_text(&self, column: &str) -> Result<String, DatabaseError> {
        Ok(String::from_utf8_lossy(&self.optional_bytes(column)?.unwrap_or_default()).into_owned())
    }
}

macro_rules! column_readers {
    ($get:ident => $($name:ident: $value:ty),+) => {
        impl SqlRow {
            $(pub(crate) fn $name(&self, column: &str) -> Result<$value, DatabaseError> {
                match self {
                    Self::Sqlx(row) => Ok(with_driver!(row, DriverRow(row) => row.$get(column))?),
                    #[cfg(feature = "sea-orm")]
                    Self::SeaOrm(row) => Ok(row.try_get_by(column)?),
                }
            })+
        }
    };
}
column_readers!(try_get => number: i64, optional_number: Option<i64>, text: String, optional_text: Option<String>);
// These also read the bytes of a text.
column_readers!(try_get_unchecked => bytes: Vec<u8>, optional_bytes: Option<Vec<u8>>);
