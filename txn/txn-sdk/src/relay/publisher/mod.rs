//! Publishes the outbox of one database, as an ordinary transactional producer for each group. [`batch`] says why that is
//! safe. This module decides which rows to publish when, in four loops:
//!
//! * One [renews the leases](leadership). Only the holder of a group's lease publishes its rows, which saves work.
//! * One publishes the rows that are ready. Those that it cannot publish get another state, so that it never reads them again.
//! * One tries the oldest row of each waiting state, so that a timeout there delays no other row.
//! * One counts the backlogs for the metrics.

mod batch;
mod leadership;
mod pacing;
mod pass;
mod plan;
mod report;
mod status;
mod trial;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::database::{DatabaseError, SdkPool, SqlTransactionPurpose};
use crate::half::HalfSender;
use crate::id::{DatabaseId, TransactionId};
use crate::tables::outbox::{self, RowState};
use leadership::PassedTrial;
use pacing::{BatchLimit, NextPass, Pacer, PassResult};
use pass::PassScope;
use plan::UnavailableDestinations;
pub(crate) use report::DatabaseReporter;
use status::PassKind;
pub(crate) use status::RelayHandle;

/// Waiting states that are tried at the same time.
const CONCURRENT_RETRIES: usize = 16;
/// The states of a group and a kind that one round finds in the table. The next round continues behind them.
const STATES_PER_ROUND: usize = 32;
/// How long a stopping relay takes for its last pass, and then for releasing its leases.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct OutboxRelay {
    pool: SdkPool,
    database_id: DatabaseId,
    handle: Arc<RelayHandle>,
    /// The name of this relay in its leases.
    holder: TransactionId,
    senders: Mutex<BTreeMap<String, Arc<HalfSender>>>,
    renewal_due: Notify,
    passed_trial: Mutex<Option<PassedTrial>>,
    leases: watch::Sender<Leases>,
    batch_limit: Mutex<BatchLimit>,
    /// By the name of the group.
    unavailable: Mutex<BTreeMap<String, UnavailableDestinations>>,
    destination_failed: Notify,
}

