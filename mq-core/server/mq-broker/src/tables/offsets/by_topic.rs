//! The offsets of one group. Those in lite topics are in shards, which a snapshot shares one by one.
//!
//! A change during a save copies what it touches under the table's lock. Without shards, that could be 500,000 entries.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use mq_protocol::ids::{QueueId, QueueOffset};

use super::lite::parse_lite_key;

pub(super) type OffsetsByQueue = BTreeMap<QueueId, QueueOffset>;
type OffsetShard = HashMap<String, OffsetsByQueue>;

#[derive(Clone, Default)]
pub(super) struct OffsetsByTopic {
    real: OffsetShard,
    lite: BTreeMap<u8, Arc<OffsetShard>>,
}

impl OffsetsByTopic {
    pub(super) fn get(&self, topic: &str) -> Option<&OffsetsByQueue> {
        match lite_shard(topic) {
            Some(shard) => self.lite.get(&shard)?.get(topic),
            None => self.real.get(topic),
        }
    }

    /// Returns the shard in which a topic belongs.
    pub(super) fn shard_mut(&mut self, topic: &str) -> &mut OffsetShard {
        match lite_shard(topic) {
            Some(shard) => Arc::make_mut(self.lite.entry(shard).or_default()),
            None => &mut self.real,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&String, &OffsetsByQueue)> {
        self.real.iter().chain(self.lite.values().flat_map(|shard| shard.iter()))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&String, &mut OffsetsByQueue)> {
        self.real.iter_mut().chain(self.lite.values_mut().flat_map(|shard| Arc::make_mut(shard).iter_mut()))
    }

    /// Returns the offsets that are not in lite topics.
    pub(super) fn real(&self) -> impl Iterator<Item = (&String, &OffsetsByQueue)> {
        self.real.iter()
    }
}

/// `None`: the topic is a real one.
fn lite_shard(topic: &str) -> Option<u8> {
    parse_lite_key(topic).map(|(_, name)| crc32fast::hash(name.as_bytes()) as u8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_of_a_lite_position_copies_only_a_small_part_of_a_snapshot() {
        let mut topics = OffsetsByTopic::default();
        for key in (0..2000).map(|number| format!("%LITE%chat${number}")) {
            topics.shard_mut(&key).insert(key, OffsetsByQueue::new());
        }
        let snapshot = topics.clone();
        topics.shard_mut("%LITE%chat$7").remove("%LITE%chat$7");
        let copied = topics.lite.values().filter(|shard| Arc::strong_count(shard) == 1);
        assert!(copied.map(|shard| shard.len()).sum::<usize>() < 50);
        assert_eq!((snapshot.iter().count(), topics.iter().count()), (2000, 1999));
    }
}
