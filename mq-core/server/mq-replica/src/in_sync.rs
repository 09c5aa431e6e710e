//! Decides which slaves are in sync, and how far the log is committed. Pure: the caller passes the time.
//!
//! The master waits for every slave that keeps up. Such a slave is *in sync* once it has every committed byte. The
//! master waits for it before that, because under load it would otherwise never reach the committed mark.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use mq_protocol::ids::LogOffset;

use crate::progress::ReplicationProgress;

/// Limit of remembered ends of syncs. Beyond it, the newest syncs are committed together.
const MAX_ENDS: usize = 4096;

/// What a master waits for. The numbers of replicas include the master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaAckPolicy {
    /// True for a SYNC_MASTER. An ASYNC_MASTER commits what is on its own disk.
    pub waits: bool,
    /// Nothing is committed with fewer replicas in sync (`minInSyncReplicas`).
    pub min_replicas: usize,
    /// Producers are told if fewer replicas have their message (`inSyncReplicas`). `None`: 1 until a slave has been
    /// connected, and 2 from then on.
    pub wanted_replicas: Option<usize>,
    /// A slave keeps up while it acknowledges bytes within this time (`haMaxTimeSlaveNotCatchup`).
    pub max_lag: Duration,
}

pub(crate) struct InSyncTracker {
    rules: ReplicaAckPolicy,
    durable: LogOffset,
    committed: LogOffset,
    fully_copied: LogOffset,
    /// The durable marks above the committed one. Each is the end of an append, and Apache's slave acknowledges any
    /// byte.
    ends: VecDeque<LogOffset>,
    /// The slaves by their connections, because they tell no name.
    slaves: BTreeMap<SocketAddr, ReplicationProgress>,
    /// True once a slave has been connected, also before this start.
    has_seen_slave: bool,
}

impl InSyncTracker {
    pub(crate) fn new(rules: ReplicaAckPolicy, committed: LogOffset, has_seen_slave: bool) -> Self {
        let (ends, slaves) = Default::default();
        Self { rules, durable: committed, committed, fully_copied: committed, ends, slaves, has_seen_slave }
    }

    /// Adds a slave that asks for the log from `start`. That request confirms no new bytes, because a slave also sends
    /// it to compare a log that may have diverged.
    pub(crate) fn connected(&mut self, slave: SocketAddr, start: LogOffset) {
        self.has_seen_slave = true;
        self.on_ack(slave, if self.rules.waits { start.min(self.fully_copied) } else { start });
    }

    /// Notes how much of the log a slave has. It counts from the next [`InSyncTracker::decide`].
    pub(crate) fn on_ack(&mut self, from: SocketAddr, acknowledged: LogOffset) {
        let slave = self.slaves.entry(from).or_insert(ReplicationProgress::at(acknowledged));
        slave.acknowledged = slave.acknowledged.max(acknowledged);
    }

    pub(crate) fn ended(&mut self, slave: SocketAddr) {
        self.slaves.remove(&slave);
    }

    /// Moves the committed mark. `durable` is the mark of the master's own disk.
    pub(crate) fn decide(&mut self, durable: LogOffset, now: Duration) {
        if durable > self.durable {
            self.durable = durable;
            self.ends.truncate(MAX_ENDS - 1);
            self.ends.push_back(durable);
        }
        self.slaves.values_mut().for_each(|slave| slave.review(self.durable, self.rules.max_lag, now));
        let replicas = self.replicas();
        if self.rules.waits && replicas < self.rules.min_replicas {
            return;
        }
        let awaited = self.slaves.values().filter(|slave| self.rules.waits && slave.keeps_up);
        let everywhere = awaited.map(|slave| slave.acknowledged).fold(self.durable, Ord::min);
        while let Some(end) = self.ends.pop_front_if(|end| *end <= everywhere) {
            self.committed = end;
        }
        if replicas >= self.rules.wanted_replicas.unwrap_or(1 + usize::from(self.has_seen_slave)) {
            self.fully_copied = self.committed;
        }
    }

    pub(crate) fn committed(&self) -> LogOffset {
        self.committed
    }

    /// How far the wanted number of replicas has had the log.
    pub(crate) fn fully_copied(&self) -> LogOffset {
        self.fully_copied
    }

    /// Counts the master and the slaves that are in sync.
    pub(crate) fn replicas(&self) -> usize {
        1 + self.slaves.values().filter(|slave| self.is_in_sync(slave)).count()
    }

    pub(crate) fn is_in_sync(&self, slave: &ReplicationProgress) -> bool {
        slave.keeps_up && (!self.rules.waits || slave.acknowledged >= self.committed)
    }

    pub(crate) fn slaves(&self) -> &BTreeMap<SocketAddr, ReplicationProgress> {
        &self.slaves
    }
}

#[cfg(test)]
mod tests;
