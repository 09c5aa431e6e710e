//! The marker table: one row per transaction, written inside it, and the fence that responds to checkbacks from it.
//! It works with transaction ids only. `half` exchanges the messages with the brokers.
//!
//! The marker of a transaction and the tombstone of a checkback have the same key, so only one of them is inserted.
//! Tombstones stay, so that a transaction finds its tombstone however late it comes. Markers are deleted when no broker can
//! ask any more. Before the horizon a missing marker proves nothing.

mod future_dated_ids;
mod identity;
mod list;
mod running_checks;

use std::{sync::Arc, time::Duration};

use mq_client::{CheckResponse, Verdict};
use mq_protocol::ids::UnixMillis;

use crate::cleanup::RowCleaner;
use crate::clock;
use crate::database::{Database, DatabaseError, SdkPool, SqlCommitError, SqlTransaction, SqlTransactionPurpose};
use crate::decision::{self, CheckDecision, CheckDecisionInput, CommitOutcome, MarkerState};
use crate::failpoints;
use crate::id::{DatabaseId, TransactionId};
use crate::metrics::CleanupLag;
use crate::schema;
use crate::tables::{self, marker::MarkerGroupAndTopic};
use future_dated_ids::FutureDatedIds;
pub use identity::assign_new_identity;
pub use list::MarkerList;
use running_checks::RunningChecks;

/// How often a checkback is tried if it conflicts with other transactions, for example in a deadlock.
const CHECK_ATTEMPTS: u32 = 5;
/// Timeout of one checkback. It includes opening a connection on a busy machine. The broker does not wait for the
/// response, but asks again.
pub(crate) const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// The horizon of a group that has no row in `checkback_cleaned`, for example because somebody emptied the table. Every
/// transaction is then before the horizon, so a missing marker never causes a rollback.
const NO_HORIZON: UnixMillis = UnixMillis(i64::MAX);

/// The timeouts and the retention of [`MarkerStore`].
#[derive(Clone, Copy, Debug)]
pub struct MarkerOptions {
    /// The age from which a checkback fences off a transaction without a marker. It decides how long a crashed transaction
    /// stays open. Correctness does not depend on it.
    pub deadline: Duration,
    /// How long a checkback waits for a database lock before it responds with "unknown".
    pub lock_timeout: Duration,
    /// How long the rows of committed transactions are kept: more than twice the time that the broker keeps a half message.
    pub retention: Duration,
    /// How many tombstones are kept at least, the newest ones. If so many younger transactions are fenced off while an
    /// old one is still open, the old one may commit although its checkback responded with ROLLBACK.
    pub tombstones: u32,
}

impl Default for MarkerOptions {
    fn default() -> Self {
        Self {
            deadline: Duration::from_secs(60),
            lock_timeout: Duration::from_millis(500),
            retention: Duration::from_secs(7 * 24 * 3600),
            tombstones: 1_000_000,
        }
    }
}

/// How an attempt to insert a tombstone ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FenceOutcome {
    /// The tombstone is written, and no crash or failover can lose it.
    Inserted,
    /// Another row has its key, or its commit would not be durable.
    NotInserted,
    /// The transaction has no row and is older than the horizon, so its marker may have been deleted.
    BeforeHorizon,
}

/// The markers of one database: what [`TxnProducer`](crate::TxnProducer) writes and what its checkbacks read.
#[derive(Clone, Debug)]
pub struct MarkerStore {
    pool: SdkPool,
    group: String,
    database_id: DatabaseId,
    options: MarkerOptions,
    /// The age below which no transaction gets a tombstone. With several primaries it is the deadline, because a tombstone
    /// aborts an open transaction on another node instead of waiting for its marker's lock. Otherwise it is zero.
    min_fence_age: Duration,
    /// When the store was opened, in a crash test. That test runs one instance, so a checkback need not wait for the deadline of
    /// an older transaction.
    crash_test_start: Option<UnixMillis>,
    future_dated_ids: Arc<FutureDatedIds>,
    /// The checks in progress. Concurrent checks with the same id, `is_local` and deadline share one response.
    running_checks: Arc<RunningChecks<(TransactionId, bool, Duration)>>,
}

