//! Decides when a row or a successful COMMIT proves a commit.
//!
//! **It does if the connection that showed it leads to a primary, and that same server then has it on disk and on its
//! synchronous standbys.** Verdicts, checkbacks, the inbox, the relay, `compare` and `explain` all wait for a
//! [`ReplicationBarrier`], which applies this rule. The two tools may not write, so they leave out MySQL's wait for the disk.
//!
//! Nothing less is enough. PostgreSQL reports success when the wait for the standby is cancelled, and MySQL and MariaDB stop
//! waiting after a timeout. A demoted primary shows the commits that were still waiting, and no longer names a standby. During a
//! failover, two connections to one address may lead to different servers.
//!
//! The barrier reads the server's replication status instead of waiting in a commit of its own. So it holds no connection
//! while a standby is away, and there is no wait that could be cancelled. It uses a reserved connection only while
//! it knows of a standby, so a database without standbys depends on no further connection.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{
    DatabaseError, Engine, OpenTransaction, Query, SdkPool, SqlCommitError, SqlTransaction, SqlTransactionPurpose,
    Statement, durability_error,
};

/// How long a server's status is reused. Each transaction reads the role and the name of its own server, so this only limits
/// how late a changed setting is noticed.
const MAX_STATUS_AGE: Duration = Duration::from_secs(1);
/// How long a connected standby may take to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the connections are replaced while the standby is away. It may have been promoted, and have the address now.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(5);
/// The shortest and the longest interval between two queries while a standby catches up. The interval doubles each time.
const POLL_INTERVALS: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(200));

/// Identifies a primary with synchronous standbys. Positions in its log are comparable only within an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PrimaryEpoch(i64);

/// The status of a primary that is configured to wait for standbys.
#[derive(Clone, Copy, Debug)]
struct StandbyStatus {
    epoch: PrimaryEpoch,
    /// The position in the log up to which the primary has committed.
    written: i64,
    /// The position that as many standbys have as a commit waits for. `None`: too few of them are connected.
    replicated: Option<i64>,
}

/// The result of one query. `Ok(None)`: the database has no synchronous standby.
type StandbyQueryResult = Result<Option<StandbyStatus>, Arc<DatabaseError>>;

/// A server that was recently found to be a primary.
#[derive(Clone)]
pub(super) struct ServerSample {
    at: Instant,
    name: String,
    /// `None`: it has no synchronous standby.
    epoch: Option<PrimaryEpoch>,
}

/// What is known about the servers behind one pool.
#[derive(Default)]
pub(super) struct ReplicationState {
    /// The newest is at the end.
    servers: Mutex<Vec<ServerSample>>,
    /// The last status, and when its query began.
    latest: Mutex<Option<(Instant, StandbyQueryResult)>>,
    /// Held during a query. It is separate from `latest`, so that a transaction with a recent status waits for no query.
    query_lock: tokio::sync::Mutex<()>,
}

impl ReplicationState {
    fn latest(&self) -> Option<(Instant, StandbyQueryResult)> {
        self.latest.lock().clone()
    }

    pub(super) fn newest_server(&self) -> Option<ServerSample> {
        self.servers.lock().last().cloned()
    }

    fn find_recent(&self, is_wanted: impl Fn(&ServerSample) -> bool) -> Option<ServerSample> {
        let mut servers = self.servers.lock();
        servers.retain(|server| server.at.elapsed() < MAX_STATUS_AGE);
        servers.iter().rfind(|server| is_wanted(server)).cloned()
    }
}

/// Confirms that no failover can lose what one transaction wrote or read. It remembers the epoch of that transaction's
/// server, because a promoted standby at the same address must not confirm what its old primary showed.
#[must_use]
pub(crate) struct ReplicationBarrier(Option<(SdkPool, PrimaryEpoch)>);

impl SdkPool {
    /// Fails with [`DatabaseError::StandbyUnavailable`] while a commit would wait for a known standby that is not connected.
    /// Call it before taking a connection. It sends no query unless a standby is known.
    pub(crate) async fn require_standby(&self) -> Result<(), DatabaseError> {
        match self.endpoint.replication.latest() {
            None | Some((_, Ok(None))) => Ok(()),
            Some((at, Ok(Some(status)))) if status.replicated.is_some() && at.elapsed() < MAX_STATUS_AGE => Ok(()),
            Some(_) => epoch_if_available(self.status_after(Instant::now()).await?).map(drop),
        }
    }

