//! Begins the user's transactions. A connection is kept for the next transaction, and transactions queue where a database
//! allows one writer.

use std::{
    fmt,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::sleep,
};

use super::{
    Database, DatabaseError, Dialect, DurabilityEnforcement, ReplicationBarrier, ReplicationMonitor, SdkWrite,
    SqlCommitError, SqlTransactionPurpose, write_rows,
};
use crate::clock::timeout;
use crate::failpoints::{is_armed, reach};

/// A connection that was used within this time needs no ping.
const MAX_IDLE_TIME: Duration = Duration::from_secs(1);
/// The connections for the user's transactions. Cheap to clone.
pub(crate) struct TransactionPool<D: Database>(Arc<TransactionPoolState<D>>);

struct TransactionPoolState<D: Database> {
    database: D,
    dialect: &'static Dialect,
    /// How a transaction on a kept connection makes sure that its commit is durable.
    durability: DurabilityEnforcement,
    replication: ReplicationMonitor<D>,
    idle_connections: Mutex<IdleConnections<D::Idle>>,
    /// One permit for each connection of the pool. A transaction with a permit finds a connection without waiting.
    connection_permits: Option<(Arc<Semaphore>, Duration)>,
    /// One permit for the one writer. Waiting here is a queue, waiting for SQLite's lock would be polling.
    writer_permits: Option<Arc<Semaphore>>,
}

/// Connections between two transactions, the last one used at the end.
struct IdleConnections<I> {
    idle: Vec<(I, Instant)>,
    /// A task is running that gives unused connections back to the pool.
    is_sweeping: bool,
}

impl<D: Database> TransactionPool<D> {
    pub(crate) async fn new(database: D) -> Result<Self, DatabaseError> {
        let dialect = database.dialect()?;
        let durability = durability_mode(&database, dialect).await?;
        let writer_permits = dialect.one_writer.then(|| Arc::new(Semaphore::new(1)));
        let idle_connections = Mutex::new(IdleConnections { idle: Vec::new(), is_sweeping: false });
        let connection_permits =
            database.connection_limit().map(|(count, wait_timeout)| (Arc::new(Semaphore::new(count)), wait_timeout));
        let replication = ReplicationMonitor::new(&database);
        Ok(Self(Arc::new(TransactionPoolState {
            database,
            dialect,
            durability,
            replication,
            idle_connections,
            connection_permits,
            writer_permits,
        })))
    }

    pub(crate) fn database(&self) -> &D {
        &self.0.database
    }

    pub(crate) fn replication(&self) -> &ReplicationMonitor<D> {
        &self.0.replication
    }

