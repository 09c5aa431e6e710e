//! Turns heartbeats into knowledge of who lives. The time is a parameter, and nothing here sends or stores anything.
//!
//! Every name server keeps this table, so that a new leader of the controller need not begin to listen first.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mq_protocol::group::{GroupState, Replica, ReplicaHeartbeat};
use mq_protocol::ids::{Incarnation, LogOffset, ReplicaId};

use crate::state::ControllerState;

/// By default a replica is dead after this long without a heartbeat.
pub const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(1);
/// A replica is dead this long after its connection has ended, unless it is back on another one.
pub const RECONNECT_TIMEOUT: Duration = Duration::from_millis(100);
/// How long the controller waits for the first heartbeat of a replica, and for the replicas of a group without a
/// master.
pub const STARTUP_TIMEOUT: Duration = Duration::from_secs(3);
/// The caller has to pass the time at least this often.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A longer gap shows that this process did not run. Heartbeats may wait unread in its sockets.
const STALL_THRESHOLD: Duration = Duration::from_millis(300);
/// A stall counts as this much time, so that a name server which stalls all the time still notices a death in the end.
const STALL_CREDIT: Duration = Duration::from_millis(50);

/// Numbers a name server's connections in the order in which it accepted them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

/// What the heartbeats say about one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Liveness {
    /// The replica or this name server has just started, and no heartbeat has come yet.
    Expected,
    Alive(ReplicaHealth),
    /// The registered process is dead. Another one sends heartbeats and has not registered yet.
    Starting,
    Dead,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaHealth {
    pub up_for: Duration,
    pub end: LogOffset,
    pub can_lead: bool,
    pub is_full: bool,
    /// Its connection has ended, or half of the heartbeat timeout has passed.
    pub is_suspect: bool,
}

/// One group as the heartbeats show it now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupLiveness {
    pub replicas: BTreeMap<ReplicaId, Liveness>,
    /// The last master that this name server has seen.
    pub last_master: Option<ReplicaId>,
    /// For how long the group has had no master.
    pub vacant_for: Duration,
    /// For how long the group has had its present successor.
    pub successor_for: Duration,
}

impl GroupLiveness {
    #[must_use]
    pub fn liveness(&self, id: ReplicaId) -> Liveness {
        self.replicas.get(&id).copied().unwrap_or(Liveness::Dead)
    }

    #[must_use]
    pub fn health(&self, id: ReplicaId) -> Option<ReplicaHealth> {
        if let Liveness::Alive(health) = self.liveness(id) { Some(health) } else { None }
    }

    /// A suspect replica is no candidate: a name server that is cut off loses all heartbeats at nearly the same time.
    #[must_use]
    pub fn is_candidate(&self, id: ReplicaId) -> bool {
        self.health(id).is_some_and(|health| health.can_lead && !health.is_suspect)
    }

    #[must_use]
    pub fn has_room(&self, id: ReplicaId) -> bool {
        self.health(id).is_some_and(|health| !health.is_full)
    }

    /// Returns the candidates for which a master would step down.
    #[must_use]
    pub fn candidates(&self) -> BTreeSet<ReplicaId> {
        self.replicas.keys().copied().filter(|id| self.is_candidate(*id) && self.has_room(*id)).collect()
    }

    /// Returns the replicas that report a full disk.
    #[must_use]
    pub fn full(&self) -> BTreeSet<ReplicaId> {
        self.replicas.keys().copied().filter(|id| self.health(*id).is_some_and(|health| health.is_full)).collect()
    }

    #[must_use]
    pub fn alive(&self) -> BTreeSet<ReplicaId> {
        self.replicas.keys().copied().filter(|id| self.health(*id).is_some()).collect()
    }
}

/// The heartbeats of all groups. It has rows only for the replicas of the controller's state, which bounds it.
#[derive(Clone, Debug)]
pub struct HeartbeatTable {
    heartbeat_timeout: Duration,
    /// The caller's time at the last call.
    last_call: Duration,
    /// The time for which this process has run, without its stalls. All times in the rows are on this clock.
    awake: Duration,
    groups: BTreeMap<String, GroupHeartbeats>,
}

#[derive(Clone, Debug, Default)]
struct GroupHeartbeats {
    replicas: BTreeMap<ReplicaId, ReplicaHeartbeats>,
    last_master: Option<ReplicaId>,
    vacant_since: Option<Duration>,
    successor_since: Option<(ReplicaId, Duration)>,
}

#[derive(Clone, Debug)]
struct ReplicaHeartbeats {
    incarnation: Incarnation,
    expected_since: Duration,
    last: Option<LastHeartbeat>,
    /// The last heartbeat with another incarnation, or with none.
    unregistered_at: Option<Duration>,
}

#[derive(Clone, Copy, Debug)]
struct LastHeartbeat {
    at: Duration,
    up_since: Duration,
    connection: ConnectionId,
    closed_at: Option<Duration>,
    end: LogOffset,
    can_lead: bool,
    is_full: bool,
}

impl LastHeartbeat {
    fn is_alive(&self, now: Duration, timeout: Duration) -> bool {
        now - self.at < timeout && self.closed_at.is_none_or(|closed| now - closed < RECONNECT_TIMEOUT)
    }
}