impl MarkerStore {
    /// Opens the markers of a producer group. Creates or migrates the tables. Rejects a database whose commits would
    /// not survive a power cut.
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`Inbox::prepare`](crate::Inbox::prepare), or with
    /// [`DatabaseError::NoDatabaseName`] if the database's name cannot be read back after it was written.
    pub async fn open(database: impl Database, group: &str, options: MarkerOptions) -> Result<Self, DatabaseError> {
        Box::pin(Self::open_on(&SdkPool::new(&database)?, group, options)).await
    }

    pub(crate) async fn open_on(pool: &SdkPool, group: &str, options: MarkerOptions) -> Result<Self, DatabaseError> {
        schema::prepare(pool).await?;
        let database_id = register_group(&pool.with_lock_timeout(schema::LOCK_TIMEOUT), group).await?;
        let min_fence_age = if pool.set_up().await?.is_multi_primary { options.deadline } else { Duration::ZERO };
        Ok(Self {
            pool: pool.with_lock_timeout(options.lock_timeout),
            group: group.to_owned(),
            database_id,
            options,
            min_fence_age,
            crash_test_start: failpoints::is_crash_test().then(clock::now),
            future_dated_ids: Arc::default(),
            running_checks: Arc::new(RunningChecks::new()),
        })
    }

    pub(crate) fn pool(&self) -> &SdkPool {
        &self.pool
    }

    pub(crate) fn database_id(&self) -> DatabaseId {
        self.database_id
    }

    /// Returns the database's name, which half messages carry as `CHECKBACK_DATABASE`.
    pub fn database_name(&self) -> String {
        self.database_id.to_string()
    }

    pub(crate) fn group(&self) -> &str {
        &self.group
    }

    /// Returns the `state` of those transactions that have a row, once no crash or failover can lose these rows.
    pub(crate) async fn confirmed_states(
        &self,
        ids: &[TransactionId],
    ) -> Result<Vec<(TransactionId, MarkerState)>, DatabaseError> {
        // The watcher must not wait behind checkbacks.
        let pool = self.pool.with_high_priority().with_lock_timeout(SdkPool::DEFAULT_LOCK_TIMEOUT);
        let mut tx = pool.begin(SqlTransactionPurpose::Read).await?;
        let barrier = pool.barrier(&mut tx).await?;
        let mut found = tables::marker::select_states(&mut tx, ids).await?;
        found.sort_unstable();
        if found.iter().any(|(_, state)| *state != MarkerState::COMMITTED) {
            self.require_same_database(&mut tx).await?;
        }
        if found.is_empty() {
            tx.commit().await?;
        } else {
            barrier.confirm_reads(tx).await?;
        }
        Ok(found)
    }

    /// Responds to a checkback about a transaction of this database. Every error becomes "unknown", and the broker asks
    /// again.
    pub async fn verdict(&self, id: TransactionId, owner: MarkerGroupAndTopic<'_>) -> Verdict {
        self.check(id, owner, true).await.verdict()
    }

    /// Runs [`Self::check`], or waits for the response of an equal check that still runs.
    pub(crate) async fn shared_check(
        &self,
        id: TransactionId,
        owner: MarkerGroupAndTopic<'_>,
        is_local: bool,
    ) -> CheckResponse {
        self.running_checks
            .share((id, is_local, self.options.deadline), Box::pin(self.check(id, owner, is_local)))
            .await
    }

    /// Reads the marker of a transaction that may have run in this database, or fences it off without waiting for the deadline.
    pub(crate) async fn check_without_deadline(
        &self,
        id: TransactionId,
        owner: MarkerGroupAndTopic<'_>,
    ) -> CheckResponse {
        self.with_deadline_at_most(Duration::ZERO).shared_check(id, owner, true).await
    }

    pub(crate) fn with_deadline_at_most(&self, deadline: Duration) -> Self {
        let options = MarkerOptions { deadline: deadline.min(self.options.deadline), ..self.options };
        Self { options, ..self.clone() }
    }

    /// Responds to a checkback. `is_local` is false if the transaction may have run in another database, so that a
    /// missing marker here proves nothing.
    pub(crate) async fn check(
        &self,
        id: TransactionId,
        owner: MarkerGroupAndTopic<'_>,
        is_local: bool,
    ) -> CheckResponse {
        let (markers, group, topic) = (self.clone(), owner.group.to_owned(), owner.topic.to_owned());
        // This runs as a task, so that a panic only fails this checkback.
        // After the timeout the task goes on alone. That does no harm: the response was "unknown", which is right with
        // and without a tombstone.
        let task = mq_process::spawn(async move {
            let owner = MarkerGroupAndTopic { group: &group, topic: &topic };
            markers.decide(id, owner, is_local).await
        });
        match tokio::time::timeout(CHECK_TIMEOUT + self.options.lock_timeout, task).await {
            Ok(Ok(Ok(verdict))) => verdict.into(),
            Ok(Ok(Err(error))) if error.is_outage() => {
                tracing::warn!(%id, %error, "checkback verdict is unknown: the database is unavailable");
                CheckResponse::Unavailable
            }
            Ok(Ok(Err(error @ DatabaseError::DatabaseChanged))) => {
                tracing::error!(%id, %error, "checkback verdict is unknown: this is not the transaction's database");
                CheckResponse::Unavailable
            }
            Ok(Ok(Err(error @ DatabaseError::NotDurable(_)))) => {
                tracing::error!(%id, %error, "checkback verdict is unknown: the database could lose the marker");
                CheckResponse::Unavailable
            }
            Ok(Ok(Err(error))) if error.is_lock_timeout() => {
                tracing::info!(%id, "checkback verdict is unknown: the marker is locked, so its transaction may be open");
                CheckResponse::StillOpen
            }
            Ok(Ok(Err(error))) => {
                tracing::warn!(%id, %error, "checkback verdict is unknown: the database returned an error");
                Verdict::Unknown.into()
            }
            Ok(Err(error)) => {
                tracing::error!(%id, %error, "checkback verdict is unknown: it panicked");
                Verdict::Unknown.into()
            }
            Err(_) => {
                tracing::warn!(%id, "checkback verdict is unknown: the database took too long");
                CheckResponse::Unavailable
            }
        }
    }

    async fn decide(
        &self,
        id: TransactionId,
        owner: MarkerGroupAndTopic<'_>,
        is_local: bool,
    ) -> Result<Verdict, DatabaseError> {
        for _ in 1..CHECK_ATTEMPTS {
            match self.try_to_decide(id, owner, is_local).await {
                Err(error) if error.is_conflict() => {
                    tracing::debug!(%id, %error, "another transaction was faster; looking again");
                }
                decided => return decided,
            }
        }
        self.try_to_decide(id, owner, is_local).await
    }

    async fn try_to_decide(
        &self,
        id: TransactionId,
        owner: MarkerGroupAndTopic<'_>,
        is_local: bool,
    ) -> Result<Verdict, DatabaseError> {
        let (row, horizon) = self.read_marker(id, owner.group).await?;
        let now = clock::now();
        let has_crashed = self.crash_test_start.is_some_and(|start| id.born() < start);
        let deadline = self.min_fence_age.max(if has_crashed { Duration::ZERO } else { self.options.deadline });
        let known_for = self.future_dated_ids.known_for(id, now, clock::instant());
        let input = CheckDecisionInput { row, horizon, born: id.born(), now, known_for, deadline, is_local };
        match decision::decide_check(&input) {
            CheckDecision::Respond(verdict) => Ok(verdict),
            CheckDecision::Fence if self.fence(id, owner).await? == FenceOutcome::Inserted => {
                tracing::warn!(
                    %id, topic = owner.topic, database = %self.database_id,
                    "a checkback rolls a message back, because its transaction has no marker here. That is expected after a crash or \
                     a slow transaction. Otherwise check that no copy of the database uses this producer group"
                );
                Ok(Verdict::Rollback)
            }
            CheckDecision::Fence => Ok(decision::decide_after_conflict(self.read_marker(id, owner.group).await?.0)),
        }
    }

    /// Reads the transaction's row and the group's horizon. No crash or failover can lose a row that this returns.
    async fn read_marker(
        &self,
        id: TransactionId,
        group: &str,
    ) -> Result<(Option<MarkerState>, UnixMillis), DatabaseError> {
        let mut tx = self.pool.begin(SqlTransactionPurpose::Read).await?;
        let barrier = self.pool.fresh_barrier(&mut tx).await?;
        let found = read_marker(&mut tx, id, group).await?;
        if found.0.is_none_or(|row| row != MarkerState::COMMITTED) {
            self.require_same_database(&mut tx).await?;
        }
        if found.0.is_some() {
            barrier.confirm_reads(tx).await?;
        } else {
            tx.rollback().await?;
        }
        Ok(found)
    }

    /// Fails if `tx` reached another database than the one that was opened, for example after a DNS change. A tombstone
    /// or a missing row in the wrong database must not cause a rollback. A committed marker needs no such check,
    /// because only the transaction itself can have written it.
    async fn require_same_database(&self, tx: &mut SqlTransaction) -> Result<(), DatabaseError> {
        if tables::identity::select(tx).await? == Some(self.database_id) {
            Ok(())
        } else {
            Err(DatabaseError::DatabaseChanged)
        }
    }

    /// Says whether a transaction that has written its marker is old enough for [`Self::fence`].
    pub(crate) fn may_fence(&self, id: TransactionId) -> bool {
        if self.min_fence_age.is_zero() {
            return true;
        }
        let now = clock::now();
        let known_for = self.future_dated_ids.known_for(id, now, clock::instant());
        now.since(id.born()).max(known_for) >= self.min_fence_age
    }

    /// Tries to insert the tombstone. It waits for an open transaction that holds the marker.
    pub(crate) async fn fence(
        &self,
        id: TransactionId,
        owner: MarkerGroupAndTopic<'_>,
    ) -> Result<FenceOutcome, DatabaseError> {
        let mut tx = self.pool.begin(SqlTransactionPurpose::Write).await?;
        let barrier = self.pool.barrier(&mut tx).await?;
        let written = match tables::marker::insert_tombstone(&mut tx, id, owner).await {
            Err(error) if error.is_lock_timeout() => {
                drop(tx);
                // A commit that waits for a hanging standby keeps its marker locked, so this may really be an outage.
                barrier.confirm().await?;
                return Err(error);
            }
            written => written?,
        };
        if written {
            // This check must follow the insert. An earlier read would start MySQL's snapshot, and the horizon below
            // would be stale.
            self.require_same_database(&mut tx).await?;
        }
        // Look at the horizon again, because a marker may have been committed and deleted since the first look.
        if written && read_marker(&mut tx, id, owner.group).await?.1 <= id.born() {
            tx.commit().await?;
            barrier.confirm().await?;
            return Ok(FenceOutcome::Inserted);
        }
        tx.rollback().await?;
        Ok(if written { FenceOutcome::BeforeHorizon } else { FenceOutcome::NotInserted })
    }

    /// Deletes the markers of this group that no broker can ask about any more, in small batches, and returns their number.
    /// `now` must be right: a time in the future deletes markers that are still needed. The producer runs a clean-up every
    /// few minutes, and guards it against wrong clocks.
    ///
    /// # Errors
    ///
    /// Returns the driver's error if the database cannot be reached, or a batch waits longer than
    /// [`MarkerOptions::lock_timeout`] for a lock. Earlier batches stay deleted.
    pub async fn clean(&self, now: UnixMillis) -> Result<u64, DatabaseError> {
        self.cleaner(Arc::default()).clean_before(now.minus(self.options.retention), true).await
    }

    pub(crate) fn cleaner(&self, lag: Arc<CleanupLag>) -> RowCleaner {
        RowCleaner::new(self.pool.clone(), self.group.clone(), self.options.tombstones, self.options.retention, lag)
    }
}

