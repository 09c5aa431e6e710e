//! Statistics of queues, consumers and producers, as tools read them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::connections::protocol_and_version;
use super::{MessageQueue, QueueKey, Subscription, SubscriptionGroupConfig, TopicConfig};

/// The response to GET_TOPIC_STATS_INFO (202).
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TopicStats {
    pub offset_table: BTreeMap<QueueKey, TopicOffset>,
    pub topic_put_tps: f64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TopicOffset {
    /// Store time of the last message, or 0 for an empty queue.
    pub last_update_timestamp: i64,
    pub max_offset: u64,
    pub min_offset: u64,
}

/// The response to GET_CONSUME_STATS (208).
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ConsumeStats {
    pub consume_tps: f64,
    /// The parent of the group's lite topics. Its row is their sum, and not a queue. Apache's broker omits this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lite_parent: Option<String>,
    pub offset_table: BTreeMap<QueueKey, QueueConsumeProgress>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct QueueConsumeProgress {
    pub broker_offset: u64,
    pub consumer_offset: u64,
    /// Retries that enter the topic when they are due. Apache's broker does not report them.
    #[serde(skip_serializing_if = "is_zero")]
    pub delayed: u64,
    /// Store time of the last consumed message, or 0 if there is none.
    pub last_timestamp: i64,
    /// The oldest message that a scheduler has read and not finished. Apache's broker does not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oldest: Option<u64>,
    /// Messages before `consumer_offset` that are popped and not acknowledged. Apache's broker does not report them.
    #[serde(skip_serializing_if = "is_zero")]
    pub popped: u64,
    pub pull_offset: u64,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl QueueConsumeProgress {
    /// Messages that nobody has consumed yet.
    #[must_use]
    pub fn lag(&self) -> u64 {
        self.broker_offset.saturating_sub(self.consumer_offset).saturating_add(self.popped).saturating_add(self.delayed)
    }

    /// Messages that were delivered but not consumed yet.
    #[must_use]
    pub fn in_flight(&self) -> u64 {
        self.pull_offset.saturating_sub(self.consumer_offset).saturating_add(self.popped)
    }
}

impl ConsumeStats {
    /// Messages that nobody has consumed yet.
    #[must_use]
    pub fn lag(&self) -> u64 {
        self.offset_table.values().map(QueueConsumeProgress::lag).sum()
    }

    /// Messages that were delivered but not consumed yet.
    #[must_use]
    pub fn in_flight(&self) -> u64 {
        self.offset_table.values().map(QueueConsumeProgress::in_flight).sum()
    }
}

/// The response to GET_BROKER_CONSUME_STATS (317).
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BrokerConsumeStats {
    pub broker_addr: String,
    /// One map per group, with one entry per topic.
    pub consume_stats_list: Vec<BTreeMap<String, Vec<ConsumeStats>>>,
    #[serde(deserialize_with = "at_least_zero")]
    pub total_diff: u64,
    #[serde(deserialize_with = "at_least_zero")]
    pub total_inflight_diff: u64,
}

/// Apache's sums of differences can be negative: 5.5.0 subtracts the committed offsets also where it knows no pull.
fn at_least_zero<'de, D: serde::Deserializer<'de>>(number: D) -> Result<u64, D::Error> {
    Ok(u64::try_from(i64::deserialize(number)?).unwrap_or(0))
}

/// The response to QUERY_CONSUME_TIME_SPAN (303).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ConsumeTimeSpans {
    pub consume_time_span_set: Vec<QueueTimeSpan>,
}

/// Store times in milliseconds. -1 if there is no message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QueueTimeSpan {
    pub consume_time_stamp: i64,
    /// The age of the next message.
    pub delay_time: i64,
    pub max_time_stamp: i64,
    pub message_queue: MessageQueue,
    pub min_time_stamp: i64,
}

/// The response to QUERY_CONSUME_QUEUE (321).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct QueryConsumeQueueResponseBody {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub filter_data: Option<String>,
    pub max_queue_index: u64,
    pub min_queue_index: u64,
    pub queue_data: Vec<ConsumeQueueEntry>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subscription_data: Option<Subscription>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ConsumeQueueEntry {
    /// True if the group's subscription accepts the entry.
    pub eval: bool,
    pub physic_offset: u64,
    pub physic_size: u32,
    pub tags_code: i64,
}

/// The response to QUERY_SUBSCRIPTION_BY_CONSUMER (345).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SubscriptionOfGroup {
    pub group: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subscription_data: Option<Subscription>,
    pub topic: String,
}

/// The response to GET_ALL_PRODUCER_INFO (328).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProducerTable {
    pub data: BTreeMap<String, Vec<ProducerInfo>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ProducerInfo {
    pub client_id: String,
    /// The version of a gRPC client's library. Other clients have none, and Apache's broker does not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grpc_version: Option<String>,
    pub language: String,
    /// Time of the last heartbeat in milliseconds.
    pub last_update_timestamp: i64,
    #[serde(rename = "remoteIP")]
    pub remote_ip: String,
    pub version: i32,
}

impl ProducerInfo {
    /// Returns `grpc` and the version of the client's library, or `remoting` and the release that the client names.
    #[must_use]
    pub fn protocol_and_version(&self) -> (&'static str, String) {
        protocol_and_version(self.grpc_version.as_deref(), self.version)
    }
}

/// UPDATE_AND_CREATE_TOPIC_LIST (18). Attributes are as in 17: `+key` sets, `-key` removes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TopicConfigList {
    pub topic_config_list: Vec<TopicConfig>,
}

/// UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST (225).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SubscriptionGroupList {
    pub group_config_list: Vec<SubscriptionGroupConfig>,
}

/// The response to QUERY_CORRECTION_OFFSET (308): queue to offset.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CorrectionOffsets {
    pub correction_offsets: BTreeMap<u32, i64>,
}

/// The response to QUERY_TOPIC_CONSUME_BY_WHO (300).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupList {
    pub group_list: Vec<String>,
}

/// The response to VIEW_BROKER_STATS_DATA (315).
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BrokerStatsData {
    pub stats_day: BrokerStatsItem,
    pub stats_hour: BrokerStatsItem,
    pub stats_minute: BrokerStatsItem,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BrokerStatsItem {
    /// The amount per request.
    pub avgpt: f64,
    pub sum: u64,
    /// The amount per second.
    pub tps: f64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_negative_total_of_apaches_broker_reads_as_zero() {
        let stats: BrokerConsumeStats = serde_json::from_str(r#"{"totalDiff":10,"totalInflightDiff":-18}"#).unwrap();
        assert_eq!((stats.total_diff, stats.total_inflight_diff), (10, 0));
    }
}
