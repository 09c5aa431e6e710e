//! The databases that the SDK works with: sqlx pools and `sea_orm::DatabaseConnection`, on SQLite, MySQL or MariaDB, and
//! PostgreSQL. Begins and ends transactions, and runs statements. The queries of the SDK's tables are in `tables`.

mod driver;
mod endpoint;
mod engine;
mod error;
mod guard;
mod isolation;
#[cfg(feature = "postgres")]
mod pooler;
mod query;
mod replication;
mod sdk_pool;
#[cfg(feature = "sea-orm")]
mod sea_orm;
mod setup;
mod statement_file;
mod statements;
mod user_transaction;

#[cfg(not(any(feature = "sqlite", feature = "mysql", feature = "postgres")))]
compile_error!("txn-sdk needs a database: turn on one of its features `sqlite`, `mysql` and `postgres`");

use std::any::Any;

use futures_util::{TryFutureExt, future::BoxFuture};

pub(crate) use self::driver::{DriverPool, SqlRow};
pub(crate) use self::endpoint::{ConnectionLimit, Session};
pub(crate) use self::engine::Engine;
pub use self::error::DatabaseError;
pub(crate) use self::error::{SqlCommitError, SqlErrorCode};
pub(crate) use self::guard::ConnectionGuard;
pub use self::isolation::IsolationLevel;
pub(crate) use self::query::{Query, SqlExecutor, SqlOutput};
pub(crate) use self::replication::{require_primary, write_barrier};
pub(crate) use self::sdk_pool::{SdkPool, SqlTransactionPurpose, WRITE_SERVER_TIMEOUT};
#[cfg(feature = "sea-orm")]
pub use self::sea_orm::SeaOrmTransaction;
pub(crate) use self::setup::{durability_error, require_durable};
pub(crate) use self::statements::Statement;
pub(crate) use self::user_transaction::{CallerTransaction, UserTransaction};

/// A database for the SDK's marker and inbox rows: `sqlx::{SqlitePool, MySqlPool, PgPool}`, or
/// `sea_orm::DatabaseConnection` on any of the three. Each needs the crate's feature of that name.
///
/// The trait is sealed, because a marker can be trusted only if locks, isolation, durability and the reuse of connections
/// follow certain rules.
///
/// Transactions and handlers take their connections from this pool. Beside it the SDK opens at most four, which all producers
/// and consumers of the pool share. They have the pool's options and its `after_connect`, but no other hook.
///
/// Each statement of the SDK has a timeout: 10 s for BEGIN and ROLLBACK, 30 s for COMMIT, and about a minute for one that
/// may wait for your locks. After it, the SDK closes that connection and your pool's idle ones, so that new ones reach
/// the right server. It does the same when the server becomes read-only. Your own statements have no timeout, and
/// neither has the ping with which sqlx takes a connection back.
///
/// Any isolation level works. On PostgreSQL above READ COMMITTED, repeat a transaction that fails with SQLSTATE 40001.
/// MySQL's default `caching_sha2_password` needs TLS, a Unix socket, or sqlx's feature `mysql-rsa`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a database that txn-sdk can tie messages to",
    label = "neither a pool of sqlx 0.9 nor a connection of sea-orm 2, or its feature of txn-sdk is off",
    note = "what fits: `SqlitePool`, `MySqlPool` and `PgPool` of sqlx 0.9 with the features `sqlite`, `mysql` and `postgres` of \
            txn-sdk; `DatabaseConnection` of sea-orm 2 with its feature `sea-orm`",
    note = "`cargo tree -i sqlx` shows which versions of sqlx this build has: a pool of another one is another type"
)]
pub trait Database: DatabaseAdapter + Clone {
    /// What a [`Transaction`](crate::Transaction) dereferences to: `SqliteConnection`, `MySqlConnection` or `PgConnection`
    /// (sqlx), or `SeaOrmTransaction` (sea-orm).
    type Connection: Send + 'static;
    /// How [`TxnProducer::publish_in`](crate::TxnProducer::publish_in) borrows a transaction of yours: `&mut Self::Connection`
    /// with sqlx, and `&DatabaseTransaction` or `&Self::Connection` with sea-orm.
    type Handle<'t>: SqlExecutor;
}

/// Connects the SDK to a database library. Other crates cannot name this trait, which seals [`Database`].
pub trait DatabaseAdapter: Send + Sync + 'static {
    /// Returns the underlying sqlx pool, or `None` for a sea-orm connection that the SDK does not support.
    fn driver_pool(&self) -> Option<DriverPool>;

    /// Awaits `begin`, and wraps its connection in the library's type.
    fn wrap<'a>(
        &'a self,
        _: SqlTransactionPurpose,
        begin: SqlFuture<'a, ConnectionGuard>,
    ) -> SqlFuture<'a, SqlTransaction> {
        Box::pin(begin.map_ok(|guard| Box::new(guard) as SqlTransaction))
    }

    /// A simulation runs one task at a time.
    fn is_simulated(&self) -> bool {
        false
    }
}

pub(crate) type SqlFuture<'a, T> = BoxFuture<'a, Result<T, DatabaseError>>;
pub(crate) type SqlTransaction = Box<dyn OpenTransaction>;

/// A transaction that the SDK has begun. Dropped, it is rolled back.
pub trait OpenTransaction: SqlExecutor + Sync {
    fn session(&self) -> &Session;
    /// Returns a [`Database::Connection`].
    fn connection(&self) -> &dyn Any;
    fn connection_mut(&mut self) -> &mut dyn Any;
    fn commit(self: Box<Self>) -> BoxFuture<'static, Result<(), SqlCommitError>>;
    fn rollback(self: Box<Self>) -> SqlFuture<'static, ()>;
}

impl dyn OpenTransaction {
    pub(crate) fn downcast<D: Database>(&self) -> &D::Connection {
        self.connection().downcast_ref().expect("the transaction was begun on this database")
    }

    pub(crate) fn downcast_mut<D: Database>(&mut self) -> &mut D::Connection {
        self.connection_mut().downcast_mut().expect("the transaction was begun on this database")
    }
}

#[cfg(feature = "sea-orm")]
pub(crate) mod sealed {
    /// A transaction, and not a pool.
    pub trait Transaction {}
}
