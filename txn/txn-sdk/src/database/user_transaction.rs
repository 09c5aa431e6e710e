//! Begins and commits the user's transactions. They queue where a database allows one writer.

use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;

use super::{
    DatabaseError, Engine, SdkPool, SqlCommitError, SqlOutput, SqlTransaction, SqlTransactionPurpose,
    lease::run_all,
    query::StatementBatching,
    replication::{ReplicationBarrier, ServerSample, select_primary},
};
use crate::clock::timeout;
use crate::failpoints::{during, is_armed, reach};

/// After this time in the queue of SQLite's writers, a transaction goes to the database anyway. So one that is begun inside
/// another one gets the database's error, and does not hang.
const WRITER_TIMEOUT: Duration = Duration::from_secs(5);
/// Larger statements get a round trip each. MySQL limits a request, and one outbox row may take half of its default.
const MAX_SCRIPT_BYTES: usize = 1024 * 1024;

/// An open transaction. Dropped, it is rolled back.
pub(crate) struct UserTransaction {
    pub(crate) tx: SqlTransaction,
    pub(crate) pool: SdkPool,
    /// The server that the connection probably leads to. The commit verifies that.
    expected_server: ServerSample,
}

impl UserTransaction {
    /// Begins a transaction, and runs the statements `first`. Rejects it while a synchronous standby is away, because its
    /// commit would block a connection until the standby returns.
    pub(crate) async fn begin(pool: &SdkPool, first: &[String]) -> Result<Self, SqlCommitError> {
        Self::begin_holding(pool, first, Vec::new()).await
    }

    pub(crate) async fn begin_for_handler(pool: &SdkPool) -> Result<Self, DatabaseError> {
        let permit = pool.endpoint.handler_permits.clone().acquire_owned().await;
        Ok(Box::pin(Self::begin_holding(pool, &[], Vec::from_iter(permit))).await?)
    }

    async fn begin_holding(
        pool: &SdkPool,
        first: &[String],
        mut permits: Vec<OwnedSemaphorePermit>,
    ) -> Result<Self, SqlCommitError> {
        pool.require_standby().await.map_err(SqlCommitError::Rejected)?;
        permits.extend(writer_permit(pool).await);
        let mut tx = begin_and_run(pool, first, permits).await.map_err(SqlCommitError::classify)?;
        let expected_server = pool.recent_server(&mut tx).await.map_err(SqlCommitError::Rejected)?;
        Ok(Self { tx, pool: pool.clone(), expected_server })
    }

    /// Runs the statements `last` and commits, if the transaction is still the one that was begun. It reaches
    /// `crash_point` while COMMIT is on its way.
    pub(crate) async fn commit(mut self, last: &[String], crash_point: &'static str) -> Result<(), SqlCommitError> {
        let barrier = match Box::pin(self.prepare_commit(last)).await {
            Ok(barrier) => barrier,
            Err(error) => {
                let _ = self.tx.rollback().await;
                return Err(error);
            }
        };
        barrier.confirm_commit(during(crash_point, self.tx.commit()).await).await
    }

    async fn prepare_commit(&mut self, last: &[String]) -> Result<ReplicationBarrier, SqlCommitError> {
        let primary = self.verify_and_run(last).await?;
        self.pool
            .barrier_for(&mut self.tx, primary, Some(&self.expected_server))
            .await
            .map_err(SqlCommitError::Rejected)
    }

    /// Verifies the guard, runs the statements `last`, and returns the output of [`select_primary`].
    async fn verify_and_run(&mut self, last: &[String]) -> Result<SqlOutput, SqlCommitError> {
        let engine = self.pool.engine();
        let guard = [engine.verify_guard().to_owned()];
        let select_primary = [select_primary(engine)];
        // Until the guard has responded, a lost connection proves no rollback. The user's own COMMIT or DDL may have committed.
        let is_small = last.iter().map(String::len).sum::<usize>() <= MAX_SCRIPT_BYTES;
        if is_small && self.pool.batching() == StatementBatching::OneScript {
            let statements = [&guard, last, &select_primary].concat();
            return run_all(&mut *self.tx, &statements).await.map_err(SqlCommitError::classify);
        }
        let mut output = run_all(&mut *self.tx, &guard).await.map_err(SqlCommitError::classify)?;
        for statement in last.iter().chain(&select_primary) {
            let result = run_all(&mut *self.tx, std::slice::from_ref(statement)).await;
            output = result.map_err(|error| match SqlCommitError::classify(error) {
                SqlCommitError::Unknown(error) => SqlCommitError::Rejected(error),
                error => error,
            })?;
        }
        Ok(output)
    }

    pub(crate) async fn rollback(self) -> Result<(), DatabaseError> {
        self.tx.rollback().await
    }

    /// Rolls back, and waits until no crash or failover can lose the rows that the transaction has read.
    pub(crate) async fn rollback_and_confirm(mut self) -> Result<(), DatabaseError> {
        self.pool.barrier(&mut self.tx).await?.confirm_reads(self.tx).await
    }
}

async fn begin_and_run(
    pool: &SdkPool,
    first: &[String],
    permits: Vec<OwnedSemaphorePermit>,
) -> Result<SqlTransaction, DatabaseError> {
    if pool.batching() == StatementBatching::OneScript && !pool.adapter.is_simulated() && !is_armed("txn-begun") {
        return pool.begin_with(SqlTransactionPurpose::User, first, permits).await;
    }
    let mut tx = pool.begin_with(SqlTransactionPurpose::User, &[], permits).await?;
    reach("txn-begun");
    if !first.is_empty() {
        run_all(&mut *tx, first).await?;
    }
    Ok(tx)
}

pub(super) async fn writer_permit(pool: &SdkPool) -> Option<OwnedSemaphorePermit> {
    // In a simulation, the permit's holder makes no progress while another task runs.
    if pool.engine() != Engine::Sqlite || pool.adapter.is_simulated() {
        return None;
    }
    timeout(WRITER_TIMEOUT, pool.endpoint.writer_permit.clone().acquire_owned()).await.ok()?.ok()
}
