//! Counts for metrics how the transactions of each topic have ended since the start.

use std::collections::HashMap;

use mq_protocol::ByteString;
use mq_protocol::ids::UnixMillis;
use mq_protocol::record::Message;

use crate::types::Outcome;

/// Bounds of the time from a half message to its commit, as Apache counts it.
pub const COMMIT_SECONDS: [u64; 6] = [5, 60, 600, 3600, 12 * 3600, 24 * 3600];
/// Number of topics that are counted separately.
const MAX_TOPICS: usize = 20_000;

/// The outcomes of one topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TopicTransactionStats {
    pub committed: u64,
    pub rolled_back: u64,
    /// Number of commits by duration. Each of [`COMMIT_SECONDS`] is the upper bound of an entry, and the last entry has the
    /// longer ones.
    pub commits_within: [u64; COMMIT_SECONDS.len() + 1],
    /// The sum of the durations.
    pub commit_seconds: u64,
}

#[derive(Default)]
pub(crate) struct TransactionStatsByTopic {
    indexes: HashMap<ByteString, usize>,
    topics: Vec<(ByteString, TopicTransactionStats)>,
}

impl TransactionStatsByTopic {
    /// Counts an outcome. `committed` is the message that is published.
    pub(crate) fn add(&mut self, topic: &ByteString, outcome: Outcome, committed: Option<&Message>, now: UnixMillis) {
        let Some(index) = self.index_for(topic) else { return };
        let (_, outcomes) = &mut self.topics[index];
        match (outcome, committed) {
            (Outcome::Committed, Some(message)) => {
                let seconds = now.since(message.born_timestamp).as_secs();
                let bucket = COMMIT_SECONDS.iter().position(|bound| seconds <= *bound);
                outcomes.commits_within[bucket.unwrap_or(COMMIT_SECONDS.len())] += 1;
                outcomes.commit_seconds += seconds;
                outcomes.committed += 1;
            }
            (Outcome::RolledBack, _) => outcomes.rolled_back += 1,
            _ => {}
        }
    }

    fn index_for(&mut self, topic: &ByteString) -> Option<usize> {
        if let Some(index) = self.indexes.get(topic) {
            return Some(*index);
        }
        if self.topics.len() >= MAX_TOPICS {
            return None;
        }
        // Copy the name, because it may keep the whole buffer of its half message in memory.
        let topic = ByteString::from(&**topic);
        self.indexes.insert(topic.clone(), self.topics.len());
        self.topics.push((topic, TopicTransactionStats::default()));
        Some(self.topics.len() - 1)
    }

    /// Removes a topic. The last one gets its number.
    pub(crate) fn remove(&mut self, topic: &str) {
        let Some(index) = self.indexes.remove(topic) else { return };
        self.topics.swap_remove(index);
        if let Some((moved, _)) = self.topics.get(index) {
            self.indexes.insert(moved.clone(), index);
        }
    }

    /// Returns up to `max` topics, beginning with number `from`. A removal between two pages may hide a topic, but repeats none.
    pub(crate) fn page(&self, from: usize, max: usize) -> &[(ByteString, TopicTransactionStats)] {
        let rest = self.topics.get(from..).unwrap_or_default();
        &rest[..rest.len().min(max)]
    }
}
