//! Bodies in which clients describe themselves: heartbeats, subscriptions, locks.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::coercion::java_enum;
use crate::java;

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MessageQueue {
    // Java compares queues by topic, broker and queue id. The fields have the same order.
    pub topic: String,
    pub broker_name: String,
    /// Absent means queue 0, because some writers omit zeros.
    #[serde(default)]
    pub queue_id: u32,
}

impl std::fmt::Display for MessageQueue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}/{}", self.topic, self.broker_name, self.queue_id)
    }
}

/// HEART_BEAT (34).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HeartbeatData {
    #[serde(rename = "clientID")]
    pub client_id: String,
    pub consumer_data_set: Vec<ConsumerData>,
    pub heartbeat_fingerprint: i32,
    pub producer_data_set: Vec<ProducerData>,
    /// The subscriptions are missing because the broker knows them by their fingerprint.
    pub without_sub: bool,
}

impl HeartbeatData {
    /// Checkback's broker rejects a heartbeat with a longer list of groups, topics or databases. Each new consumer group is a
    /// write to its disk.
    pub const MAX_LIST_LENGTH: usize = 1_024;
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProducerData {
    pub group_name: String,
    /// Our own field, which Apache ignores: the topics for which this client can respond to checks of half messages.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub checkback_topics: Vec<String>,
    /// Our own field: the values of `CHECKBACK_DATABASE` for whose half messages this client can respond, in any topic.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub checkback_databases: Vec<String>,
    /// Our own field: this client publishes the outboxes of those databases, and responds to QUERY_RELAY.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub checkback_relay: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ConsumerData {
    pub consume_from_where: ConsumeFromWhere,
    pub consume_type: ConsumeType,
    pub group_name: String,
    pub message_model: MessageModel,
    pub subscription_data_set: Vec<Subscription>,
    pub unit_mode: bool,
    /// Our own field, which Apache ignores: the member does not pull from a broker that offers scheduled delivery.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub checkback_receives: bool,
}

java_enum! {
    /// Where a new group starts to read.
    ConsumeFromWhere else ConsumeFromLastOffset {
        ConsumeFromLastOffset = "CONSUME_FROM_LAST_OFFSET",
        /// Deprecated, like every name with a minimum or maximum.
        ConsumeFromMinWhenBootFirst = "CONSUME_FROM_LAST_OFFSET_AND_FROM_MIN_WHEN_BOOT_FIRST",
        ConsumeFromMinOffset = "CONSUME_FROM_MIN_OFFSET",
        ConsumeFromMaxOffset = "CONSUME_FROM_MAX_OFFSET",
        ConsumeFromFirstOffset = "CONSUME_FROM_FIRST_OFFSET",
        ConsumeFromTimestamp = "CONSUME_FROM_TIMESTAMP",
    }
}

java_enum! {
    ConsumeType else ConsumePassively {
        ConsumeActively = "CONSUME_ACTIVELY",
        ConsumePassively = "CONSUME_PASSIVELY",
        ConsumePop = "CONSUME_POP",
    }
}

java_enum! {
    MessageModel else Clustering {
        Broadcasting = "BROADCASTING",
        Clustering = "CLUSTERING",
    }
}

/// A consumer's subscription to one topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Subscription {
    pub class_filter_mode: bool,
    /// Java hashes of the tags. Empty means all tags.
    pub code_set: BTreeSet<i32>,
    pub expression_type: String,
    pub sub_string: String,
    /// The client's time of the subscription in milliseconds. A client's newest one wins.
    pub sub_version: i64,
    pub tags_set: BTreeSet<String>,
    pub topic: String,
}

impl Default for Subscription {
    fn default() -> Self {
        Self {
            class_filter_mode: false,
            code_set: BTreeSet::new(),
            expression_type: Self::TAG.into(),
            sub_string: Self::ALL.into(),
            sub_version: 0,
            tags_set: BTreeSet::new(),
            topic: String::new(),
        }
    }
}

impl Subscription {
    pub const TAG: &'static str = "TAG";
    pub const SQL92: &'static str = "SQL92";
    pub const ALL: &'static str = "*";

    /// Parses a tag expression: tags joined by `
    ///
    /// `. `*` and an empty text mean all tags.
    #[must_use]
    pub fn tags(topic: &str, expression: &str, sub_version: i64) -> Self {
        let all = expression.is_empty() || expression == Self::ALL;
        let tags = if all { "" } else { expression };
        let tags_set: BTreeSet<String> =
            tags.split("||").map(str::trim).filter(|tag| !tag.is_empty()).map(str::to_owned).collect();
        Self {
            code_set: tags_set.iter().map(|tag| java::string_hash(tag)).collect(),
            sub_string: if all { Self::ALL.into() } else { expression.into() },
            sub_version,
            tags_set,
            topic: topic.into(),
            ..Self::default()
        }
    }

    #[must_use]
    pub fn is_tag(&self) -> bool {
        self.expression_type.is_empty() || self.expression_type == Self::TAG
    }

    /// Returns true if an entry with this tags code may match. The client filters out hash collisions.
    #[must_use]
    pub fn may_match(&self, tags_code: i64) -> bool {
        self.code_set.is_empty() || i32::try_from(tags_code).is_ok_and(|code| self.code_set.contains(&code))
    }
}

/// The response to GET_CONSUMER_LIST_BY_GROUP (38).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ConsumerIds {
    pub consumer_id_list: Vec<String>,
}

/// LOCK_BATCH_MQ (41) and UNLOCK_BATCH_MQ (42).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LockBatchRequestBody {
    pub client_id: String,
    pub consumer_group: String,
    pub mq_set: Vec<MessageQueue>,
    pub only_this_broker: bool,
}

/// The response to 41.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LockedQueues {
    #[serde(rename = "lockOKMQSet")]
    pub locked: Vec<MessageQueue>,
}

/// CHECK_CLIENT_CONFIG (46).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CheckClientRequestBody {
    pub client_id: String,
    pub group: String,
    pub namespace: String,
    pub subscription_data: Subscription,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tag_expressions_match_by_hash() {
        for (expression, tag, matches) in [
            ("*", Some("a"), true),
            ("", None, true),
            ("a || b", Some("b"), true),
            (" a||b ", Some("a"), true),
            ("a", Some("b"), false),
            ("a", None, false),
        ] {
            let subscription = Subscription::tags("t", expression, 1);
            assert_eq!(subscription.may_match(java::tags_code(tag)), matches, "{expression} {tag:?}");
        }
    }
}