/// The last state that a round has found, for each group and kind of state.
type StateCursors = BTreeMap<(String, &'static str), RowState>;

#[derive(Clone, Default)]
struct Leases {
    groups: Vec<String>,
    /// The name of the server that has passed the trial.
    server: String,
}

impl OutboxRelay {
    pub(crate) fn new(pool: &SdkPool, database_id: DatabaseId, handle: Arc<RelayHandle>) -> Self {
        Self {
            pool: pool.with_lock_timeout(SdkPool::DEFAULT_LOCK_TIMEOUT).with_high_priority(),
            database_id,
            handle,
            holder: TransactionId::generate(),
            senders: Mutex::default(),
            renewal_due: Notify::new(),
            passed_trial: Mutex::default(),
            leases: watch::Sender::default(),
            batch_limit: Mutex::new(BatchLimit::MAX),
            unavailable: Mutex::default(),
            destination_failed: Notify::new(),
        }
    }

    /// Relays the rows of this sender's group from now on.
    pub(crate) fn add_group(&self, sender: HalfSender) {
        self.senders.lock().insert(sender.client.group().to_owned(), Arc::new(sender));
        self.renewal_due.notify_one();
    }

    pub(crate) async fn run_until(&self, stopped: CancellationToken) {
        let publishing = async {
            self.publish_repeatedly(&stopped).await;
            // This pass needs no lease, because a program that stops at once may not have got one yet.
            let groups = self.reachable_groups();
            if !groups.is_empty()
                && let Ok((server, _)) = Box::pin(self.check_database()).await
            {
                let _ = self.publish_ready_rows(&Leases { groups, server }, false).await;
            }
        };
        let late = async {
            stopped.cancelled().await;
            sleep(SHUTDOWN_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            () = Box::pin(self.count_repeatedly()) => {}
            () = Box::pin(self.renew_repeatedly()) => {}
            () = Box::pin(self.retry_repeatedly()) => {}
            () = Box::pin(publishing) => {}
            () = late => {}
        }
        let _ = timeout(SHUTDOWN_TIMEOUT, self.release_leases()).await;
    }

    /// Runs a pass over the ready rows, and then over those that waited before it, without a lease. True: a row was handled.
    #[cfg(feature = "simulation")]
    pub(crate) async fn run_once(&self) -> Result<bool, DatabaseError> {
        let groups = Vec::from_iter(self.senders.lock().keys().cloned());
        let leases = Leases { groups, server: String::new() };
        let waiting = self.due_states(&leases.groups, &mut BTreeMap::new()).await?;
        let mut handled = self.publish_ready_rows(&leases, false).await?.handled;
        for (group, state) in waiting {
            handled += self.retry(&leases, group, state, 1).await?;
        }
        Ok(handled > 0)
    }

    /// Returns the groups that a broker knows. A relay that reaches no broker leaves the leases to others.
    fn reachable_groups(&self) -> Vec<String> {
        let senders = self.senders.lock();
        senders.iter().filter(|(_, sender)| sender.client.is_registered()).map(|(group, _)| group.clone()).collect()
    }

    /// Waits until this relay leads.
    async fn held_leases(&self) -> Leases {
        let mut leases = self.leases.subscribe();
        leases.wait_for(|leases| !leases.groups.is_empty()).await.expect("the relay has the sender").clone()
    }

    async fn publish_repeatedly(&self, stopped: &CancellationToken) {
        let mut pacer = Pacer::new(Instant::now());
        while let Some(leases) = stopped.run_until_cancelled(self.held_leases()).await {
            let result = self.publish_ready_rows(&leases, pacer.skips_locked_rows()).await;
            let NextPass { earliest, latest } = pacer.after_pass(result.as_ref().ok(), Instant::now());
            self.record_error(PassKind::Ready, result.err());
            let waiting = async {
                if !earliest.is_zero() {
                    sleep(earliest).await;
                }
                if latest > earliest && timeout(latest - earliest, self.handle.woken.notified()).await.is_ok() {
                    pacer.on_wake(Instant::now());
                }
            };
            stopped.run_until_cancelled(waiting).await;
        }
    }

    async fn publish_ready_rows(&self, leases: &Leases, skips_locked: bool) -> Result<PassResult, DatabaseError> {
        let state = RowState::READY;
        let mut scopes = Vec::new();
        for group in &leases.groups {
            scopes.push(PassScope { group, state: &state, skips_locked, server: &leases.server, concurrency: 1 });
        }
        self.run_passes(scopes).boxed().await
    }

    /// Stores the result of the last pass of this kind in the status.
    fn record_error(&self, kind: PassKind, error: Option<DatabaseError>) {
        let Some(error) = error.filter(|error| !error.is_conflict()) else {
            return self.handle.update(|status| drop(status.pass_errors.remove(&kind)));
        };
        let was_failing = self.handle.status().pass_errors.contains_key(&kind);
        self.handle.update(|status| drop(status.pass_errors.insert(kind, error.to_string())));
        if !was_failing {
            tracing::warn!(%error, "rows of the outbox wait, because the database has failed");
        }
        if !error.is_lock_timeout() {
            self.repeat_trial();
        }
    }

    async fn retry_repeatedly(&self) {
        let mut cursors = BTreeMap::new();
        let mut last_progress = Instant::now();
        loop {
            let leases = self.held_leases().await;
            let result = Box::pin(self.retry_round(&leases, &mut cursors)).await;
            let has_progressed = result.as_ref().is_ok_and(|handled| *handled > 0);
            self.record_error(PassKind::Retry, result.err());
            if has_progressed {
                last_progress = Instant::now();
                continue;
            }
            let pause = pacing::retry_interval(last_progress.elapsed());
            if timeout(pause, self.destination_failed.notified()).await.is_ok() {
                last_progress = Instant::now();
                sleep(pacing::retry_interval(Duration::ZERO)).await;
            }
        }
    }

    /// Returns the number of rows that have left their states.
    async fn retry_round(&self, leases: &Leases, cursors: &mut StateCursors) -> Result<usize, DatabaseError> {
        let due = self.due_states(&leases.groups, cursors).await?;
        let concurrency = due.len().min(CONCURRENT_RETRIES);
        let retries = Vec::from_iter(
            due.into_iter().map(|(group, state)| Box::pin(self.retry(leases, group, state, concurrency))),
        );
        let results: Vec<_> = stream::iter(retries).buffer_unordered(CONCURRENT_RETRIES).collect().await;
        results.into_iter().sum()
    }

    /// Returns each group with the states of its unavailable destinations, and with the states that follow its cursor.
    async fn due_states(
        &self,
        groups: &[String],
        cursors: &mut StateCursors,
    ) -> Result<BTreeSet<(String, RowState)>, DatabaseError> {
        let mut due = BTreeSet::new();
        let mut tx = self.pool.begin(SqlTransactionPurpose::Read).await?;
        for group in groups {
            let mut states = Vec::new();
            // Each kind has its own cursor, so that many blocked order keys do not delay a destination.
            for kind in RowState::RETRIED_KINDS {
                let cursor = (group.clone(), kind);
                let found =
                    outbox::list_states(&mut tx, group, kind, cursors.remove(&cursor), STATES_PER_ROUND).await?;
                if let Some(last) = found.get(STATES_PER_ROUND - 1) {
                    cursors.insert(cursor, last.clone());
                }
                states.extend(found);
            }
            states.extend(self.unavailable.lock().get(group).into_iter().flat_map(BTreeMap::keys).cloned());
            due.extend(states.into_iter().map(|state| (group.clone(), state)));
        }
        tx.commit().await?;
        Ok(due)
    }

    async fn retry(
        &self,
        leases: &Leases,
        group: String,
        state: RowState,
        concurrency: usize,
    ) -> Result<usize, DatabaseError> {
        let scope = PassScope { group: &group, state: &state, skips_locked: true, server: &leases.server, concurrency };
        Ok(self.run_passes(vec![scope]).boxed().await?.handled)
    }
}
