//! Publishes the outbox of one database, as an ordinary transactional producer for each group. [`batch`] says why that is
//! safe. This module decides which rows to publish when, in three loops:
//!
//! * One renews the leases. Only the holder of a group's lease publishes its rows, which saves work. Nothing else depends on it.
//! * One publishes the oldest rows, and leaves out the destinations that have failed.
//! * One tries those destinations again with a single row, so that their timeouts delay no other row.

mod batch;
mod pacing;
mod status;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;

use super::half::ProducerState;
use crate::clock;
use crate::database::{DatabaseError, SdkPool, SqlTransactionPurpose, require_primary};
use crate::id::{DatabaseId, TransactionId};
use crate::tables::{
    identity,
    lease::{self, LEASE_DURATION, LeaseHolders, OutboxBacklog},
    outbox::{self, Destination, DestinationFilter},
};
use batch::{BatchResult, RowFailure};
use pacing::BatchLimit;
pub(crate) use status::RelayHandle;

/// A lease survives one renewal that fails.
const RENEW_INTERVAL: Duration = Duration::from_secs(LEASE_DURATION.as_secs() / 3);
/// The rows of one pass. Each pass reads the table from its start, so many batches should share that cost.
const MAX_LISTED_ROWS: usize = 20_000;
/// Each unavailable destination lengthens the query of a pass. Further ones are tried in every pass.
const MAX_UNAVAILABLE: usize = 10_000;
/// Unavailable destinations that are tried at the same time.
const CONCURRENT_RETRIES: usize = 16;
/// How long a stopping relay takes for its last pass, and then for releasing its leases.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct OutboxRelay {
    pool: SdkPool,
    database_id: DatabaseId,
    handle: Arc<RelayHandle>,
    /// The name of this relay in its leases.
    holder: TransactionId,
    producers: Mutex<BTreeMap<String, Arc<ProducerState>>>,
    group_added: Notify,
    batch_limit: Mutex<BatchLimit>,
    /// The groups whose leases this relay holds.
    led_groups: watch::Sender<Vec<String>>,
    /// Since when each destination has been unavailable.
    unavailable: watch::Sender<BTreeMap<Destination, Instant>>,
}

#[derive(Default)]
struct PassResult {
    listed: usize,
    published: usize,
    rejected: usize,
    listing_time: Duration,
}

/// The last count of the outbox's rows.
struct BacklogCount {
    backlogs: BTreeMap<String, OutboxBacklog>,
    next_count: Instant,
}

impl OutboxRelay {
    pub(crate) fn new(pool: &SdkPool, database_id: DatabaseId, handle: Arc<RelayHandle>) -> Self {
        Self {
            pool: pool.with_lock_timeout(SdkPool::DEFAULT_LOCK_TIMEOUT).with_high_priority(),
            database_id,
            handle,
            holder: TransactionId::generate(),
            producers: Mutex::default(),
            group_added: Notify::new(),
            batch_limit: Mutex::new(BatchLimit::MAX),
            led_groups: watch::Sender::default(),
            unavailable: watch::Sender::default(),
        }
    }

    /// Relays the rows of this producer's group from now on.
    pub(crate) fn add_group(&self, producer: ProducerState) {
        self.producers.lock().insert(producer.producer.group().to_owned(), Arc::new(producer));
        self.group_added.notify_one();
    }