impl Default for HeartbeatTable {
    fn default() -> Self {
        Self::new(HEARTBEAT_TIMEOUT)
    }
}

impl HeartbeatTable {
    #[must_use]
    pub fn new(heartbeat_timeout: Duration) -> Self {
        Self { heartbeat_timeout, last_call: Duration::ZERO, awake: Duration::ZERO, groups: BTreeMap::new() }
    }

    /// Notes a heartbeat. One from a group or a directory that `state` lacks is ignored.
    pub fn on_heartbeat(
        &mut self,
        state: &ControllerState,
        heartbeat: &ReplicaHeartbeat,
        connection: ConnectionId,
        now: Duration,
    ) {
        let now = self.advance(now);
        let Some(group) = state.group(&heartbeat.group) else { return };
        let Some((id, _)) = group.replica_with(heartbeat.token) else { return };
        let timeout = self.heartbeat_timeout;
        if let Some(row) = self.follow(&heartbeat.group, group).replicas.get_mut(&id) {
            row.on_heartbeat(heartbeat, connection, now, timeout);
        }
    }

    /// Returns true if a replica has sent its heartbeats over this connection.
    pub fn closed(&mut self, connection: ConnectionId, now: Duration) -> bool {
        let now = self.advance(now);
        let rows = self.groups.values_mut().flat_map(|group| group.replicas.values_mut());
        let mut has_carried_one = false;
        for beat in rows.filter_map(|row| row.last.as_mut()).filter(|beat| beat.connection == connection) {
            beat.closed_at = Some(now);
            has_carried_one = true;
        }
        has_carried_one
    }

    /// Drops the rows of deleted groups.
    pub fn retain_groups(&mut self, state: &ControllerState) {
        self.groups.retain(|name, _| state.group(name).is_some());
    }

    pub fn observe(&mut self, name: &str, group: &GroupState, now: Duration) -> GroupLiveness {
        let now = self.advance(now);
        let timeout = self.heartbeat_timeout;
        let row = self.follow(name, group);
        GroupLiveness {
            replicas: row.replicas.iter().map(|(id, replica)| (*id, replica.liveness(now, timeout))).collect(),
            last_master: row.last_master,
            vacant_for: row.vacant_since.map_or(Duration::ZERO, |since| now - since),
            successor_for: row.successor_since.map_or(Duration::ZERO, |(_, since)| now - since),
        }
    }

    fn advance(&mut self, now: Duration) -> Duration {
        let gap = now.saturating_sub(self.last_call);
        self.last_call = self.last_call.max(now);
        self.awake += if gap > STALL_THRESHOLD { STALL_CREDIT } else { gap };
        self.awake
    }

    /// Brings a group's rows up to its state.
    fn follow(&mut self, name: &str, group: &GroupState) -> &mut GroupHeartbeats {
        let now = self.awake;
        let row = self.groups.entry(name.to_owned()).or_default();
        row.replicas
            .retain(|id, row| group.replicas.get(id).is_some_and(|replica| replica.incarnation == row.incarnation));
        for (id, replica) in &group.replicas {
            row.replicas.entry(*id).or_insert_with(|| ReplicaHeartbeats::expected(replica, now));
        }
        row.last_master = group.master.or(row.last_master);
        row.vacant_since = group.master.is_none().then(|| row.vacant_since.unwrap_or(now));
        let before = row.successor_since;
        row.successor_since = group.successor.map(|id| before.filter(|(held, _)| *held == id).unwrap_or((id, now)));
        row
    }
}

impl ReplicaHeartbeats {
    fn expected(replica: &Replica, now: Duration) -> Self {
        Self { incarnation: replica.incarnation, expected_since: now, last: None, unregistered_at: None }
    }

    fn on_heartbeat(
        &mut self,
        heartbeat: &ReplicaHeartbeat,
        connection: ConnectionId,
        now: Duration,
        timeout: Duration,
    ) {
        if heartbeat.incarnation != Some(self.incarnation) {
            self.unregistered_at = Some(now);
            return;
        }
        let before = self.last.filter(|beat| beat.is_alive(now, timeout));
        // The replica has replaced the older connection, whose end must not count against it.
        if before.is_some_and(|beat| beat.connection > connection && beat.closed_at.is_none()) {
            return;
        }
        let up_since = before.map_or(now, |beat| beat.up_since);
        let ReplicaHeartbeat { end, can_lead, is_full, .. } = *heartbeat;
        self.last = Some(LastHeartbeat { at: now, up_since, connection, closed_at: None, end, can_lead, is_full });
        self.unregistered_at = None;
    }

    fn liveness(&self, now: Duration, timeout: Duration) -> Liveness {
        match self.last {
            Some(beat) if beat.is_alive(now, timeout) => Liveness::Alive(ReplicaHealth {
                up_for: now - beat.up_since,
                end: beat.end,
                can_lead: beat.can_lead,
                is_full: beat.is_full,
                is_suspect: beat.closed_at.is_some() || now - beat.at >= timeout / 2,
            }),
            None if now - self.expected_since < STARTUP_TIMEOUT => Liveness::Expected,
            _ if self.unregistered_at.is_some_and(|at| now - at < HEARTBEAT_TIMEOUT) => Liveness::Starting,
            _ => Liveness::Dead,
        }
    }
}
