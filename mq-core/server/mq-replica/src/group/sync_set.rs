//! Decides what a group's master has committed, who joins or leaves the in-sync set, and when the master steps down:
//! rules 10 to 13 of `docs/internals/replication.md`. Pure: the caller passes the time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mq_protocol::group::{GroupCommand, GroupState, SlaveProgress};
use mq_protocol::ids::{Incarnation, LogOffset, ReplicaId};

use crate::progress::ReplicationProgress;

/// A slave whose connection has ended leaves the set after this time.
const RECONNECT_TIMEOUT: Duration = Duration::from_millis(100);

/// One connection of a slave. What it has acknowledged ends with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlaveConnectionId {
    slave: ReplicaId,
    number: u64,
}

/// Numbers the rounds with which a master makes sure that it has no successor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeadershipCheckNumber(pub u64);

/// How far the master's own log has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MasterLogOffsets {
    pub durable: LogOffset,
    pub end: LogOffset,
}

#[derive(Clone, Debug)]
struct SlaveState {
    link: SlaveConnectionId,
    incarnation: Incarnation,
    progress: ReplicationProgress,
    round: LeadershipCheckNumber,
}

/// What a master knows during one epoch.
#[derive(Clone, Debug)]
pub struct SyncStateTracker {
    own: ReplicaId,
    /// The end of the epoch's first record.
    opened: LogOffset,
    max_lag: Duration,
    /// The group as the controller has confirmed it.
    state: GroupState,
    /// The set that the master has asked for in this version of the group.
    undecided: Option<BTreeMap<ReplicaId, Incarnation>>,
    slaves: BTreeMap<ReplicaId, SlaveState>,
    /// When replicas that do not keep up have to leave the set.
    due: BTreeMap<ReplicaId, Duration>,
    links: u64,
    log: MasterLogOffsets,
    committed: LogOffset,
    /// When the committed mark last moved, or had nothing to wait for.
    moved_at: Duration,
    round: LeadershipCheckNumber,
}

impl SyncStateTracker {
    /// `state` names `own` as the master. `committed` is what it knows from earlier masters.
    #[must_use]
    pub fn new(
        own: ReplicaId,
        state: GroupState,
        committed: LogOffset,
        opened: LogOffset,
        max_lag: Duration,
        now: Duration,
    ) -> Self {
        let due = state.in_sync.iter().map(|id| (*id, now + max_lag)).collect();
        let (undecided, slaves, links, log, round) = Default::default();
        Self { own, opened, max_lag, state, undecided, slaves, due, links, log, committed, moved_at: now, round }
    }

    /// Takes a state of the group. One of another epoch, or an old one, changes nothing.
    pub fn confirmed(&mut self, state: &GroupState) {
        if state.epoch == self.state.epoch && state.version > self.state.version {
            self.state = state.clone();
            self.undecided = None;
        }
    }

    /// Adds a slave that has completed the handshake. It replaces the slave's earlier connection.
    pub fn connected(&mut self, slave: ReplicaId, incarnation: Incarnation) -> SlaveConnectionId {
        self.links += 1;
        let link = SlaveConnectionId { slave, number: self.links };
        self.slaves.insert(
            slave,
            SlaveState {
                link,
                incarnation,
                progress: ReplicationProgress::at(LogOffset::ZERO),
                round: LeadershipCheckNumber(0),
            },
        );
        link
    }

    /// Notes what a slave has on its disk, and the newest round that it has seen. Returns false if another connection
    /// has replaced this one. The caller then closes it: the other one may be a dead connection whose handshake came
    /// late.
    #[must_use]
    pub fn on_ack(&mut self, link: SlaveConnectionId, durable: LogOffset, round: LeadershipCheckNumber) -> bool {
        let Some(slave) = self.slaves.get_mut(&link.slave).filter(|slave| slave.link == link) else { return false };
        slave.progress.acknowledged = slave.progress.acknowledged.max(durable);
        slave.round = slave.round.max(round);
        true
    }

    pub fn ended(&mut self, link: SlaveConnectionId, now: Duration) {
        if self.slaves.get(&link.slave).is_some_and(|slave| slave.link == link) {
            self.slaves.remove(&link.slave);
            self.due.entry(link.slave).or_insert(now + RECONNECT_TIMEOUT);
        }
    }

