//! Finds out how transactions ended that the caller began, and whose commits the SDK does not see.
//!
//! It looks for their markers in batches, first every few milliseconds and then less often. A marker that stays missing
//! belongs to a transaction that is rolled back or still open. A tombstone tells the two apart, because its insert waits for
//! an open transaction. Only a row leads to a verdict, so the result is the one that a checkback would get.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use mq_client::{CheckResponse, Verdict};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};
use tokio_util::sync::CancellationToken;

use crate::clock;
use crate::database::DatabaseError;
use crate::decision;
use crate::failpoints::reach;
use crate::half::UncommittedMessageGuard;
use crate::half::checkback::{CheckRequest, Checker};
use crate::id::TransactionId;
use crate::marker::{FenceOutcome, MarkerStore};
use crate::tables::marker::MarkerGroupAndTopic;

/// The longest time between two looks for one marker. Below it, the time is a quarter of the marker's age.
const MAX_LOOK_INTERVAL: Duration = Duration::from_millis(200);
/// The shortest time between the starts of two looks.
const LOOK_PAUSE: Duration = Duration::from_millis(2);
/// Transactions that are watched at most. A further one evicts the one that has waited longest, and a checkback settles
/// that. So an open transaction with very many messages keeps no later message out.
const MAX_WATCHED: usize = 100_000;
/// The age from which a missing marker gets a tombstone, and the shortest time between two attempts for one marker.
const FENCE_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time between two attempts for one marker. Each attempt waits for the lock of an open transaction.
const MAX_FENCE_INTERVAL: Duration = Duration::from_secs(30);
/// The pause between two rounds of attempts.
const FENCE_PAUSE: Duration = Duration::from_millis(250);
/// The pause after an error of the database.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How long a stopping watcher waits for transactions that are still open. Checkbacks settle them afterwards.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends the verdict in the background. `Unknown`: the database will never have one.
async fn settle(mut guard: UncommittedMessageGuard, verdict: Verdict) {
    if verdict == Verdict::Unknown {
        return guard.count_verdict(verdict);
    }
    reach("txn-between-commit-and-end");
    guard.count_verdict(verdict);
    let permit = guard.sender().pending_verdicts.clone().acquire_owned().await;
    mq_process::spawn(async move {
        guard.end(verdict).await;
        reach("txn-after-end");
        drop(permit);
    });
}

/// The transactions whose markers the watcher looks for.
#[derive(Default)]
pub(crate) struct WatchList {
    state: Mutex<WatchListState>,
    inserted: Notify,
}

#[derive(Default)]
struct WatchListState {
    watched: BTreeMap<TransactionId, WatchedTransaction>,
    /// The next look of each watched transaction.
    looks: BTreeSet<(Instant, TransactionId)>,
    /// When each watched transaction was inserted.
    arrivals: BTreeSet<(Instant, TransactionId)>,
    /// Calls of `publish_in` that have not inserted their messages yet.
    reserved: usize,
    is_closed: bool,
}

impl WatchListState {
    fn remove(&mut self, id: TransactionId) -> Option<UncommittedMessageGuard> {
        let watched = self.watched.remove(&id)?;
        self.looks.remove(&(watched.next_look, id));
        self.arrivals.remove(&(watched.since, id));
        Some(watched.guard)
    }
}

struct WatchedTransaction {
    guard: UncommittedMessageGuard,
    since: Instant,
    next_look: Instant,
    next_fence: Instant,
}

/// A place in a [`WatchList`]. Its messages are watched from its drop on, so also after a cancelled insert of their marker,
/// which may have happened.
pub(super) struct WatchReservation<'w> {
    list: &'w WatchList,
    pub(super) guard: Option<UncommittedMessageGuard>,
}

impl Drop for WatchReservation<'_> {
    fn drop(&mut self) {
        if let Some(guard) = self.guard.take() {
            self.list.insert(guard);
        }
        self.list.state.lock().reserved -= 1;
    }
}