    /// Begins a transaction, and does what comes first in it. Rejects it while a synchronous standby is away, because its
    /// commit would block a connection until the standby returns.
    pub(crate) async fn begin(&self, first: &[SdkWrite<'_>]) -> Result<UserTransaction<D>, SqlCommitError> {
        self.0.replication.require_available().await.map_err(SqlCommitError::Rejected)?;
        let writer_permit = match &self.0.writer_permits {
            Some(writer_permits) => acquire_writer_permit(writer_permits, D::WRITER_TIMEOUT).await,
            None => None,
        };
        let connection_permit = match &self.0.connection_permits {
            Some((connection_permits, wait_timeout)) => Some(
                acquire_connection_permit(connection_permits, *wait_timeout).await.map_err(SqlCommitError::Rejected)?,
            ),
            None => None,
        };
        let (mut tx, durability) = self.begin_tx(first).await?;
        let replication = self.0.replication.start_check(&mut tx).await.map_err(SqlCommitError::Rejected)?;
        let transaction_pool = self.clone();
        Ok(UserTransaction { tx, connection_permit, writer_permit, durability, replication, transaction_pool })
    }

    async fn begin_tx(&self, first: &[SdkWrite<'_>]) -> Result<(D::Tx, DurabilityEnforcement), SqlCommitError> {
        let dialect = self.0.dialect;
        let idle_connections = self.0.idle_connections.lock().take();
        if let Some(idle) = idle_connections.filter(|_| !is_armed("txn-begun")) {
            let statements = (dialect.sql_writer)(self.0.durability).statements(first);
            let begun = D::begin_with_sql(idle, &statements).await;
            match begun.map_err(|error| SqlCommitError::classify(dialect, error)) {
                // The kept connection broke before the transaction began. Try the next one.
                Err(SqlCommitError::Unknown(error)) if error.is_connection_error(dialect) => {}
                begun => return Ok((begun?, self.0.durability)),
            }
        }
        let mut tx = self.0.database.begin().await.map_err(SqlCommitError::Rejected)?;
        reach("txn-begun");
        if !first.is_empty() {
            write_rows::<D>(&mut tx, first).await?;
        }
        Ok((tx, DurabilityEnforcement::Check))
    }

    fn put_idle(&self, idle: D::Idle) {
        let mut idle_connections = self.0.idle_connections.lock();
        idle_connections.idle.push((idle, Instant::now()));
        if !std::mem::replace(&mut idle_connections.is_sweeping, true) {
            tokio::spawn(mq_process::essential("the idle connection task", sweep(Arc::downgrade(&self.0))));
        }
    }
}

/// Finds out, in a session with the user's settings, how commits become durable.
async fn durability_mode<D: Database>(database: &D, dialect: &Dialect) -> Result<DurabilityEnforcement, DatabaseError> {
    let Some(setting) = &dialect.setting else { return Ok(DurabilityEnforcement::Check) };
    let mut tx = database.begin_as(SqlTransactionPurpose::Read).await?;
    let which = D::row::<1>(&mut tx, setting.which, &[]).await?.and_then(|[which]| which).unwrap_or_default();
    D::rollback(tx).await?;
    Ok(DurabilityEnforcement::Set(setting.sets[usize::from(which == 1)]))
}

async fn acquire_connection_permit(
    connection_permits: &Arc<Semaphore>,
    wait_timeout: Duration,
) -> Result<OwnedSemaphorePermit, DatabaseError> {
    let waited = timeout(wait_timeout, connection_permits.clone().acquire_owned()).await;
    waited.ok().and_then(Result::ok).ok_or(DatabaseError::Sqlx(sqlx::Error::PoolTimedOut))
}

/// Waits for the writer's permit. `None`: `wait_timeout` is over.
async fn acquire_writer_permit(
    writer_permits: &Arc<Semaphore>,
    wait_timeout: Duration,
) -> Option<OwnedSemaphorePermit> {
    match writer_permits.clone().try_acquire_owned() {
        Ok(writer_permit) => Some(writer_permit),
        Err(_) => timeout(wait_timeout, writer_permits.clone().acquire_owned()).await.ok()?.ok(),
    }
}

impl<I> IdleConnections<I> {
    fn take(&mut self) -> Option<I> {
        self.idle.pop().filter(|(_, used)| used.elapsed() < MAX_IDLE_TIME).map(|(idle, _)| idle)
    }
}

/// Gives connections back to the pool that nobody has used for a while, until none is left.
async fn sweep<D: Database>(shared: Weak<TransactionPoolState<D>>) {
    loop {
        sleep(MAX_IDLE_TIME).await;
        let Some(shared) = shared.upgrade() else { return };
        let mut idle_connections = shared.idle_connections.lock();
        let first_recent = idle_connections.idle.partition_point(|(_, used)| used.elapsed() >= MAX_IDLE_TIME);
        let old: Vec<_> = idle_connections.idle.drain(..first_recent).collect();
        idle_connections.is_sweeping = !idle_connections.idle.is_empty();
        let continues = idle_connections.is_sweeping;
        drop(idle_connections);
        drop(old);
        if !continues {
            return;
        }
    }
}

/// An open transaction. Dropped, it is rolled back.
pub(crate) struct UserTransaction<D: Database> {
    // The order of the fields matters: the next transaction gets the permits after this one is rolled back.
    pub(crate) tx: D::Tx,
    connection_permit: Option<OwnedSemaphorePermit>,
    writer_permit: Option<OwnedSemaphorePermit>,
    durability: DurabilityEnforcement,
    replication: ReplicationBarrier<D>,
    /// Takes the connection after the commit.
    transaction_pool: TransactionPool<D>,
}

impl<D: Database> UserTransaction<D> {
    /// Returns the statements for [`UserTransaction::commit`] that write these rows.
    pub(crate) fn statements(&self, writes: &[SdkWrite<'_>]) -> Vec<String> {
        (D::dialect_of(&self.tx).sql_writer)(self.durability).statements(writes)
    }

    /// Runs the statements `last` and commits.
    pub(crate) async fn commit(self, last: &[String]) -> Result<(), SqlCommitError> {
        let Self { tx, connection_permit, writer_permit, replication, transaction_pool, .. } = self;
        if let Some(idle) = D::commit_and_keep(tx, last).await? {
            transaction_pool.put_idle(idle);
        }
        drop((connection_permit, writer_permit));
        replication.confirm_commit(Ok(())).await
    }

    pub(crate) async fn rollback(self) -> Result<(), DatabaseError> {
        D::rollback(self.tx).await
    }

    /// Rolls back, and waits until the synchronous standbys have the rows that the transaction has read.
    pub(crate) async fn rollback_and_confirm(self) -> Result<(), DatabaseError> {
        D::rollback(self.tx).await?;
        drop((self.connection_permit, self.writer_permit));
        self.replication.confirm().await
    }
}

impl<D: Database> Clone for TransactionPool<D> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<D: Database> fmt::Debug for TransactionPool<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TransactionPool")
            .field("has_one_writer", &self.0.writer_permits.is_some())
            .finish_non_exhaustive()
    }
}
