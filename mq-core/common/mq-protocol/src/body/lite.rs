//! What a broker tells tools about lite topics. "LMQ" is Apache's word for the queue of a lite topic.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{QueueConsumeProgress, TopicOffset};

/// The response to GET_BROKER_LITE_INFO (200074).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BrokerLiteInfo {
    pub store_type: String,
    pub max_lmq_num: usize,
    pub current_lmq_num: usize,
    pub lite_subscription_count: usize,
    /// The number of batches in flight.
    pub order_info_count: usize,
    /// The expiration of each parent, in minutes.
    pub topic_meta: BTreeMap<String, i32>,
    /// The groups of each parent.
    pub group_meta: BTreeMap<String, BTreeSet<String>>,
}

/// The response to GET_PARENT_TOPIC_INFO (200075).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ParentTopicInfo {
    pub topic: String,
    /// The expiration in minutes. -1 means never.
    pub ttl: i32,
    pub groups: BTreeSet<String>,
    /// The number of lite topics of all parents.
    pub lmq_num: usize,
    pub lite_topic_count: usize,
}

/// The response to GET_LITE_TOPIC_INFO (200076).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LiteTopicInfo {
    pub parent_topic: String,
    pub lite_topic: String,
    pub subscriber: Vec<LiteSubscriber>,
    pub topic_offset: TopicOffset,
    /// True if the lite topic's messages come to this broker.
    pub sharding_to_broker: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LiteSubscriber {
    /// `*` for a wildcard group.
    pub client_id: String,
    pub group: String,
}

/// The response to GET_LITE_CLIENT_INFO (200077).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LiteClientInfo {
    pub parent_topic: String,
    pub group: String,
    pub client_id: String,
    pub last_access_time: i64,
    /// -1 if the client is unknown.
    pub lite_topic_count: i64,
    /// Qualified names.
    pub lite_topic_set: BTreeSet<String>,
}

/// The response to GET_LITE_GROUP_INFO (200078).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LiteGroupInfo {
    pub group: String,
    pub parent_topic: String,
    /// -1 if everything is consumed.
    pub earliest_unconsumed_timestamp: i64,
    pub total_lag_count: i64,
    /// The progress in the lite topic that the request names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lite_topic_offset_wrapper: Option<QueueConsumeProgress>,
    /// Checkback's addition: the sum of the group's offsets after the reset that the request names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consumed_after_reset: Option<u64>,
    pub lag_count_top_k: Vec<LiteTopicLag>,
    pub lag_timestamp_top_k: Vec<LiteTopicLag>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LiteTopicLag {
    pub lite_topic: String,
    pub lag_count: u64,
    pub earliest_unconsumed_timestamp: i64,
}
