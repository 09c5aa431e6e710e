//! The errors of requests about lite topics.

use std::io;

use mq_protocol::lite::{BIND_TOPIC, MAX_NAME_BYTES};

use super::{BrokerError, ErrorKind};

impl BrokerError {
    pub(crate) fn invalid_lite_topic(name: &str) -> Self {
        let message = format!(
            "\"{name:.MAX_NAME_BYTES$}\" is not the name of a lite topic, which has 1 to {MAX_NAME_BYTES} letters, \
             digits, _ and -"
        );
        Self::new(ErrorKind::InvalidLiteTopic, message)
    }

    pub(crate) fn not_a_parent(topic: &str) -> Self {
        let message = format!(
            "topic[{topic}] has no lite topics; run `mq admin topic create {topic} --attributes +message.type=LITE`"
        );
        Self::new(ErrorKind::InvalidArgument, message)
    }

    pub(crate) fn not_a_lite_group(group: &str, topic: &str) -> Self {
        let message = format!(
            "group [{group}] does not consume the lite topics of {topic}; run `mq admin group create {group} \
             --orderly --attribute {BIND_TOPIC}={topic}`"
        );
        Self::new(ErrorKind::InvalidArgument, message)
    }

    pub(crate) fn lite_queue_reset(group: &str, topic: &str) -> Self {
        let message = format!(
            "group [{group}] consumes lite topics, and has no offset in a queue; run `mq admin offset reset {group} \
             {topic} --to TIME`"
        );
        Self::new(ErrorKind::InvalidArgument, message)
    }

    pub(crate) fn wildcard_subscription(group: &str) -> Self {
        let message = format!("group [{group}] receives every lite topic (lite.sub.wildcard); do not subscribe to one");
        Self::new(ErrorKind::InvalidArgument, message)
    }

    pub(crate) fn too_many_lite_topics(parent: &str, limit: usize) -> Self {
        let message = format!(
            "topic[{parent}] has {limit} lite topics here, its limit; lower its lite.topic.expiration, or add a broker"
        );
        Self::new(ErrorKind::TooManyLiteTopics, message)
    }

    pub(crate) fn lite_quota(group: &str, quota: usize) -> Self {
        let message = format!(
            "a client of group [{group}] may subscribe to {quota} lite topics; unsubscribe from some, or raise \
             lite.sub.client.quota"
        );
        Self::new(ErrorKind::TooManyLiteSubscriptions, message)
    }

    pub(crate) fn too_many_lite_subscriptions(limit: usize) -> Self {
        let message = format!(
            "the lite topics of one topic may have {limit} subscriptions; unsubscribe, or use a wildcard group"
        );
        Self::new(ErrorKind::TooManyLiteSubscriptions, message)
    }

    pub(crate) fn lite_index_loading(parent: &str) -> Self {
        Self::new(ErrorKind::Busy, format!("the lite topics of topic[{parent}] are being read from the log; retry"))
    }

    pub(crate) fn lite_index_unreadable(error: &io::Error) -> Self {
        Self::new(ErrorKind::Internal, format!("the index of lite topics cannot be read; a restart renews it: {error}"))
    }
}