    /// Returns the barrier for `tx`. Fails with [`DatabaseError::ReadOnly`] if its server is no primary, and with
    /// [`DatabaseError::StandbyUnavailable`] while a commit would wait for a standby that is not connected.
    pub(crate) async fn barrier(&self, tx: &mut SqlTransaction) -> Result<ReplicationBarrier, DatabaseError> {
        let name = require_primary(&mut **tx).await?;
        self.barrier_on(tx, name).await
    }

    /// Works like [`Self::barrier`], for a transaction whose markers have returned the name of its primary.
    pub(crate) async fn barrier_on(
        &self,
        tx: &mut SqlTransaction,
        name: String,
    ) -> Result<ReplicationBarrier, DatabaseError> {
        self.barrier_for(tx, name, None).await
    }

    /// Works like [`Self::barrier`], but relies on no earlier status.
    pub(crate) async fn fresh_barrier(&self, tx: &mut SqlTransaction) -> Result<ReplicationBarrier, DatabaseError> {
        let epoch = self.read_epoch(&mut **tx).await?;
        Ok(ReplicationBarrier(epoch.map(|epoch| (self.clone(), epoch))))
    }

    /// Works like [`Self::barrier`], for a transaction that has read the name of its primary.
    pub(super) async fn barrier_for(
        &self,
        tx: &mut SqlTransaction,
        name: String,
        expected: Option<&ServerSample>,
    ) -> Result<ReplicationBarrier, DatabaseError> {
        let epoch = match expected {
            Some(server) if server.name == name => server.epoch,
            _ => self.sample(&mut **tx, name).await?.epoch,
        };
        Ok(ReplicationBarrier(epoch.map(|epoch| (self.clone(), epoch))))
    }

    /// Takes a sample on this connection, unless there is a recent one of any server.
    pub(super) async fn refresh_sample(&self, tx: &mut dyn OpenTransaction) -> Result<(), DatabaseError> {
        if self.endpoint.replication.find_recent(|_| true).is_none() {
            let name = require_primary(tx).await?;
            self.sample(tx, name).await?;
        }
        Ok(())
    }

    async fn sample(&self, tx: &mut dyn OpenTransaction, name: String) -> Result<ServerSample, DatabaseError> {
        if let Some(server) = self.endpoint.replication.find_recent(|server| server.name == name) {
            return Ok(server);
        }
        let server = ServerSample { at: Instant::now(), name, epoch: self.read_epoch(tx).await? };
        self.endpoint.replication.servers.lock().push(server.clone());
        Ok(server)
    }

    async fn read_epoch(&self, tx: &mut dyn OpenTransaction) -> Result<Option<PrimaryEpoch>, DatabaseError> {
        let at = Instant::now();
        let status = read_status(tx).await?;
        *self.endpoint.replication.latest.lock() = Some((at, Ok(status)));
        epoch_if_available(status)
    }

    /// Returns the result of a query that began after `time`. All callers that wait for one query share the next one.
    async fn status_after(&self, time: Instant) -> Result<Option<StandbyStatus>, DatabaseError> {
        let state = &self.endpoint.replication;
        let _querying = state.query_lock.lock().await;
        let (at, sample) = match state.latest().filter(|(at, _)| *at > time) {
            Some(shared) => shared,
            None => {
                let at = Instant::now();
                (at, Box::pin(self.query_status()).await.map_err(Arc::new))
            }
        };
        *state.latest.lock() = Some((at, sample.clone()));
        sample.map_err(DatabaseError::ReplicationStatus)
    }

    async fn query_status(&self) -> Result<Option<StandbyStatus>, DatabaseError> {
        // The relay may wait for this result, too.
        let mut tx = self.with_high_priority().begin(SqlTransactionPurpose::Read).await?;
        let status = read_status(&mut *tx).await?;
        tx.commit().await?;
        Ok(status)
    }
}

fn epoch_if_available(status: Option<StandbyStatus>) -> Result<Option<PrimaryEpoch>, DatabaseError> {
    match status {
        Some(StandbyStatus { replicated: None, .. }) => Err(DatabaseError::StandbyUnavailable),
        status => Ok(status.map(|status| status.epoch)),
    }
}