    /// Moves the committed mark.
    pub fn decide(&mut self, log: MasterLogOffsets, now: Duration) {
        let was_idle = self.committed >= self.log.end;
        self.log = log;
        for (id, slave) in &mut self.slaves {
            slave.progress.review(log.end, self.max_lag, now);
            if slave.progress.keeps_up {
                self.due.remove(id);
            } else {
                self.due.entry(*id).or_insert(now + self.max_lag.saturating_sub(slave.progress.lag(now)));
            }
        }
        // Under load a master is always ahead of a slave that it does not wait for, so such a slave could never join.
        let keeping_up = self.slaves.values().filter(|slave| slave.progress.keeps_up);
        let everywhere = keeping_up.map(|slave| slave.progress.acknowledged).fold(log.durable, Ord::min);
        let counted = self.min_over_set(everywhere, |slave| slave.progress.acknowledged).filter(|_| self.has_min());
        let committed = counted.map_or(self.committed, |counted| counted.max(self.committed));
        if was_idle || committed > self.committed {
            self.moved_at = now;
        }
        self.committed = committed;
    }

    /// Returns the smallest value of the master and of all slaves that may be in the set. `None`: one is not connected.
    fn min_over_set<T: Ord>(&self, own: T, of: impl Fn(&SlaveState) -> T) -> Option<T> {
        let proposed = self.undecided.iter().flat_map(BTreeMap::keys);
        let mut counted = self.state.in_sync.iter().chain(proposed).filter(|id| **id != self.own);
        counted.try_fold(own, |min, id| Some(min.min(of(self.slaves.get(id)?))))
    }

    /// Returns true if the confirmed set is large enough to commit.
    #[must_use]
    pub fn has_min(&self) -> bool {
        self.state.in_sync.len() >= self.state.min
    }

    #[must_use]
    pub fn committed(&self) -> LogOffset {
        self.committed
    }

    /// Returns the command to send to the controller. It stays the same until the group has another version.
    pub fn next_command(&mut self, now: Duration) -> Option<GroupCommand> {
        if self.undecided.is_none() {
            let wanted = self.wanted(now);
            let incarnation = |id: ReplicaId| Some((id, self.state.replicas.get(&id)?.incarnation));
            self.undecided =
                (wanted != self.state.in_sync).then(|| wanted.into_iter().filter_map(incarnation).collect());
        }
        let in_sync = self.undecided.clone()?;
        Some(GroupCommand::Change { version: self.state.version, master: self.own, in_sync })
    }

    fn wanted(&self, now: Duration) -> BTreeSet<ReplicaId> {
        let mut wanted = self.state.in_sync.clone();
        wanted.extend(self.slaves.iter().filter(|(_, slave)| self.may_join(slave)).map(|(id, _)| *id));
        for (id, due) in &self.due {
            if *id != self.own && *due <= now && wanted.len() > self.state.min {
                wanted.remove(id);
            }
        }
        wanted
    }

    fn may_join(&self, slave: &SlaveState) -> bool {
        let is_known =
            self.state.replicas.get(&slave.link.slave).is_some_and(|known| known.incarnation == slave.incarnation);
        let needed = self.committed.max(self.opened);
        is_known && slave.progress.keeps_up && slave.progress.acknowledged >= needed
    }

    /// Begins a round, which the next frames carry to the slaves.
    pub fn begin_round(&mut self) -> LeadershipCheckNumber {
        self.round.0 += 1;
        self.round
    }

    #[must_use]
    pub fn round(&self) -> LeadershipCheckNumber {
        self.round
    }

    /// Returns the newest round at whose beginning this master showed everything that any master had committed.
    #[must_use]
    pub fn confirmed_round(&self) -> LeadershipCheckNumber {
        let acknowledged = self.min_over_set(self.round, |slave| slave.round);
        acknowledged.filter(|_| self.committed >= self.opened).unwrap_or_default()
    }

    /// Returns true if nothing was committed for long, and one of the `candidates` that the controller sees might do
    /// better: either the master's own disk hangs, or the master does not reach that replica.
    #[must_use]
    pub fn should_resign(&self, candidates: &BTreeSet<ReplicaId>, now: Duration) -> bool {
        let is_stalled = self.committed < self.log.end && now > self.moved_at + 2 * self.max_lag;
        let has_own_fault = self.log.durable <= self.committed;
        let mut others = self.state.in_sync.intersection(candidates).filter(|id| **id != self.own);
        is_stalled && others.any(|id| has_own_fault || !self.slaves.contains_key(id))
    }

    #[must_use]
    pub fn slaves(&self, now: Duration) -> BTreeMap<ReplicaId, SlaveProgress> {
        let report = |progress: &ReplicationProgress| SlaveProgress {
            acknowledged: progress.acknowledged,
            lag_ms: progress.lag(now).as_millis() as u64,
        };
        self.slaves.iter().map(|(id, slave)| (*id, report(&slave.progress))).collect()
    }
}