    pub(crate) async fn run_until(&self, stopped: CancellationToken) {
        let publishing = async {
            self.publish_repeatedly(&stopped).await;
            // This pass needs no lease, because a program that stops at once may not have got one yet.
            let groups = self.reachable_groups();
            let _ = self.pass(&groups, self.available(), MAX_LISTED_ROWS).await;
        };
        let late = async {
            stopped.cancelled().await;
            sleep(SHUTDOWN_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            () = Box::pin(self.renew_repeatedly()) => {}
            () = Box::pin(self.retry_repeatedly()) => {}
            () = Box::pin(publishing) => {}
            () = late => {}
        }
        let _ = timeout(SHUTDOWN_TIMEOUT, self.release_leases()).await;
    }

    /// Tries the unavailable destinations, and runs one pass, without a lease. True: a row was published.
    #[cfg(feature = "simulation")]
    pub(crate) async fn run_once(&self) -> Result<bool, DatabaseError> {
        let groups = Vec::from_iter(self.producers.lock().keys().cloned());
        let mut published = 0;
        for destination in self.unavailable_destinations() {
            published += self.retry(&groups, destination).await?;
        }
        Ok(published + self.pass(&groups, self.available(), MAX_LISTED_ROWS).await?.published > 0)
    }

    /// Returns the groups that a broker knows. A relay that reaches no broker leaves the leases to others.
    fn reachable_groups(&self) -> Vec<String> {
        let producers = self.producers.lock();
        producers.iter().filter(|(_, state)| state.producer.is_registered()).map(|(group, _)| group.clone()).collect()
    }

    async fn renew_repeatedly(&self) {
        let mut count = BacklogCount { backlogs: BTreeMap::new(), next_count: Instant::now() };
        loop {
            let error = match self.renew(&mut count).await {
                Ok(()) => None,
                // Another relay writes the lease, or on SQLite the service writes anything.
                Err(error) if error.is_lock_timeout() || error.is_conflict() => None,
                Err(error) => {
                    if self.handle.status().renewal_error.is_none() {
                        tracing::warn!(%error, "rows of the outbox wait, because the relay cannot renew its leases");
                    }
                    self.led_groups.send_replace(Vec::new());
                    Some(Arc::new(error))
                }
            };
            self.handle.status.send_modify(|status| status.renewal_error = error);
            let _ = timeout(RENEW_INTERVAL, self.group_added.notified()).await;
        }
    }

    /// Checks the database, takes or renews the leases, and updates the backlogs.
    async fn renew(&self, count: &mut BacklogCount) -> Result<(), DatabaseError> {
        let mut holders = self.read_leases().await?;
        let began = Instant::now();
        if began >= count.next_count {
            let backlogs = lease::select_backlogs(&mut self.pool.reader()).await;
            // A count that has timed out waits too, because only a relay that leads can shorten a large backlog.
            count.next_count = Instant::now() + pacing::count_pause(began.elapsed());
            count.backlogs = backlogs?;
        }
        // The write below may wait for a lock, and the metrics must show that no relay leads meanwhile.
        self.update_backlogs(&count.backlogs, &holders);
        let mut groups = self.reachable_groups();
        groups.retain(|group| holders.get(group).is_none_or(|holder| holder == self.holder.as_bytes()));
        if !groups.is_empty() {
            holders = self.acquire_leases(&groups).await?;
            self.update_backlogs(&count.backlogs, &holders);
            groups.retain(|group| holders.get(group).is_some_and(|holder| holder == self.holder.as_bytes()));
        }
        for group in groups.iter().filter(|group| !self.led_groups.borrow().contains(group)) {
            tracing::info!(group, "the relay leads");
        }
        if groups.is_empty() {
            self.set_pass_error(None);
        }
        self.led_groups.send_replace(groups);
        Ok(())
    }

    /// Fails unless the server is the primary of the relay's database.
    async fn read_leases(&self) -> Result<LeaseHolders, DatabaseError> {
        let mut tx = self.pool.begin(SqlTransactionPurpose::Read).await?;
        require_primary(&mut *tx).await?;
        if identity::select(&mut tx).await? != Some(self.database_id) {
            return Err(DatabaseError::DatabaseChanged);
        }
        let holders = lease::select_holders(&mut tx).await?;
        tx.commit().await?;
        Ok(holders)
    }

    async fn acquire_leases(&self, groups: &[String]) -> Result<LeaseHolders, DatabaseError> {
        let mut tx = self.pool.begin_for_relay().await?;
        let holders = lease::acquire(&mut tx, groups, self.holder).await?;
        tx.commit().await?;
        Ok(holders)
    }

    fn update_backlogs(&self, counted: &BTreeMap<String, OutboxBacklog>, holders: &LeaseHolders) {
        let mut backlogs = counted.clone();
        for group in holders.keys() {
            backlogs.entry(group.clone()).or_default().has_relay = true;
        }
        self.handle.update(|status| status.backlogs = backlogs);
    }

    /// Lets the next relay lead without waiting for the leases to expire.
    async fn release_leases(&self) -> Result<(), DatabaseError> {
        for group in self.led_groups.send_replace(Vec::new()) {
            let mut tx = self.pool.begin_for_relay().await?;
            lease::release(&mut tx, &group, self.holder).await?;
            tx.commit().await?;
        }
        Ok(())
    }

    /// Waits until this relay leads, and returns its groups.
    async fn led_groups(&self) -> Vec<String> {
        let mut groups = self.led_groups.subscribe();
        groups.wait_for(|groups| !groups.is_empty()).await.expect("the relay has the sender").clone()
    }

    async fn publish_repeatedly(&self, stopped: &CancellationToken) {
        let mut last_active = Instant::now();
        let mut failing_since = None;
        while let Some(groups) = stopped.run_until_cancelled(self.led_groups()).await {
            let result = self.pass(&groups, self.available(), MAX_LISTED_ROWS).await;
            let ended = Instant::now();
            let pause = match &result {
                Ok(pass) if pass.listed == 0 || pass.published + pass.rejected > 0 => {
                    failing_since = None;
                    if pass.listed > 0 {
                        last_active = ended;
                    }
                    pacing::pause(pass.published, pass.listing_time)
                }
                _ => pacing::retry_interval(failing_since.get_or_insert(ended).elapsed()),
            };
            let may_have_more = result.as_ref().is_ok_and(|pass| pass.listed > pass.published || pause.is_zero());
            self.set_pass_error(result.err());
            let waiting = async {
                sleep_until(ended + pause).await;
                let interval = pacing::poll_interval(ended - last_active);
                tokio::select! {
                    () = sleep_until(ended + interval) => {}
                    () = self.handle.woken.notified() => last_active = Instant::now(),
                }
            };
            if may_have_more {
                stopped.run_until_cancelled(sleep_until(ended + pause)).await;
            } else {
                stopped.run_until_cancelled(waiting).await;
            }
        }
    }

    fn set_pass_error(&self, error: Option<DatabaseError>) {
        let error = error.filter(|error| !error.is_conflict());
        if let Some(error) = &error
            && self.handle.status().pass_error.is_none()
        {
            tracing::warn!(%error, "rows of the outbox wait, because the database has failed");
        }
        self.handle.update(|status| status.pass_error = error.map(|error| error.to_string()));
    }

    fn unavailable_destinations(&self) -> Vec<Destination> {
        self.unavailable.borrow().keys().cloned().collect()
    }

    fn available(&self) -> DestinationFilter {
        DestinationFilter::Except(self.unavailable_destinations())
    }

    async fn retry_repeatedly(&self) {
        let mut unavailable = self.unavailable.subscribe();
        loop {
            let newest =
                unavailable.wait_for(|all| !all.is_empty()).await.ok().and_then(|all| all.values().max().copied());
            sleep(pacing::retry_interval(newest.map_or(Duration::ZERO, |since| since.elapsed()))).await;
            let groups = self.led_groups().await;
            // An error of the database also fails the next pass, which reports it.
            let retry = |destination| Box::pin(self.retry(&groups, destination)).map(drop);
            stream::iter(self.unavailable_destinations()).for_each_concurrent(CONCURRENT_RETRIES, retry).await;
        }
    }

    /// Tries to publish the oldest row of an unavailable destination. Returns the number of published rows.
    async fn retry(&self, groups: &[String], destination: Destination) -> Result<usize, DatabaseError> {
        let pass = self.pass(groups, DestinationFilter::Only(destination.clone()), 1).await?;
        if pass.published + pass.rejected == pass.listed {
            tracing::info!(topic = destination.topic, to = ?destination.target, "rows of the outbox flow again");
            self.unavailable.send_modify(|all| _ = all.remove(&destination));
            self.handle.wake();
        }
        Ok(pass.published)
    }

    /// Lists the oldest rows, and publishes them in batches.
    async fn pass(
        &self,
        groups: &[String],
        filter: DestinationFilter,
        limit: usize,
    ) -> Result<PassResult, DatabaseError> {
        if groups.is_empty() {
            return Ok(PassResult::default());
        }
        let began = Instant::now();
        let mut listed = outbox::list_publishable(&mut self.pool.reader(), groups, &filter, limit).await?;
        let mut pass = PassResult { listed: listed.len(), listing_time: began.elapsed(), ..PassResult::default() };
        listed.sort_by(|one, other| one.group.cmp(&other.group));
        for mut rows in Vec::from_iter(listed.chunk_by(|one, other| one.group == other.group)) {
            let Some(producer) = self.producers.lock().get(&rows[0].group).cloned() else { continue };
            while !rows.is_empty() {
                let (batch, rest) = self.batch_limit.lock().split(rows);
                let result = Box::pin(batch::publish(&self.pool, &producer, batch)).await;
                self.adjust_batch_limit(batch.len(), result.as_ref());
                let result = result?;
                pass.published += result.published;
                for failure in result.failures {
                    pass.rejected += usize::from(failure.unavailable.is_none());
                    self.record(failure, matches!(filter, DestinationFilter::Only(_))).await?;
                }
                // The rest of the list may follow a row that was left behind.
                rows = if result.published == batch.len() { rest } else { &[] };
            }
        }
        Ok(pass)
    }

    fn adjust_batch_limit(&self, rows: usize, result: Result<&BatchResult, &DatabaseError>) {
        let mut limit = self.batch_limit.lock();
        match result {
            Ok(result) if result.is_fenced => {
                tracing::warn!(
                    rows,
                    "a checkback has rolled back a batch that took too long; the relay tries fewer rows"
                );
                *limit = BatchLimit::after_timeout(rows);
            }
            // A statement timeout counts as an outage.
            Err(error) if error.is_outage() => *limit = BatchLimit::after_timeout(rows),
            Ok(result) if result.published > 0 => *limit = limit.after_commit(),
            _ => {}
        }
    }

    /// Rejects a row, or sets its destination aside. The row keeps the reason.
    async fn record(
        &self,
        RowFailure { row, error, unavailable }: RowFailure,
        is_retry: bool,
    ) -> Result<(), DatabaseError> {
        let (seq, topic) = (row.seq.0, &row.row.topic);
        match &unavailable {
            None => tracing::error!(
                seq,
                topic,
                error,
                "a row of the outbox is rejected, and holds back its order key: remove the cause and run `txn-relay retry`, or \
                 run `txn-relay discard`"
            ),
            Some(destination) => {
                let add = |all: &mut BTreeMap<_, _>| {
                    let is_new = all.len() < MAX_UNAVAILABLE && !all.contains_key(destination);
                    is_new && all.insert(destination.clone(), clock::instant()).is_none()
                };
                let has_new_reason = is_retry && error != row.last_error;
                if !self.unavailable.send_if_modified(add) && !has_new_reason {
                    return Ok(());
                }
                tracing::warn!(topic, to = ?destination.target, error, "rows of the outbox wait for a broker");
            }
        }
        let mut tx = self.pool.begin_for_relay().await?;
        outbox::set_error(&mut tx, &row, &error, unavailable.is_none()).await?;
        Ok(tx.commit().await?)
    }
}
