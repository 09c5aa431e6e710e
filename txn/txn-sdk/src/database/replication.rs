//! Confirms that the database's synchronous standbys have a commit, before anybody acts on it. Knows no broker.
//!
//! A successful COMMIT does not prove that, and neither does a visible row. PostgreSQL reports success when the wait for the
//! standby is cancelled, and a restarted primary shows the commits that were still waiting. MySQL and MariaDB stop waiting
//! after a timeout. A failover then loses a commit whose message is published.
//!
//! This module reads the server's replication status instead of waiting in a commit of its own. So it holds no connection
//! while a standby is away, and there is no wait that could be cancelled.
//!
//! The monitor opens connections of its own only while it knows of a standby. Otherwise the status is read on the connection
//! that the caller needs anyway, so a database without standbys depends on no further connection.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{
    Database, DatabaseError, MaintenancePool, SdkPool, SdkPoolSize, SqlCommitError, SqlTransactionPurpose, with_timeout,
};

/// How old the status may be with which a transaction begins.
pub(crate) const MAX_STATUS_AGE: Duration = Duration::from_secs(1);
/// How long a connected standby may take to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// The shortest and the longest interval between two queries while a standby catches up. The interval doubles each time.
const POLL_INTERVALS: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(200));
/// One query runs at a time. The second connection replaces one that does not respond.
const POOL: SdkPoolSize = SdkPoolSize::Fixed { connections: 2, lock_timeout: Duration::ZERO };

/// The status of a primary that is configured to wait for standbys.
#[derive(Clone, Copy, Debug)]
struct StandbyStatus {
    /// Positions are comparable only within an epoch. Another server has another epoch.
    epoch: i64,
    /// The position in the log up to which the primary has committed.
    written: i64,
    /// The position that as many standbys have as a commit waits for. `None`: too few of them are connected.
    replicated: Option<i64>,
}

/// The result of one query. `Ok(None)`: the database has no synchronous standby.
type StandbyQueryResult = Result<Option<StandbyStatus>, Arc<DatabaseError>>;

/// Reads the replication status of one database. Clones share their queries.
#[derive(Clone, Debug)]
pub(crate) struct ReplicationMonitor<D> {
    database: SdkPool<D>,
    /// The last sample, and when its query began.
    latest: Arc<Mutex<Option<(Instant, StandbyQueryResult)>>>,
    /// Held during a query. It is separate from `latest`, so that a transaction with a recent sample waits for no query.
    query_lock: Arc<tokio::sync::Mutex<()>>,
}

/// Made when a transaction begins, to confirm afterwards that the standbys have what the transaction wrote or read. It
/// remembers the epoch, because a promoted standby at the same address must not confirm what its old primary showed.
pub(crate) struct ReplicationBarrier<D>(Option<(ReplicationMonitor<D>, i64)>);

impl<D: Database> ReplicationMonitor<D> {
    pub(crate) fn new(database: &SdkPool<D>) -> Self {
        Self { database: database.sibling(POOL), latest: Arc::default(), query_lock: Arc::default() }
    }

    /// Fails with [`DatabaseError::StandbyUnavailable`] while a commit would wait for a known standby that is not connected.
    /// Call it before taking a connection. It sends no query unless a standby is known.
    pub(crate) async fn require_available(&self) -> Result<(), DatabaseError> {
        if self.knows_standby() && self.recent_check(MAX_STATUS_AGE).is_none() {
            self.check_from(self.status_after(Instant::now()).await?)?;
        }
        Ok(())
    }

    /// Starts a check for `tx` from a recent status, or reads the status in `tx`. Fails with
    /// [`DatabaseError::StandbyUnavailable`] while a commit would wait for a standby that is not connected.
    pub(crate) async fn start_check(&self, tx: &mut D::Tx) -> Result<ReplicationBarrier<D>, DatabaseError> {
        let Some(sql) = D::dialect_of(tx).replication else { return Ok(ReplicationBarrier(None)) };
        match self.recent_check(MAX_STATUS_AGE) {
            Some(check) => Ok(check),
            None => self.check_from(Box::pin(self.sample_in(tx, sql)).await?),
        }
    }

