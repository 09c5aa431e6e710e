//! One type for the pools, connections and rows of all drivers of sqlx, so that the layers above are compiled once.

use std::{any::Any, time::Duration};

use futures_util::{TryFutureExt, TryStreamExt, future::BoxFuture};
use sqlx::{AssertSqlSafe, ConnectOptions, Connection, Either, Executor, Pool, Row, SqlSafeStr, pool::PoolConnection};
use sqlx_core::transaction::TransactionManager;

use super::{
    Database, DatabaseAdapter, DatabaseError, Engine, SqlExecutor, SqlFuture, SqlOutput, SqlRequest, query::SqlValue,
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

/// The options of the user's pool.
pub(super) struct PoolLimits {
    pub(super) connections: usize,
    pub(super) acquire_timeout: Duration,
    pub(super) max_lifetime: Duration,
}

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

    pub(super) fn limits(&self) -> PoolLimits {
        with_driver!(self, Self(pool) => PoolLimits {
            connections: pool.options().get_max_connections() as usize,
            acquire_timeout: pool.options().get_acquire_timeout(),
            max_lifetime: pool.options().get_max_lifetime().unwrap_or(Duration::MAX),
        })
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

    /// Opens a connection outside of the pool, with the pool's present options, its retries and its `after_connect`.
    pub(super) fn connect(&self) -> BoxFuture<'_, sqlx::Result<DriverConnection>> {
        with_driver!(self, Self(pool) => {
            let single = pool.options().clone().min_connections(0).max_connections(1).idle_timeout(None).max_lifetime(None);
            Box::pin(single.connect_lazy_with((*pool.connect_options()).clone()).acquire().ok_into())
        })
    }

    /// Opens a connection for looking up other sessions, without retries. It skips the pool's `after_connect`, because
    /// a SET ROLE in that hook could hide those sessions.
    pub(super) fn connect_once(&self) -> BoxFuture<'_, sqlx::Result<Box<dyn SqlxConnection>>> {
        with_driver!(self, Self(pool) => Box::pin(async move {
            Ok(Box::new(pool.connect_options().connect().await?) as Box<dyn SqlxConnection>)
        }))
    }
}

/// A connection of any driver. The driver counts its transactions and savepoints, so the user's nested ones become savepoints.
pub(super) trait SqlxConnection: Any + Send {
    fn send<'c>(&'c mut self, request: SqlRequest<'c>) -> BoxFuture<'c, sqlx::Result<SqlOutput>>;
    fn depth(&self) -> usize;
    /// Begins a transaction with a script, or a savepoint without one.
    fn begin_level(&mut self, script: Option<String>) -> BoxFuture<'_, sqlx::Result<()>>;
    fn commit_level(&mut self) -> BoxFuture<'_, sqlx::Result<()>>;
    fn rollback_level(&mut self) -> BoxFuture<'_, sqlx::Result<()>>;
    /// Queues a rollback of the innermost level. The driver runs it before the next statement.
    fn queue_rollback(&mut self);
    fn disconnect(self: Box<Self>) -> BoxFuture<'static, sqlx::Result<()>>;

    /// Waits until a queued rollback has run. It sends no ping, because on MySQL the next statement would read the response to
    /// a cancelled ping as its own.
    fn finish_queued(&mut self) -> BoxFuture<'_, sqlx::Result<()>> {
        Box::pin(self.send(SqlRequest::Script("SELECT 1".to_owned())).map_ok(drop))
    }
}

