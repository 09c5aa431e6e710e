//! Publishes the messages of the outbox. For each message the relay sends a half message, deletes the row and inserts a
//! marker in one transaction, and then ends the half message. Only the relay that deletes the row publishes. So each
//! message becomes visible once, whatever crashes and however many relays run.
//!
//! A lease lets one instance of a group relay a topic at a time. This keeps the topic's order and saves work. Nothing else
//! depends on it, so the lease may use the instances' own clocks.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::future::join_all;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::error::{TxnError, classify_fault};
use super::half::{HalfDropAction, ProducerState, UncommittedMessageGuard};
use crate::clock;
use crate::database::{DatabaseError, SdkPool, SqlCommitError, SqlTransactionPurpose};
use crate::decision::{self, CommitOutcome, MarkerRow, RelayAction};
use crate::failpoints::reach;
use crate::id::TransactionId;
use crate::marker;
use crate::outbox::{Outbox, PendingOutboxMessage};
use crate::tables::{
    self,
    marker::MarkerGroupAndTopic,
    outbox::LeaseRequest,
    writes::{self, MarkerInsert, SdkWrite},
};

/// Messages of one topic that are sent together. With bodies of 4 MiB they take 64 MiB.
const BATCH: i64 = 16;
/// How long the relay waits for a lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// How often an idle relay looks for rows of instances that have died.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// How long a lease lasts. For this time the topics of an instance that died wait.
const LEASE_DURATION: Duration = Duration::from_secs(15);
/// The holder renews its lease after this time.
const RENEW_INTERVAL: Duration = Duration::from_secs(5);
/// A lease that ends later than this was written by a wrong clock, and counts as free.
const MAX_LEASE_DURATION: Duration = Duration::from_secs(60);
/// The shortest and the longest pause while a topic's broker is down. The pause doubles each time.
const BACKOFF_RANGE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));

/// What a pass over the topics left to do, in order of urgency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RelayPassResult {
    Idle,
    /// Rows wait for a broker, or for the database.
    Blocked,
    /// A batch was full, so more rows wait.
    More,
}

pub(crate) struct Relay {
    pool: SdkPool,
    /// The producer. The reference is weak, so that the producer ends when its last user drops it.
    shared: Weak<ProducerState>,
    group: String,
    topics: Vec<String>,
    /// The name of this instance in its leases.
    holder: TransactionId,
    /// The topics with a row for a lease, and since when this instance has the lease.
    leases: HashMap<String, Option<Instant>>,
    /// The number of rows of each topic at the last count.
    waiting: HashMap<String, u64>,
    counted_at: Option<Instant>,
    /// Topics with rows that this instance does not relay, and has warned about.
    unrelayed_topics: HashSet<String>,
    /// Topics whose broker is down: when they are tried again, and the pause after that.
    down: HashMap<String, (Instant, Duration)>,
}

impl Relay {
    pub(crate) fn new(pool: &SdkPool, shared: &Arc<ProducerState>) -> Self {
        let mut topics: Vec<_> = shared.topics.iter().cloned().collect();
        topics.sort_unstable();
        let group = shared.producer.group().to_owned();
        let (holder, shared) = (TransactionId::generate(), Arc::downgrade(shared));
        let (leases, waiting, down) = (HashMap::new(), HashMap::new(), HashMap::new());
        Self {
            pool: pool.with_lock_timeout(LOCK_TIMEOUT),
            shared,
            group,
            topics,
            holder,
            leases,
            waiting,
            counted_at: None,
            unrelayed_topics: HashSet::new(),
            down,
        }
    }

    pub(crate) async fn run_until(mut self, shutdown: CancellationToken) {
        while let Some(shared) = self.shared.upgrade()
            && let Some(outbox) = shared.outbox.clone()
            && !shutdown.is_cancelled()
        {
            // A shutdown of the producer waits for the pass that is under way.
            let running = shared.running.token();
            let result = self.pass(&shared, &outbox).await.unwrap_or_else(|error| {
                tracing::warn!(%error, "the outbox cannot be read; its messages wait until the database responds");
                if matches!(error, DatabaseError::StandbyUnavailable | DatabaseError::ReadOnly) {
                    RelayPassResult::Idle
                } else {
                    RelayPassResult::Blocked
                }
            });
            drop((running, shared));
            let pause = match result {
                RelayPassResult::More => continue,
                RelayPassResult::Idle => POLL_INTERVAL,
                RelayPassResult::Blocked => BACKOFF_RANGE.0,
            };
            tokio::select! {
                () = shutdown.cancelled() => {}
                () = tokio::time::sleep(pause) => {}
                () = outbox.stored.notified(), if result == RelayPassResult::Idle => {}
            }
        }
        for (topic, _) in self.leases.iter().filter(|(_, since)| since.is_some()) {
            // End the lease now, so that the next instance need not wait for it.
            let _ = self.lease(topic, Duration::ZERO).await;
        }
    }

