//! What the brokers of one cluster tell each other: the state of each broker, and the queues of a topic's keys.
//!
//! These bodies are Checkback's own. `docs/internals/cluster.md` has the rules.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::QueueId;
use crate::java::string_hash;

/// Begins the remark of a send that was rejected because its queue moves to another broker. Nothing was stored.
pub const MOVING: &str = "[MOVING]";
/// The name servers' KV namespace that has the static queue list of each ordered topic.
pub const ORDER_NAMESPACE: &str = "ORDER_TOPIC_CONFIG";
/// Limit of the brokers in a cluster, including removed ones, and of the segments of a placement.
pub const MAX_CLUSTER_BROKERS: usize = 1024;
/// The default broker name is a host name, which has this limit.
const MAX_NAME_BYTES: usize = 255;
/// Limit of the queues in one segment, so that the sum of a placement cannot overflow.
const MAX_SEGMENT_QUEUES: u32 = 1 << 20;

/// The states follow each other in this order. Only `Draining` can return to `Active`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum BrokerState {
    #[default]
    Active,
    /// The broker takes no new keys, and still owns those that it has.
    Draining,
    /// The successor owns the keys. Retries and timers may remain.
    Moved,
    /// Nothing remains on the broker, and its name is never used again.
    Removed,
}

impl BrokerState {
    /// Returns true if the successor owns the broker's keys.
    #[must_use]
    pub fn has_moved(self) -> bool {
        self >= Self::Moved
    }
}

/// The state of one broker. The record with the higher version wins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerRecord {
    pub name: String,
    pub version: u64,
    pub state: BrokerState,
    /// The broker that inherits the keys. An active broker has none.
    pub successor: Option<String>,
}

impl BrokerRecord {
    /// Returns the record of a broker that has never been drained.
    #[must_use]
    pub fn active(name: &str) -> Self {
        Self { name: name.to_owned(), version: 0, state: BrokerState::Active, successor: None }
    }

    /// Returns true if this record replaces `other`. A removal is final whatever the versions are, because an operator
    /// who removes a dead broker cannot know its last version.
    #[must_use]
    pub fn supersedes(&self, other: &Self) -> bool {
        let rank = |record: &Self| (record.state == BrokerState::Removed, record.version);
        rank(self) > rank(other)
    }
}

/// How far a broker has applied the controller's catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogCursor {
    pub id: u64,
    pub version: u64,
}

/// What one broker knows of its cluster. It is the response to `GET_CLUSTER_VIEW`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterView {
    /// The record of every broker that was ever seen, including this one, by broker name.
    pub brokers: BTreeMap<String, BrokerRecord>,
    /// The `host:port` of each master that is registered at a name server, or was and still responds, by name.
    pub masters: BTreeMap<String, String>,
    /// The cursor of the broker that has this view.
    pub catalog: Option<CatalogCursor>,
}

impl ClusterView {
    /// Returns the broker that now owns the keys of broker `name`. If `a` was drained to `b`, and then `b` to `c`, all
    /// three resolve to `c`.
    #[must_use]
    pub fn resolve<'a>(&'a self, name: &'a str) -> &'a str {
        let mut owner = name;
        // The bound ends a cycle, which only wrong records can form.
        for _ in 0..self.brokers.len() {
            match self.brokers.get(owner) {
                Some(BrokerRecord { state, successor: Some(successor), .. }) if state.has_moved() => owner = successor,
                _ => break,
            }
        }
        owner
    }

    /// Returns true if broker `name` has been removed from the cluster. A broker that is down or unknown has not.
    #[must_use]
    pub fn is_removed(&self, name: &str) -> bool {
        self.brokers.get(name).is_some_and(|record| record.state == BrokerState::Removed)
    }

    /// Returns the records of the brokers that are not removed, sorted by name.
    pub fn members(&self) -> impl Iterator<Item = &BrokerRecord> {
        self.brokers.values().filter(|record| record.state != BrokerState::Removed)
    }

    /// Returns true if the view has neither this record nor a later one.
    #[must_use]
    pub fn lacks(&self, record: &BrokerRecord) -> bool {
        self.brokers.get(&record.name).is_none_or(|known| record.supersedes(known))
    }

    /// Takes the records that the view lacks.
    pub fn merge(&mut self, records: impl IntoIterator<Item = BrokerRecord>) {
        for record in records {
            if self.lacks(&record) {
                self.brokers.insert(record.name.clone(), record);
            }
        }
    }
}

/// The queues over which a topic's message groups and lite topics are hashed. It prints as `a:4;b:4`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPlacement {
    pub version: u64,
    /// Broker names, each with its number of queues. A name may occur more than once.
    pub segments: Vec<(String, u32)>,
}

impl KeyPlacement {
    /// Reads a list such as `a:4;b:4`. Returns `None` unless it is valid.
    #[must_use]
    pub fn parse(version: u64, list: &str) -> Option<Self> {
        let mut segments = Vec::new();
        for segment in list.split_terminator(';') {
            let (name, queues) = segment.rsplit_once(':')?;
            segments.push((name.to_owned(), queues.parse().ok()?));
        }
        Some(Self { version, segments }).filter(Self::is_valid)
    }