/// Says how a transaction ended, from the response to its COMMIT.
pub(crate) fn commit_outcome(commit: Result<(), SqlCommitError>) -> CommitOutcome<DatabaseError> {
    match commit {
        Ok(()) => CommitOutcome::Committed,
        Err(SqlCommitError::Fenced(_)) => CommitOutcome::Fenced,
        Err(SqlCommitError::Ended(_)) => CommitOutcome::Ended,
        Err(SqlCommitError::Rejected(error)) => CommitOutcome::Rejected(error),
        Err(SqlCommitError::Unknown(error)) => CommitOutcome::Unknown(error),
    }
}

/// Gives the group a horizon and the database a name, before the first marker is written.
async fn register_group(pool: &SdkPool, group: &str) -> Result<DatabaseId, DatabaseError> {
    if tables::marker::select_horizon(&mut pool.reader(), group).await?.is_none() {
        tables::marker::raise_horizon(&mut pool.writer(), group, UnixMillis(0)).await?;
    }
    if let Some(id) = tables::identity::select(&mut pool.reader()).await? {
        return Ok(id);
    }
    tables::identity::insert(&mut pool.writer(), DatabaseId::generate()).await?;
    // Read the name back, because another instance may have been faster.
    tables::identity::select(&mut pool.reader()).await?.ok_or(DatabaseError::NoDatabaseName)
}

/// Reads the transaction's row and the group's horizon.
async fn read_marker(
    tx: &mut SqlTransaction,
    id: TransactionId,
    group: &str,
) -> Result<(Option<MarkerState>, UnixMillis), DatabaseError> {
    Ok(tables::marker::select(tx, group, id).await?.map_or((None, NO_HORIZON), |found| (found.row, found.horizon)))
}