    /// Starts a check like [`Self::start_check`], for work on the connections of `maintenance_pool`. With a `max_age`
    /// of zero, it always reads the current status.
    pub(crate) async fn start_check_on(
        &self,
        maintenance_pool: &MaintenancePool<D>,
        max_age: Duration,
    ) -> Result<ReplicationBarrier<D>, DatabaseError> {
        if let Some(check) = self.recent_check(max_age) {
            return Ok(check);
        }
        let Some(sql) = maintenance_pool.dialect().replication else { return Ok(ReplicationBarrier(None)) };
        if self.knows_standby() {
            return self.check_from(self.status_after(Instant::now()).await?);
        }
        let mut tx = maintenance_pool.begin(SqlTransactionPurpose::Read).await?;
        let status = Box::pin(self.sample_in(&mut tx, sql)).await?;
        D::rollback(tx).await?;
        self.check_from(status)
    }

    /// A failed sample counts, because only a monitor that knows of a standby records one.
    fn knows_standby(&self) -> bool {
        !matches!(self.latest(), None | Some((_, Ok(None))))
    }

    /// Starts a check from the last sample, if that is younger than `max_age` and allows commits.
    fn recent_check(&self, max_age: Duration) -> Option<ReplicationBarrier<D>> {
        let (_, sample) = self.latest().filter(|(at, _)| at.elapsed() < max_age)?;
        self.check_from(sample.ok()?).ok()
    }

    fn latest(&self) -> Option<(Instant, StandbyQueryResult)> {
        self.latest.lock().clone()
    }

    fn check_from(&self, status: Option<StandbyStatus>) -> Result<ReplicationBarrier<D>, DatabaseError> {
        match status {
            None => Ok(ReplicationBarrier(None)),
            Some(StandbyStatus { replicated: None, .. }) => Err(DatabaseError::StandbyUnavailable),
            Some(StandbyStatus { epoch, .. }) => Ok(ReplicationBarrier(Some((self.clone(), epoch)))),
        }
    }

    /// Returns the result of a query that began after `time`. All callers that wait for one query share the next one.
    async fn status_after(&self, time: Instant) -> Result<Option<StandbyStatus>, DatabaseError> {
        let Some(sql) = self.database.dialect().replication else { return Ok(None) };
        let _querying = self.query_lock.lock().await;
        let (at, sample) = match self.latest().filter(|(at, _)| *at > time) {
            Some(shared) => shared,
            None => {
                let at = Instant::now();
                (at, with_timeout(Box::pin(self.query(sql))).await.map_err(Arc::new))
            }
        };
        *self.latest.lock() = Some((at, sample.clone()));
        sample.map_err(DatabaseError::ReplicationStatus)
    }

    async fn query(&self, sql: &'static str) -> Result<Option<StandbyStatus>, DatabaseError> {
        let mut tx = self.database.begin_as(SqlTransactionPurpose::Read, &[]).await?;
        let status = Self::read_status(&mut tx, sql).await?;
        D::rollback(tx).await?;
        Ok(status)
    }

    /// Reads the status in the caller's transaction, and keeps it as the latest sample.
    async fn sample_in(&self, tx: &mut D::Tx, sql: &'static str) -> Result<Option<StandbyStatus>, DatabaseError> {
        let at = Instant::now();
        let status = Self::read_status(tx, sql).await?;
        *self.latest.lock() = Some((at, Ok(status)));
        Ok(status)
    }

    async fn read_status(tx: &mut D::Tx, sql: &'static str) -> Result<Option<StandbyStatus>, DatabaseError> {
        let row = D::row::<3>(tx, sql, &[]).await?;
        Ok(row.map(|[epoch, written, replicated]| StandbyStatus {
            epoch: epoch.unwrap_or_default(),
            written: written.unwrap_or(i64::MAX),
            replicated,
        }))
    }
}

impl<D: Database> ReplicationBarrier<D> {
    /// Waits until the standbys have everything that the primary has committed by now.
    pub(crate) async fn confirm(self) -> Result<(), DatabaseError> {
        let Some((monitor, epoch)) = self.0 else { return Ok(()) };
        let started = Instant::now();
        let mut since = started;
        let mut interval = POLL_INTERVALS.0;
        let mut target = None;
        loop {
            let status = monitor.status_after(since).await?.filter(|status| status.epoch == epoch);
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

    /// Takes the result of a COMMIT. A commit that the standbys do not confirm is in doubt, because a failover may lose it.
    pub(crate) async fn confirm_commit(self, commit: Result<(), SqlCommitError>) -> Result<(), SqlCommitError> {
        commit?;
        self.confirm().await.map_err(SqlCommitError::Unknown)
    }
}
