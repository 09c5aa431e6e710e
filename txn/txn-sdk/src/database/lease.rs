//! A transaction on a connection of a sqlx pool. The connection may be kept for the next transaction, because each way
//! through the pool costs two pings and a task.
//!
//! The SDK sends COMMIT together with other statements in one message, without the driver's own commit. So the driver still
//! counts the transaction as open and would begin the next one as a savepoint. Therefore the SDK also begins the next
//! transaction on that connection itself, and corrects the driver's count before the connection goes back to the pool.

use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use sqlx::{Connection, Pool, pool::PoolConnection};
use sqlx_core::{sql_str::SqlSafeStr, transaction::TransactionManager};
use tokio::runtime::Handle;

use super::join_statements;

/// How long a connection may stay out of its pool. The pool checks lifetimes and runs the user's hooks.
const MAX_LEASE_DURATION: Duration = Duration::from_secs(10);

/// What the SDK needs from each driver, and sqlx's traits do not offer for all of them.
pub trait SqlxDriver: sqlx::Database {
    /// Runs statements without values, in one message. Returns how many ran, because a driver may mistake the end of a
    /// connection for the end of the results.
    fn run_sql<'c>(connection: &'c mut Self::Connection, sql: String) -> BoxFuture<'c, Result<usize, sqlx::Error>>;
}

/// Dropped within a transaction, it is rolled back.
pub struct ConnectionLease<DB: SqlxDriver> {
    /// `None` while the lease is being dropped.
    connection: Option<PoolConnection<DB>>,
    in_transaction: bool,
    since: Instant,
}

impl<DB: SqlxDriver> ConnectionLease<DB> {
    pub(super) async fn begin(pool: &Pool<DB>, begin: &'static str) -> Result<Self, sqlx::Error> {
        let lease = Self { connection: Some(acquire(pool).await?), in_transaction: false, since: Instant::now() };
        lease.start(begin).await
    }

    async fn start(mut self, begin: &'static str) -> Result<Self, sqlx::Error> {
        // Set this before the begin, because a begin that is dropped half-way may have happened.
        self.in_transaction = true;
        DB::TransactionManager::begin(self.connection(), Some(begin.into_sql_str())).await?;
        Ok(self)
    }

    /// Begins on a connection that [`ConnectionLease::commit_with_sql`] has left. The driver counts a transaction there
    /// already.
    pub(super) async fn begin_with_sql(mut self, begin: &'static str, first: &[String]) -> Result<Self, sqlx::Error> {
        self.in_transaction = true;
        self.run_sql(join_statements(begin, first)).await?;
        Ok(self)
    }

    pub(super) fn connection_ref(&self) -> &DB::Connection {
        self.connection.as_ref().expect("it is there until the drop")
    }

    pub(super) fn connection(&mut self) -> &mut DB::Connection {
        self.connection.as_mut().expect("it is there until the drop")
    }

    pub(super) async fn run_sql(&mut self, sql: String) -> Result<(), sqlx::Error> {
        DB::run_sql(self.connection(), sql).await.map(drop)
    }

    pub(super) async fn commit(mut self) -> Result<(), sqlx::Error> {
        if self.depth() != 1 {
            return Err(sqlx::Error::Protocol("a nested transaction was left open".into()));
        }
        DB::TransactionManager::commit(self.connection()).await?;
        self.in_transaction = false;
        Ok(())
    }

    /// Runs the statement `first`, the statements `last` and COMMIT in one message. The connection may be used for another
    /// transaction.
    pub(super) async fn commit_with_sql(mut self, first: &'static str, last: &[String]) -> Result<Self, sqlx::Error> {
        let done = DB::run_sql(self.connection(), join_statements(first, last) + "; COMMIT").await?;
        let sent = last.len() + 2;
        if done != sent {
            return Err(sqlx::Error::Protocol(format!("the database completed {done} of {sent} statements")));
        }
        self.in_transaction = false;
        Ok(self)
    }

    pub(super) fn is_reusable(&self) -> bool {
        self.since.elapsed() < MAX_LEASE_DURATION
    }

    /// Rolls back. If a nested transaction is open, the driver would roll back only that one, so the connection is closed
    /// instead.
    pub(super) async fn rollback(mut self) -> Result<(), sqlx::Error> {
        if self.depth() == 1 {
            DB::TransactionManager::rollback(self.connection()).await?;
            self.in_transaction = false;
            return Ok(());
        }
        match self.connection.take() {
            Some(connection) => connection.detach().close_hard().await,
            None => Ok(()),
        }
    }

    fn depth(&self) -> usize {
        self.connection.as_deref().map_or(0, DB::TransactionManager::get_transaction_depth)
    }
}

impl<DB: SqlxDriver> Drop for ConnectionLease<DB> {
    fn drop(&mut self) {
        let depth = self.depth();
        if self.in_transaction && depth == 1 {
            DB::TransactionManager::start_rollback(self.connection());
        }
        let Some(connection) = self.connection.take() else { return };
        match Handle::try_current() {
            // The transaction was dropped while it began, or while a nested one was open. The driver's rollback would not
            // end it.
            Ok(_) if self.in_transaction && depth != 1 => drop(connection.detach()),
            Ok(runtime) if !self.in_transaction && depth > 0 => drop(runtime.spawn(release(connection))),
            Ok(_) => {}
            // Without a runtime the connection cannot go back to its pool, so it is closed.
            Err(_) => drop(connection.detach()),
        }
    }
}

/// Returns a connection that is in no transaction.
pub(super) async fn acquire<DB: SqlxDriver>(pool: &Pool<DB>) -> Result<PoolConnection<DB>, sqlx::Error> {
    loop {
        let connection = pool.acquire().await?;
        if DB::TransactionManager::get_transaction_depth(&connection) == 0 {
            return Ok(connection);
        }
        // A commit or rollback failed on this connection. The driver would begin a savepoint in the old transaction,
        // and might report a commit that never reached the disk.
        drop(connection.detach());
    }
}

/// Lets the driver end the transaction that it counts as open. It is empty.
async fn release<DB: SqlxDriver>(mut connection: PoolConnection<DB>) {
    let ended = async {
        DB::run_sql(&mut connection, "BEGIN".to_owned()).await?;
        DB::TransactionManager::rollback(&mut connection).await
    };
    if ended.await.is_err() {
        drop(connection.detach());
    }
}
