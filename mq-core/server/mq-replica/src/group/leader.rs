//! A replica's side as the master of one epoch: it accepts slaves, moves the store's committed mark as
//! [`SyncStateTracker`] decides, and asks the controller to change the in-sync set.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use mq_net::Listener;
use mq_protocol::group::{EpochStart, SlaveProgress};
use mq_protocol::ids::{Epoch, LogOffset, ReplicaId};
use mq_protocol::random::random_u64;
use mq_store::Store;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;
use tracing::{debug, info, warn};

use super::controller::RETRY_DELAY;
use super::{LeadershipCheckNumber, MasterLogOffsets, Member, Role, SyncStateTracker, sender};
use crate::durable;

/// Limit of connections from slaves. Further ones wait.
const MAX_SLAVES: usize = 32;
/// How often the slaves' lag is looked at.
pub(super) const TICK: Duration = Duration::from_millis(50);

/// Why a master has to stop leading.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StepDownReason {
    #[error("the controller no longer names it")]
    Deposed,
    #[error("it cannot commit, and another replica may be able to")]
    Stalled,
    #[error("an operator wants replica {0} to lead")]
    Transfer(ReplicaId),
}

/// Limit of the slaves whose settings a master remembers. A replaced disk gets a higher id.
const MAX_REPORTING_SLAVES: usize = 16;

pub struct Leader {
    pub(super) member: Arc<Member>,
    pub(super) store: Store,
    pub(super) epoch: Epoch,
    /// Wakes the senders: the log has grown, or a round has begun.
    pub(super) wakeup: watch::Sender<()>,
    durable: watch::Receiver<LogOffset>,
    set: Mutex<SyncStateTracker>,
    confirmed: watch::Sender<LeadershipCheckNumber>,
    command_due: Notify,
    /// The master's clock. It stands still with this process, so that slaves are not blamed for such a pause.
    ticks: AtomicU64,
    /// A copy of [`SyncStateTracker::has_min`], because each send asks for it.
    has_min: AtomicBool,
    slave_settings: Mutex<BTreeMap<ReplicaId, Vec<String>>>,
}

