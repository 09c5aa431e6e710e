//! The system topics of a broker.

use std::collections::BTreeSet;

use mq_protocol::body::{TopicConfig, perm};
use mq_protocol::topic;

use crate::config::{BrokerConfig, LiveConfig};

/// One queue for each delay level.
const SCHEDULE_QUEUES: u32 = 18;
/// Number of queues that `mqadmin`'s benchmark expects.
const BENCHMARK_QUEUES: u32 = 1024;
const CLUSTER_TOPIC_QUEUES: u32 = 16;
const REVIVE_QUEUES: u32 = 8;

pub(crate) fn system_names(config: &BrokerConfig) -> BTreeSet<String> {
    let made = system_topics(config, &config.live).into_iter().map(|topic| topic.topic_name);
    made.chain([topic::AUTO_CREATE, topic::TRACE].map(Into::into)).collect()
}

/// Returns the topics that tools and clients expect in every broker.
pub(super) fn system_topics(config: &BrokerConfig, live: &LiveConfig) -> Vec<TopicConfig> {
    const ALL: u32 = perm::READ_WRITE | perm::INHERIT;
    const RW: u32 = perm::READ_WRITE;
    let BrokerConfig { cluster_name: cluster, broker_name: broker, .. } = config;
    let mut topics = vec![
        TopicConfig::new(topic::SELF_TEST, 1, RW),
        TopicConfig::new(topic::BENCHMARK, BENCHMARK_QUEUES, RW),
        TopicConfig::new(cluster, CLUSTER_TOPIC_QUEUES, ALL),
        TopicConfig::new(broker, 1, ALL),
        TopicConfig::new(topic::OFFSET_MOVED, 1, RW),
        TopicConfig::new(topic::SCHEDULE, SCHEDULE_QUEUES, RW),
        TopicConfig::new(topic::reply_topic(cluster), 1, RW),
        TopicConfig::new(topic::revive_topic(cluster), REVIVE_QUEUES, RW),
        TopicConfig::new(format!("rmq_sys_SYNC_BROKER_MEMBER_{broker}"), 1, perm::INHERIT),
        TopicConfig::new(topic::HALF, 1, RW),
        TopicConfig::new(topic::OP_HALF, 1, RW),
        TopicConfig::new(topic::CHECK_MAX_TIME, 1, RW),
        TopicConfig::new(topic::TIMER, 1, RW),
    ];
    if live.auto_create_topic {
        topics.push(TopicConfig::new(topic::AUTO_CREATE, live.default_topic_queues, ALL));
    }
    if config.trace_topic {
        topics.push(TopicConfig::new(topic::TRACE, 1, RW));
    }
    topics
}