    /// Runs one pass, for simulations. True: there is more to do at once.
    #[cfg(feature = "simulation")]
    pub(crate) async fn run_once(&mut self) -> Result<bool, DatabaseError> {
        let Some(shared) = self.shared.upgrade() else { return Ok(false) };
        let Some(outbox) = shared.outbox.clone() else { return Ok(false) };
        self.counted_at = None;
        Ok(self.pass(&shared, &outbox).await? == RelayPassResult::More)
    }

    async fn pass(&mut self, shared: &Arc<ProducerState>, outbox: &Outbox) -> Result<RelayPassResult, DatabaseError> {
        if self.topics.iter().all(|topic| self.is_down(topic)) {
            return Ok(RelayPassResult::Blocked);
        }
        if self.counted_at.is_none_or(|at| clock::instant() - at >= POLL_INTERVAL) {
            outbox.set_waiting(self.count().await?);
        }
        let mut result = RelayPassResult::Idle;
        for topic in self.topics.clone() {
            if self.waiting.get(&topic).is_none_or(|rows| *rows == 0) {
                continue;
            }
            // This comes before the lease, whose commit would block while a standby is away.
            self.pool.require_standby().await?;
            let more = match self.is_down(&topic) {
                true => RelayPassResult::Blocked,
                false if self.has_lease(&topic).await? => self.relay_topic(shared, outbox, &topic).await?,
                false => RelayPassResult::Idle,
            };
            result = result.max(more);
        }
        if result == RelayPassResult::Idle {
            self.counted_at = None; // whatever wakes it next may be a row
        }
        Ok(result)
    }

    async fn relay_topic(
        &mut self,
        shared: &Arc<ProducerState>,
        outbox: &Outbox,
        topic: &str,
    ) -> Result<RelayPassResult, DatabaseError> {
        let rows = tables::outbox::select_due(&mut self.pool.reader(), &self.group, topic, clock::now(), BATCH).await?;
        let rows: Vec<_> = rows.into_iter().map(|row| PendingOutboxMessage::new(topic, row)).collect();
        let is_full = rows.len() as u64 == BATCH.unsigned_abs();
        let half_messages = rows.iter().map(async |row| {
            let message = row.message().ok_or(TxnError::UnreadableRow)?;
            Box::pin(shared.try_send_half(TransactionId::generate(), message, HalfDropAction::Cancel)).await
        });
        let half_messages = join_all(half_messages).await;
        reach("outbox-after-half");
        let decided =
            decision::relay_batch(half_messages.iter().map(|half| half.as_ref().map(drop).map_err(classify_fault)));
        let mut batch = Vec::new();
        for ((row, half), decided) in rows.iter().zip(half_messages).zip(&decided) {
            match (decided, half) {
                (RelayAction::Publish, Ok(half)) => batch.push((row, half)),
                (RelayAction::Postpone, Err(error)) => self.postpone(row, topic, &error).await?,
                // A half message that was stored after a failed one is dropped here, which cancels it.
                _ => {}
            }
        }
        if !batch.is_empty() {
            outbox.on_rows_deleted(self.publish(shared, topic, batch).await?);
        }
        if decided.contains(&RelayAction::Wait) {
            self.back_off(topic);
            return Ok(RelayPassResult::Blocked);
        }
        self.down.remove(topic);
        Ok(if is_full { RelayPassResult::More } else { RelayPassResult::Idle })
    }