impl Leader {
    /// Begins an epoch: notes it on disk, and lets the store take appends. `append_first` writes the epoch's first
    /// records. `None`: the epoch is over already. It waits for the disk.
    pub fn open(
        member: Arc<Member>,
        store: Store,
        epoch: Epoch,
        append_first: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<Option<Arc<Self>>> {
        let membership = member.membership.borrow().clone();
        let (Some(own), Some(state)) = (membership.registration(), membership.state()) else { return Ok(None) };
        if membership.role() != (Role::Lead { epoch }) {
            return Ok(None);
        }
        // After a crash, the log must not end before its last epoch begins.
        store.flush().map_err(io::Error::other)?;
        let opened = EpochStart { epoch, start: store.end(), nonce: random_u64() };
        assert!(store.is_follower(), "a master saves its epoch before it appends");
        assert!(opened.start <= store.durable(), "an epoch begins within the durable log: {opened:?}");
        member.identity.change(|identity| identity.epochs.open(opened))?;
        member.set_problem(None);
        let (durable, wakeup) = (durable::watch(&store), watch::Sender::new(()));
        let wakes = wakeup.clone();
        store.begin_appends(move || wakes.send_replace(()));
        append_first()?;
        let set = SyncStateTracker::new(
            own.id,
            state.clone(),
            store.high_watermark(),
            store.end(),
            member.options.max_lag,
            Duration::ZERO,
        );
        Ok(Some(Arc::new(Self {
            has_min: set.has_min().into(),
            set: Mutex::new(set),
            confirmed: watch::Sender::default(),
            command_due: Notify::new(),
            ticks: AtomicU64::new(0),
            slave_settings: Mutex::default(),
            member,
            store,
            epoch,
            wakeup,
            durable,
        })))
    }

    pub(super) fn note_slave_settings(&self, id: ReplicaId, settings: Vec<String>) {
        let mut all = self.slave_settings.lock();
        all.insert(id, settings);
        if all.len() > MAX_REPORTING_SLAVES {
            all.pop_first();
        }
    }

    /// Returns the settings that slaves have reported in this epoch, as `key=value`.
    #[must_use]
    pub fn slave_settings(&self) -> Vec<String> {
        self.slave_settings.lock().values().flatten().cloned().collect()
    }

    /// Serves slaves and commits, until it is dropped.
    pub async fn run(self: &Arc<Self>, slaves: &Listener) {
        tokio::join!(self.accept(slaves), self.commit(), self.tick(), self.change_set());
    }

    /// Completes when this master has to stop leading.
    pub async fn must_step_down(&self) -> StepDownReason {
        let mut membership = self.member.membership();
        loop {
            let (role, successor) = {
                let known = membership.borrow_and_update();
                (known.role(), known.state().and_then(|state| state.successor))
            };
            if role != (Role::Lead { epoch: self.epoch }) {
                return StepDownReason::Deposed;
            }
            if let Some(successor) = successor {
                return StepDownReason::Transfer(successor);
            }
            let candidates = self.member.candidates();
            if self.set.lock().should_resign(&candidates, self.now()) {
                return StepDownReason::Stalled;
            }
            let _ = tokio::time::timeout(2 * TICK, membership.changed()).await;
        }
    }

    /// Completes when the controller no longer names this master.
    pub async fn is_deposed(&self) {
        let _ = self.member.membership().wait_for(|known| known.role() != Role::Lead { epoch: self.epoch }).await;
    }

    async fn accept(self: &Arc<Self>, listener: &Listener) {
        let leader = self.clone();
        let serve = move |stream, peer| sender::serve(leader.clone(), stream, peer);
        self.member.options.port.run(listener, MAX_SLAVES, serve).await;
    }

    async fn commit(&self) {
        let mut durable = self.durable.clone();
        let mut membership = self.member.membership();
        membership.mark_changed();
        loop {
            tokio::select! {
                _ = durable.changed() => self.decide(|_| ()),
                _ = membership.changed() => {
                    let state = self.member.state();
                    self.decide(|set| state.iter().for_each(|state| set.confirmed(state)));
                }
            }
        }
    }

    async fn tick(&self) {
        loop {
            sleep(TICK).await;
            self.ticks.fetch_add(1, Ordering::Relaxed);
            self.decide(|_| ());
            self.command_due.notify_one();
        }
    }

    async fn change_set(&self) {
        loop {
            self.command_due.notified().await;
            let Some(command) = self.set.lock().next_command(self.now()) else { continue };
            match self.member.propose(command).await {
                Ok(decision) => {
                    let Some(state) = decision.state else { continue };
                    if decision.rejection.is_none() {
                        let ids: Vec<String> = state.in_sync.iter().map(ToString::to_string).collect();
                        info!(in_sync = ids.join(","), min = state.min, "the in-sync set has changed");
                        if state.in_sync.len() == 1 {
                            warn!("the master is alone in the in-sync set, so new messages have one copy");
                        }
                    }
                    self.decide(|set| set.confirmed(&state));
                    self.member.update(|membership| membership.on_state(state));
                }
                Err(errors) => {
                    debug!(errors, "the controller has not responded to a change of the in-sync set");
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    pub(super) fn now(&self) -> Duration {
        Duration::from_millis(self.ticks.load(Ordering::Relaxed) * TICK.as_millis() as u64)
    }

    /// Applies `update` to the set, and carries out its decision.
    pub(super) fn decide<R>(&self, update: impl FnOnce(&mut SyncStateTracker) -> R) -> R {
        let mut set = self.set.lock();
        let before = set.committed();
        let result = update(&mut set);
        let durable = self.store.durable();
        set.decide(MasterLogOffsets { durable, end: self.store.end() }, self.now());
        self.has_min.store(set.has_min(), Ordering::Relaxed);
        let committed = set.committed();
        if committed != before {
            assert!((before..=durable).contains(&committed), "the mark {committed} lies within {before}..={durable}");
            assert!(set.has_min(), "a commit needs the minimum of replicas in the in-sync set");
            self.store.set_committed(committed);
        }
        let confirmed = set.confirmed_round();
        self.confirmed.send_if_modified(|known| {
            let is_newer = confirmed > *known;
            *known = confirmed.max(*known);
            is_newer
        });
        result
    }

    /// Returns what the next frame tells a slave.
    pub(super) fn marks(&self) -> (LogOffset, LeadershipCheckNumber) {
        let set = self.set.lock();
        (set.committed(), set.round())
    }

    /// Completes once all replicas that could succeed this master have acknowledged a frame that left after this call.
    /// No other master had committed anything by then that this one does not show. It never completes on a deposed
    /// master.
    pub async fn confirm(&self) {
        let round = self.decide(SyncStateTracker::begin_round);
        self.wakeup.send_replace(());
        let _ = self.confirmed.subscribe().wait_for(|confirmed| *confirmed >= round).await;
    }

    /// Returns false while the in-sync set is too small to commit.
    #[must_use]
    pub fn has_min(&self) -> bool {
        self.has_min.load(Ordering::Relaxed)
    }

    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the connected slaves.
    #[must_use]
    pub fn slaves(&self) -> BTreeMap<ReplicaId, SlaveProgress> {
        self.set.lock().slaves(self.now())
    }
}
