//! Sums how far each consumer group is behind, over all masters.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use mq_client::ClientError;
use mq_protocol::topic::is_system_group;

use crate::Admin;

/// The lag of a group in a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerLag {
    pub group: String,
    pub topic: String,
    /// The number of messages that the group has not finished yet.
    pub messages: u64,
    /// The part of `messages` that a consumer has got.
    pub in_flight: u64,
    /// The part of `messages` that waits for its next retry.
    pub delayed: u64,
}

impl ConsumerLag {
    /// Returns a lag with no message in flight or delayed.
    #[must_use]
    pub fn new(group: &str, topic: &str, messages: u64) -> Self {
        Self { group: group.into(), topic: topic.into(), messages, ..Self::default() }
    }
}

impl Admin {
    /// Returns the lag of every group in every topic that it reads, the largest first. The brokers' own groups are included.
    pub async fn all_lags(&self) -> Result<Vec<ConsumerLag>, ClientError> {
        let mut lags = BTreeMap::new();
        for master in self.masters().await? {
            for (group, topics) in self.consume_stats(&master).await?.consume_stats_list.into_iter().flatten() {
                for (queue, offsets) in topics.into_iter().flat_map(|stats| stats.offset_table) {
                    let empty = ConsumerLag::new(&group, &queue.0.topic, 0);
                    let lag = lags.entry((group.clone(), queue.0.topic)).or_insert(empty);
                    lag.messages += offsets.lag();
                    lag.in_flight += offsets.in_flight();
                    lag.delayed += offsets.delayed;
                }
            }
        }
        let mut lags: Vec<_> = lags.into_values().collect();
        lags.sort_by_key(|lag| Reverse(lag.messages));
        Ok(lags)
    }

    /// Returns the lags of the users' groups, the largest first.
    ///
    /// A broker knows that a group reads a topic only once the group has an offset there. `expected` has
    /// pairs of a group and a topic that count before that, for example while the group's only consumer starts.
    pub async fn lags(&self, expected: &[(String, String)]) -> Result<Vec<ConsumerLag>, ClientError> {
        let mut lags = self.all_lags().await?;
        lags.retain(|lag| !is_system_group(&lag.group));
        for (group, topic) in expected {
            lags.retain(|lag| lag.group != *group || lag.topic != *topic);
            let mut lag = ConsumerLag::new(group, topic, 0);
            let queues = self.progress(group, Some(topic)).await?.queues;
            // The progress includes the topic's retry topics, which have rows of their own.
            for queue in queues.iter().filter(|progress| progress.queue.topic == *topic) {
                lag.messages += queue.lag();
                lag.in_flight += queue.in_flight;
                lag.delayed += queue.delayed;
            }
            lags.push(lag);
        }
        lags.sort_by_key(|lag| Reverse(lag.messages));
        Ok(lags)
    }
}
