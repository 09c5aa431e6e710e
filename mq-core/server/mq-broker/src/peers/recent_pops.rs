//! Remembers which groups pop which topics now. Heartbeats do not tell, because Java's classic client pops without
//! saying so, and other clients pop without heartbeats.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::peers::clients::GroupTopic;
use crate::peers::connection::Connection;
use crate::peers::held_pops::HeldPops;

/// A consumer counts for this long after its last pop, as a member does after its last heartbeat.
const POP_EXPIRY: Duration = Duration::from_secs(120);

/// The connection and the time of each group's last pop of a topic.
#[derive(Default)]
pub(crate) struct RecentPops(Mutex<HashMap<GroupTopic, (Connection, Instant)>>);

impl RecentPops {
    pub(crate) fn note(&self, key: GroupTopic, from: &Connection) {
        let pop = (from.clone(), Instant::now());
        self.0.lock().insert(key, pop);
    }

    pub(crate) fn contains(&self, group: &str, topic: &str) -> bool {
        self.0.lock().contains_key(&GroupTopic { group: group.into(), topic: topic.into() })
    }

    /// Forgets the topics that their groups have stopped popping, and returns the groups that remain.
    pub(crate) fn groups(&self, held: &HeldPops) -> BTreeSet<String> {
        let mut pops = self.0.lock();
        pops.retain(|key, (connection, at)| {
            (!connection.is_closed() && at.elapsed() < POP_EXPIRY) || held.waiting(&key.topic, &key.group, None) > 0
        });
        pops.keys().map(|key| key.group.to_string()).collect()
    }
}