impl WatchList {
    pub(super) fn reserve(&self) -> WatchReservation<'_> {
        self.state.lock().reserved += 1;
        WatchReservation { list: self, guard: None }
    }

    /// Takes the response to a broker's checkback. A watched transaction without a verdict does not use up its checks.
    fn on_checkback(&self, id: TransactionId, response: CheckResponse) -> CheckResponse {
        match response {
            CheckResponse::Verdict(Verdict::Unknown) if self.contains(id) => return CheckResponse::StillOpen,
            CheckResponse::Verdict(verdict @ (Verdict::Commit | Verdict::Rollback)) => {
                if let Some(guard) = self.remove(id) {
                    guard.count_verdict(verdict);
                }
            }
            _ => {}
        }
        response
    }

    /// Watches a transaction, unless the list is closed.
    fn insert(&self, guard: UncommittedMessageGuard) {
        let id = guard.id();
        let now = clock::instant();
        let mut state = self.state.lock();
        if state.is_closed {
            return;
        }
        let evicted = match state.arrivals.first().copied() {
            Some((_, oldest)) if state.watched.len() >= MAX_WATCHED => state.remove(oldest),
            _ => None,
        };
        let watched = WatchedTransaction { guard, since: now, next_look: now, next_fence: now + FENCE_INTERVAL };
        state.watched.insert(id, watched);
        state.looks.insert((now, id));
        state.arrivals.insert((now, id));
        drop(state);
        drop(evicted);
        self.inserted.notify_one();
    }

    fn contains(&self, id: TransactionId) -> bool {
        self.state.lock().watched.contains_key(&id)
    }

    fn is_empty(&self) -> bool {
        let state = self.state.lock();
        state.watched.is_empty() && state.reserved == 0
    }

    /// Returns the ids that are due for a look, and schedules their next one.
    fn take_due(&self, now: Instant) -> Vec<TransactionId> {
        let mut due = Vec::new();
        let mut state = self.state.lock();
        let WatchListState { watched, looks, .. } = &mut *state;
        while let Some((_, id)) = looks.first().copied().filter(|(next_look, _)| *next_look <= now) {
            looks.pop_first();
            due.push(id);
        }
        for &id in &due {
            let watched = watched.get_mut(&id).expect("only watched transactions have a look");
            watched.next_look = now + ((now - watched.since) / 4).clamp(LOOK_PAUSE, MAX_LOOK_INTERVAL);
            looks.insert((watched.next_look, id));
        }
        due
    }

    fn next_look(&self) -> Option<Instant> {
        self.state.lock().looks.first().map(|(next_look, _)| *next_look)
    }

    fn take_due_fences(&self, due_at: Option<Instant>) -> Vec<(TransactionId, String)> {
        let (now, mut state) = (clock::instant(), self.state.lock());
        let due = state.watched.iter_mut().filter(|(_, watched)| due_at.is_none_or(|time| watched.next_fence <= time));
        let schedule = |(id, watched): (&TransactionId, &mut WatchedTransaction)| {
            watched.next_fence = now + ((now - watched.since) / 2).clamp(FENCE_INTERVAL, MAX_FENCE_INTERVAL);
            (*id, watched.guard.topic().to_owned())
        };
        due.map(schedule).collect()
    }

    fn remove(&self, id: TransactionId) -> Option<UncommittedMessageGuard> {
        self.state.lock().remove(id)
    }

    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.looks.clear();
        state.arrivals.clear();
        let open = std::mem::take(&mut state.watched);
        drop(state);
        drop(open);
    }
}

/// Passes the responses of a checker through a [`WatchList`].
#[derive(Clone)]
pub(crate) struct WatchedChecker<C> {
    checker: C,
    list: Arc<WatchList>,
}

impl<C> WatchedChecker<C> {
    pub(crate) fn new(checker: C, list: Arc<WatchList>) -> Self {
        Self { checker, list }
    }
}

