//! The user's transactions: those that the SDK begins and commits, and those that it only borrows.

use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;

use super::{
    DatabaseError, Engine, Query, SdkPool, SqlCommitError, SqlErrorCode, SqlExecutor, SqlFuture, SqlOutput,
    SqlTransaction, SqlTransactionPurpose, Statement, replication::ServerSample, require_primary,
};
use crate::clock::timeout;
use crate::failpoints::{during, reach};

/// After this time in the queue of SQLite's writers, a transaction goes to the database anyway. So one that is begun inside
/// another one gets the database's error, and does not hang.
const WRITER_TIMEOUT: Duration = Duration::from_secs(5);

/// An open transaction. Dropped, it is rolled back.
pub(crate) struct UserTransaction {
    pub(crate) tx: SqlTransaction,
    pub(crate) pool: SdkPool,
    /// The server that the connection probably leads to. The commit verifies that.
    expected_server: Option<ServerSample>,
}

impl UserTransaction {
    /// Begins a transaction. Rejects it while a synchronous standby is away, because its commit would block a connection.
    pub(crate) async fn begin(pool: &SdkPool) -> Result<Self, DatabaseError> {
        Self::begin_holding(pool.clone(), Vec::new()).await
    }

    /// Begins a transaction that the server ends if this client stays silent for `server_timeout`. On PostgreSQL, the insert
    /// of its inbox rows sets that.
    pub(crate) async fn begin_for_handler(pool: &SdkPool, server_timeout: Duration) -> Result<Self, DatabaseError> {
        if pool.endpoint.schema.get().is_none() {
            pool.find_tables(&mut pool.reader()).await?;
        }
        let permit = pool.endpoint.handler_permits.clone().acquire_owned().await;
        let mut pool = pool.clone();
        pool.server_timeout = Some(server_timeout);
        Box::pin(Self::begin_holding(pool, Vec::from_iter(permit))).await
    }

    async fn begin_holding(pool: SdkPool, mut permits: Vec<OwnedSemaphorePermit>) -> Result<Self, DatabaseError> {
        pool.require_standby().await?;
        permits.extend(writer_permit(&pool).await);
        let tx = pool.begin_holding(SqlTransactionPurpose::User, permits).await?;
        reach("txn-begun");
        Ok(Self { tx, expected_server: pool.endpoint.replication.newest_server(), pool })
    }

    /// Fails if the transaction has ended. If it has only failed, as on PostgreSQL, the next statement fails instead.
    pub(crate) async fn release_guard(&mut self) -> Result<(), SqlCommitError> {
        match Query::new(Statement::ReleaseGuard).run(&mut self.tx).await {
            Ok(_) => Ok(()),
            Err(error) if error.is_missing_savepoint() => Err(SqlCommitError::Ended(error)),
            Err(error @ DatabaseError::TransactionEnded) => Err(SqlCommitError::Ended(error)),
            Err(error) => Err(SqlCommitError::Rejected(error)),
        }
    }

    /// Commits a transaction without messages. It reaches `crash_point` while COMMIT is on its way.
    pub(crate) async fn commit(mut self, crash_point: &'static str) -> Result<(), SqlCommitError> {
        let server = match self.release_guard().await {
            Ok(()) => require_primary(&mut *self.tx).await.map_err(SqlCommitError::Rejected),
            Err(error) => Err(error),
        };
        self.commit_on(server, crash_point).await
    }

    /// Commits if the last statement has returned the name of a primary, and rolls back otherwise. The guard must be released.
    pub(crate) async fn commit_on(
        mut self,
        server: Result<String, SqlCommitError>,
        crash_point: &'static str,
    ) -> Result<(), SqlCommitError> {
        let barrier = async {
            let barrier = self.pool.barrier_for(&mut self.tx, server?, self.expected_server.as_ref());
            Box::pin(barrier).await.map_err(SqlCommitError::Rejected)
        };
        match barrier.await {
            Ok(barrier) => barrier.confirm_commit(during(crash_point, self.tx.commit()).await).await,
            Err(error) => {
                let _ = self.tx.rollback().await;
                Err(error)
            }
        }
    }

    pub(crate) async fn rollback(self) -> Result<(), DatabaseError> {
        self.tx.rollback().await
    }

    /// Rolls back, and waits until no crash or failover can lose the rows that the transaction has read.
    pub(crate) async fn rollback_and_confirm(mut self) -> Result<(), DatabaseError> {
        self.pool.barrier(&mut self.tx).await?.confirm_reads(self.tx).await
    }
}

pub(super) async fn writer_permit(pool: &SdkPool) -> Option<OwnedSemaphorePermit> {
    // In a simulation, the permit's holder makes no progress while another task runs.
    if pool.engine() != Engine::Sqlite || pool.adapter.is_simulated() {
        return None;
    }
    timeout(WRITER_TIMEOUT, pool.endpoint.writer_permit.clone().acquire_owned()).await.ok()?.ok()
}

/// A transaction that the caller has begun. Its statements name the tables of `pool`, whatever its session is set to.
pub(crate) struct CallerTransaction<'t> {
    pub(crate) tx: &'t mut dyn SqlExecutor,
    pub(crate) pool: &'t SdkPool,
}

impl CallerTransaction<'_> {
    /// Says whether a statement would belong to a transaction, and not commit by itself.
    pub(crate) async fn is_open(&mut self) -> Result<bool, DatabaseError> {
        if !self.tx.has_begun() {
            return Ok(false);
        }
        let is_sqlite = self.engine() == Engine::Sqlite;
        let Err(error) = Query::new(Statement::ProbeTransaction).run(self).await else { return Ok(!is_sqlite) };
        match error.code() {
            SqlErrorCode::Sqlite(_, message) if message.contains("within a transaction") => Ok(true),
            SqlErrorCode::MySql(1305, _) | SqlErrorCode::Postgres { code: "25P01", .. } => Ok(false),
            _ => Err(error),
        }
    }
}

impl SqlExecutor for CallerTransaction<'_> {
    fn engine(&self) -> Engine {
        self.tx.engine()
    }

    fn run<'r>(&'r mut self, mut query: Query<'r>) -> SqlFuture<'r, SqlOutput> {
        query.schema = self.pool.endpoint.schema.get().cloned();
        self.tx.run(query)
    }

    fn is_borrowed(&self) -> bool {
        true
    }

    fn is_shared(&self) -> bool {
        self.tx.is_shared()
    }
}