/// Returns a name that tells the server from the others, or [`DatabaseError::ReadOnly`] unless it is a primary. It is much
/// cheaper than the status.
pub(crate) async fn require_primary(tx: &mut dyn OpenTransaction) -> Result<String, DatabaseError> {
    if tx.engine() == Engine::Sqlite {
        return Ok(String::new());
    }
    let primary = Query::new(Statement::SelectPrimary).run(tx).await?.rows.pop();
    primary.ok_or_else(|| tx.session().discard_as_read_only())?.text("server")
}

async fn read_status(tx: &mut dyn OpenTransaction) -> Result<Option<StandbyStatus>, DatabaseError> {
    let Some(row) = Query::new(Statement::Status).run(tx).await?.rows.pop() else { return Ok(None) };
    let session = tx.session();
    if row.number("is_primary")? != 1 {
        return Err(session.discard_as_read_only());
    }
    let replicated = row.optional_number("replicated")?;
    let connected_for = session.endpoint.discarded_at.lock().elapsed();
    if replicated.is_none() && connected_for > RECONNECT_INTERVAL {
        session.discard_connections(&DatabaseError::StandbyUnavailable);
    }
    Ok(Some(StandbyStatus { epoch: PrimaryEpoch(row.number("epoch")?), written: row.number("written")?, replicated }))
}

/// MySQL shows a commit before it is on disk. Once `tx` has committed this write, all commits that were visible before are on disk.
///
/// It inserts and deletes a row with a random key, because updates of one row would abort each other on two primaries. The
/// key has only 16 bits, which limits the deleted rows that a long snapshot keeps in the table.
pub(crate) async fn write_barrier(tx: &mut SqlTransaction) -> Result<(), DatabaseError> {
    if tx.engine() != Engine::MySql {
        return Ok(());
    }
    let [high, low, ..] = uuid::Uuid::new_v4().into_bytes();
    let key = 2 + i64::from(u16::from_be_bytes([high, low]));
    if Query::new(Statement::InsertBarrierRow).bind("key", key).run(tx).await?.rows_affected == 0 {
        require_primary(&mut **tx).await?;
        return Err(durability_error(tx).await);
    }
    Query::new(Statement::DeleteBarrierRow).bind("key", key).run(tx).await.map(drop)
}

impl ReplicationBarrier {
    /// Waits until the standbys have everything that the primary has committed by now.
    pub(crate) async fn confirm(self) -> Result<(), DatabaseError> {
        let Some((pool, epoch)) = self.0 else { return Ok(()) };
        let started = Instant::now();
        let mut since = started;
        let mut interval = POLL_INTERVALS.0;
        let mut target = None;
        loop {
            let status = pool.status_after(since).await?.filter(|status| status.epoch == epoch);
            let Some(StandbyStatus { written, replicated: Some(replicated), .. }) = status else {
                return Err(DatabaseError::StandbyUnavailable);
            };
            if replicated >= *target.get_or_insert(written) {
                return Ok(());
            }
            if started.elapsed() > CATCH_UP_TIMEOUT {
                return Err(DatabaseError::StandbyUnavailable);
            }
            since = Instant::now();
            sleep(interval).await;
            interval = (interval * 2).min(POLL_INTERVALS.1);
        }
    }

    /// Rolls `tx` back, and waits until the rows that it has read are on disk and on the standbys.
    pub(crate) async fn confirm_reads(self, mut tx: SqlTransaction) -> Result<(), DatabaseError> {
        if tx.engine() == Engine::MySql {
            // The write must reach the server that showed the rows, so it keeps the connection. It needs a new
            // transaction, because strict snapshot isolation rejects writes to rows that changed after the snapshot.
            Query::new(Statement::Restart).run(&mut tx).await?;
            write_barrier(&mut tx).await?;
            tx.commit().await?;
        } else {
            tx.rollback().await?;
        }
        self.confirm().await
    }

    /// Takes the result of a COMMIT. A commit that the standbys do not confirm is in doubt, because a failover may lose it.
    pub(crate) async fn confirm_commit(self, commit: Result<(), SqlCommitError>) -> Result<(), SqlCommitError> {
        commit?;
        self.confirm().await.map_err(SqlCommitError::Unknown)
    }
}