impl<C: Checker> Checker for WatchedChecker<C> {
    async fn check(&self, group: &str, request: CheckRequest) -> CheckResponse {
        let id = request.transaction_id;
        let response = self.checker.check(group, request).await;
        self.list.on_checkback(id, response)
    }
}

/// Finds the verdicts for the transactions of a [`WatchList`].
#[derive(Clone)]
pub(crate) struct MarkerWatcher {
    list: Arc<WatchList>,
    markers: MarkerStore,
}

impl MarkerWatcher {
    pub(crate) fn new(list: Arc<WatchList>, markers: &MarkerStore) -> Self {
        Self { list, markers: markers.clone() }
    }

    pub(crate) async fn run_until(self, stopped: CancellationToken) {
        let last_round = async {
            stopped.run_until_cancelled(self.fence_repeatedly()).await;
            let drained = async {
                self.fence_all().await;
                while !self.list.is_empty() {
                    sleep(LOOK_PAUSE).await;
                }
            };
            let _ = timeout(SHUTDOWN_TIMEOUT, drained).await;
        };
        tokio::select! {
            () = self.look_repeatedly() => {}
            () = last_round => {}
        }
        self.list.close();
    }

    async fn look_repeatedly(&self) {
        let mut pause_start = Instant::now();
        loop {
            let inserted = self.list.inserted.notified();
            match self.list.next_look() {
                Some(next_look) => drop(timeout_at(next_look, inserted).await),
                None => {
                    inserted.await;
                    pause_start = Instant::now();
                }
            }
            // A transaction needs a moment to commit, and more markers gather for one query.
            sleep_until(pause_start + LOOK_PAUSE).await;
            pause_start = Instant::now();
            if let Err(error) = self.look().await {
                tracing::warn!(%error, "markers could not be read, so the messages of committed transactions wait");
                sleep(RETRY_DELAY).await;
            }
        }
    }

    async fn fence_repeatedly(&self) {
        loop {
            sleep(FENCE_PAUSE).await;
            self.fence(Some(clock::instant())).await;
        }
    }

    /// Looks for the rows that are due, and settles the transaction of each one that it finds.
    pub(crate) async fn look(&self) -> Result<(), DatabaseError> {
        let due = self.list.take_due(clock::instant());
        if due.is_empty() {
            return Ok(());
        }
        for (id, state) in self.markers.confirmed_states(&due).await? {
            if let Some(guard) = self.list.remove(id) {
                settle(guard, decision::verdict_for(state)).await;
            }
        }
        Ok(())
    }

    pub(crate) async fn fence_all(&self) {
        self.fence(None).await;
    }

    /// Tries to insert the tombstones that are due at this time, or all. The next look finds them.
    async fn fence(&self, due_at: Option<Instant>) {
        for (id, topic) in self.list.take_due_fences(due_at) {
            self.fence_one(id, topic).await;
        }
    }

    async fn fence_one(&self, id: TransactionId, topic: String) {
        if !self.list.contains(id) || !self.markers.may_fence(id) {
            return;
        }
        let owner = MarkerGroupAndTopic { group: self.markers.group(), topic: &topic };
        match self.markers.fence(id, owner).await {
            Ok(FenceOutcome::Inserted | FenceOutcome::NotInserted) => {}
            Ok(FenceOutcome::BeforeHorizon) => self.leave_to_checkback(id).await,
            Err(error) if !(error.is_lock_timeout() || error.is_conflict() || error.is_outage()) => {
                tracing::warn!(%id, %error, "no tombstone could be inserted, so the half message stays open");
            }
            Err(error) => tracing::debug!(%id, %error, "no tombstone was inserted: the transaction may still be open"),
        }
    }

    /// Stops watching a transaction that will never have a row. Its checks count from now on, so the broker parks it.
    async fn leave_to_checkback(&self, id: TransactionId) {
        let Some(guard) = self.list.remove(id) else { return };
        tracing::warn!(%id, "outcome in doubt: the transaction is older than the horizon, so its missing marker proves nothing");
        settle(guard, Verdict::Unknown).await;
    }
}