macro_rules! sqlx_driver {
    ($driver:ident, $connection:ident) => {
        impl Database for Pool<sqlx::$driver> {
            type Connection = sqlx::$connection;
            type Handle<'t> = &'t mut sqlx::$connection;
        }

        impl DatabaseAdapter for Pool<sqlx::$driver> {
            fn driver_pool(&self) -> Option<DriverPool> {
                Some(DriverPool::$driver(self.clone()))
            }
        }

        impl SqlExecutor for &mut sqlx::$connection {
            fn engine(&self) -> Engine {
                Engine::$driver
            }

            fn run<'r>(&'r mut self, request: SqlRequest<'r>) -> SqlFuture<'r, SqlOutput> {
                Box::pin(self.send(request).err_into())
            }

            fn has_begun(&self) -> bool {
                self.is_in_transaction()
            }
        }

        impl From<PoolConnection<sqlx::$driver>> for DriverConnection {
            fn from(connection: PoolConnection<sqlx::$driver>) -> Self {
                Self::$driver(connection)
            }
        }

        impl SqlxConnection for sqlx::$connection {
            fn send<'c>(&'c mut self, request: SqlRequest<'c>) -> BoxFuture<'c, sqlx::Result<SqlOutput>> {
                let mut results = match request {
                    SqlRequest::Script(sql) => self.fetch_many(sqlx::raw_sql(AssertSqlSafe(sql))),
                    SqlRequest::Statement(sql, values) => {
                        let query = sqlx::query::<sqlx::$driver>(AssertSqlSafe(sql));
                        self.fetch_many(values.iter().fold(query, |query, value| match *value {
                            SqlValue::Bytes(bytes) => query.bind(bytes),
                            SqlValue::Text(text) => query.bind(text),
                            SqlValue::Number(number) => query.bind(number),
                        }))
                    }
                };
                Box::pin(async move {
                    let mut output = SqlOutput::default();
                    while let Some(result) = results.try_next().await? {
                        match result {
                            Either::Left(completed) => {
                                output.statements += 1;
                                output.rows_affected += completed.rows_affected();
                            }
                            Either::Right(row) => output.rows.push(SqlRow::Sqlx(DriverRow::$driver(row))),
                        }
                    }
                    Ok(output)
                })
            }

            fn depth(&self) -> usize {
                <sqlx::$driver as sqlx::Database>::TransactionManager::get_transaction_depth(self)
            }

            fn begin_level(&mut self, script: Option<String>) -> BoxFuture<'_, sqlx::Result<()>> {
                let script = script.map(|sql| AssertSqlSafe(sql).into_sql_str());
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

            fn disconnect(self: Box<Self>) -> BoxFuture<'static, sqlx::Result<()>> {
                Box::pin(self.close())
            }
        }
    };
}

#[cfg(feature = "sqlite")]
sqlx_driver!(Sqlite, SqliteConnection);
#[cfg(feature = "mysql")]
sqlx_driver!(MySql, MySqlConnection);
#[cfg(feature = "postgres")]
sqlx_driver!(Postgres, PgConnection);

impl DriverConnection {
    pub(super) fn as_dyn(&mut self) -> &mut dyn SqlxConnection {
        with_driver!(self, Self(connection) => &mut **connection)
    }

    /// Closes the connection in the background, so that the server does not log it as aborted.
    pub(super) fn close(mut self) {
        with_driver!(&mut self, Self(connection) => connection.close_on_drop());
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
    /// Reads a column of bytes as text. NULL is empty.
    pub(crate) fn lossy_text(&self, column: &str) -> Result<String, DatabaseError> {
        Ok(String::from_utf8_lossy(&self.optional_bytes(column)?.unwrap_or_default()).into_owned())
    }

    /// Reads a number of MySQL, whose servers disagree on whether it is signed.
    pub(super) fn session_id(&self, column: &str) -> Option<i64> {
        match self {
            Self::Sqlx(row) => with_driver!(row, DriverRow(row) => row.try_get_unchecked(column).ok()),
            #[cfg(feature = "sea-orm")]
            Self::SeaOrm(_) => None,
        }
    }
}

macro_rules! column_readers {
    ($($name:ident: $value:ty),+) => {
        impl SqlRow {
            $(pub(crate) fn $name(&self, column: &str) -> Result<$value, DatabaseError> {
                match self {
                    Self::Sqlx(row) => Ok(with_driver!(row, DriverRow(row) => row.try_get(column))?),
                    #[cfg(feature = "sea-orm")]
                    Self::SeaOrm(row) => Ok(row.try_get_by(column)?),
                }
            })+
        }
    };
}
column_readers!(bytes: Vec<u8>, optional_bytes: Option<Vec<u8>>, number: i64, optional_number: Option<i64>, text: String);