    /// Returns true if there is a segment, each has a name and a queue, and no limit is exceeded.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        (1..=MAX_CLUSTER_BROKERS).contains(&self.segments.len())
            && self.segments.iter().all(|(name, queues)| {
                (1..=MAX_NAME_BYTES).contains(&name.len()) && (1..=MAX_SEGMENT_QUEUES).contains(queues)
            })
    }

    /// Returns the broker and queue of a key, as Apache's proxy chooses them. That broker may have been drained since,
    /// so pass it to [`ClusterView::resolve`].
    ///
    /// # Panics
    /// If the placement is not valid.
    #[must_use]
    pub fn queue_of(&self, key: &str) -> (&str, QueueId) {
        let total = self.segments.iter().map(|(_, queues)| queues).sum();
        let mut index = consistent_hash(string_hash(key).into(), total);
        for (name, queues) in &self.segments {
            if index < *queues {
                return (name, QueueId(index));
            }
            index -= queues;
        }
        unreachable!("a valid placement has a queue")
    }
}

impl fmt::Display for KeyPlacement {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let segments: Vec<_> = self.segments.iter().map(|(name, queues)| format!("{name}:{queues}")).collect();
        formatter.write_str(&segments.join(";"))
    }
}

/// The body of `TOPIC_PLACEMENT`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementRequest {
    pub topic: String,
    /// A placement to store. It replaces one with a lower version.
    pub put: Option<KeyPlacement>,
    /// Makes the broker agree on a placement with the other brokers, if the topic has none.
    #[serde(default)]
    pub pin: bool,
}

/// The response to `TOPIC_PLACEMENT`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PlacementResponse {
    pub placement: Option<KeyPlacement>,
    /// The number of the topic's write queues on this broker, or 0 if the broker does not have the topic.
    pub write_queues: u32,
}

/// The jump consistent hash of Lamping and Veach, with the results of Guava's `Hashing.consistentHash`.
fn consistent_hash(key: i64, buckets: u32) -> u32 {
    const MULTIPLIER: u64 = 2_862_933_555_777_941_757;
    const TWO_TO_31: f64 = 2_147_483_648.0;
    let mut state = key.cast_unsigned();
    let mut bucket = 0;
    loop {
        state = state.wrapping_mul(MULTIPLIER).wrapping_add(1);
        // Java's `int` overflows at the highest value, which ends the jumps.
        let fraction = f64::from(((state >> 33) as i32).wrapping_add(1)) / TWO_TO_31;
        let next = f64::from(bucket + 1) / fraction;
        if !(0.0..f64::from(buckets)).contains(&next) {
            return bucket;
        }
        bucket = next as u32;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consistent_hash_has_the_results_of_guava() {
        let buckets: Vec<u32> = (0..10).map(|key| consistent_hash(key, 100)).collect();
        assert_eq!(buckets, [0, 55, 62, 8, 45, 59, 86, 97, 82, 59]);
        assert_eq!(consistent_hash(i32::MIN.into(), 8), 2, "a negative hash code keeps its sign");
        assert_eq!(consistent_hash(1, 0), 0);
    }

    fn record(name: &str, version: u64, state: BrokerState, successor: &str) -> BrokerRecord {
        BrokerRecord { name: name.to_owned(), version, state, successor: Some(successor.to_owned()) }
    }

    #[test]
    fn keys_follow_successors_only_after_the_move() {
        let mut view = ClusterView::default();
        view.merge([
            record("a", 3, BrokerState::Removed, "b"),
            record("b", 2, BrokerState::Moved, "c"),
            record("c", 1, BrokerState::Draining, "d"),
        ]);
        assert_eq!(["a", "b", "c", "unknown"].map(|name| view.resolve(name)), ["c", "c", "c", "unknown"]);
    }

    #[test]
    fn higher_version_wins_unless_the_broker_is_removed() {
        use BrokerState::{Active, Draining, Moved, Removed};
        for (known, offered, expected) in [
            ((1, Draining), (2, Active), Active),
            ((2, Moved), (1, Draining), Moved),
            ((5, Active), (1, Removed), Removed),
            ((1, Removed), (5, Active), Removed),
        ] {
            let mut view = ClusterView::default();
            view.merge([known, offered].map(|(version, state)| record("a", version, state, "b")));
            assert_eq!(view.brokers["a"].state, expected, "{known:?}, then {offered:?}");
        }
    }

    #[test]
    fn key_is_hashed_over_the_queues_of_all_segments() {
        let placement = KeyPlacement::parse(1, "a:56;b:44").unwrap();
        // The hash code of one character is its number.
        assert_eq!(placement.queue_of("\u{1}"), ("a", QueueId(55)));
        assert_eq!(placement.queue_of("\u{2}"), ("b", QueueId(6)));
    }

    #[test]
    fn malformed_lists_are_rejected() {
        for list in ["", "a", "a:0", ":4", "a:4;;b:4", "a:-1", "a:4294967295;b:1"] {
            assert_eq!(KeyPlacement::parse(1, list), None, "{list}");
        }
    }
}