    /// Deletes the rows and inserts the markers with one commit, then ends the half messages in order. Returns the number
    /// of rows.
    async fn publish(
        &self,
        shared: &ProducerState,
        topic: &str,
        batch: Vec<(&PendingOutboxMessage, UncommittedMessageGuard)>,
    ) -> Result<u64, DatabaseError> {
        let owner = MarkerGroupAndTopic { group: &self.group, topic };
        let mut tx = self.pool.begin(SqlTransactionPurpose::Write).await?;
        let replication = self.pool.barrier(&mut tx).await?;
        let mut taken = Vec::with_capacity(batch.len());
        let mut marks = Vec::with_capacity(batch.len());
        for (row, half) in batch {
            if !tables::outbox::delete(&mut tx, &row.id).await? {
                continue; // Another relay was faster, and its copy is the one: this half message is cancelled.
            }
            let database = shared.database_id;
            let mark = MarkerInsert { id: half.id(), owner, row: MarkerRow::COMMITTED, keys: row.keys(), database };
            marks.push(SdkWrite::Marker(mark));
            taken.push(half);
        }
        if taken.is_empty() {
            return tx.rollback().await.map(|()| 0);
        }
        let insert_markers = writes::statements(self.pool.engine(), &marks).join("; ");
        match tx.run_script(insert_markers).await.map_err(SqlCommitError::classify) {
            Ok(_) => {}
            // A checkback has fenced one of them off. The next pass tries all of them again.
            Err(SqlCommitError::Fenced(_)) => return tx.rollback().await.map(|()| 0),
            Err(error) => return Err(error.into()),
        }
        taken.iter_mut().for_each(UncommittedMessageGuard::leave_to_checkback);
        let commit_outcome = marker::commit_outcome(replication.confirm_commit(tx.commit().await).await);
        if let Some(verdict) = commit_outcome.verdict() {
            reach("outbox-between-commit-and-end");
            for half in &mut taken {
                half.end(verdict).await;
            }
        }
        match commit_outcome {
            CommitOutcome::Committed => {
                taken.iter().for_each(|_| shared.counters.outbox_relayed.add_one());
                Ok(taken.len() as u64)
            }
            CommitOutcome::Fenced | CommitOutcome::Ended => Ok(0),
            // Rows and markers changed together or not at all. The next pass and the checkback see which.
            CommitOutcome::Rejected(error) | CommitOutcome::Unknown(error) => Err(error),
        }
    }

    async fn postpone(&self, row: &PendingOutboxMessage, topic: &str, error: &TxnError) -> Result<(), DatabaseError> {
        let pause = decision::retry_delay(row.attempts);
        tracing::error!(topic, attempts = row.attempts + 1, pause_ms = pause.as_millis() as u64, %error, "no broker takes a message of the outbox");
        tables::outbox::postpone(&mut self.pool.writer(), &row.id, clock::now().plus(pause)).await
    }

    fn is_down(&self, topic: &str) -> bool {
        self.down.get(topic).is_some_and(|(until, _)| clock::instant() < *until)
    }

    fn back_off(&mut self, topic: &str) {
        let pause = self.down.get(topic).map_or(BACKOFF_RANGE.0, |(_, pause)| (*pause * 2).min(BACKOFF_RANGE.1));
        self.down.insert(topic.to_owned(), (clock::instant() + pause, pause));
    }

    /// Counts the waiting rows of all topics of the group.
    async fn count(&mut self) -> Result<u64, DatabaseError> {
        let mut tx = self.pool.begin(SqlTransactionPurpose::Read).await?;
        // A connection to a demoted primary would never show a new row.
        match self.pool.barrier(&mut tx).await {
            Ok(_) | Err(DatabaseError::StandbyUnavailable) => {}
            Err(error) => return Err(error),
        }
        self.waiting = tables::outbox::count_by_topic(&mut tx, &self.group).await?;
        tx.commit().await?;
        self.counted_at = Some(clock::instant());
        for (topic, rows) in self.waiting.iter().filter(|(topic, _)| !self.topics.contains(topic)) {
            if self.unrelayed_topics.insert(topic.clone()) {
                tracing::warn!(
                    topic,
                    rows,
                    "messages wait in the outbox, and this instance does not relay them: name their topic to a builder"
                );
            }
        }
        Ok(self.waiting.values().sum())
    }

    async fn has_lease(&mut self, topic: &str) -> Result<bool, DatabaseError> {
        let leased = self.leases.get(topic).copied();
        if leased.flatten().is_some_and(|since| clock::instant() - since < RENEW_INTERVAL) {
            return Ok(true);
        }
        if leased.is_none() {
            tables::outbox::insert_lease(&mut self.pool.writer(), &self.group, topic).await?;
        }
        let (since, has) = (clock::instant(), self.lease(topic, LEASE_DURATION).await?);
        self.leases.insert(topic.to_owned(), has.then_some(since));
        Ok(has)
    }

    /// Takes or renews the lease of a topic for this time. True: this instance has it.
    async fn lease(&self, topic: &str, lease: Duration) -> Result<bool, DatabaseError> {
        let now = clock::now();
        let valid = now..now.plus(MAX_LEASE_DURATION);
        let request = LeaseRequest { group: &self.group, topic, holder: self.holder, until: now.plus(lease), valid };
        tables::outbox::acquire_lease(&mut self.pool.writer(), request).await
    }
}
