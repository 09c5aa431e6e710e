//! A version of the topic table, for jobs that act on its changes, such as the registration at name servers.

use std::sync::Arc;

use mq_protocol::body::{DataVersion, TopicConfig, TopicConfigTable, perm};
use mq_protocol::cluster::BrokerState;
use mq_protocol::topic::is_retry_or_dead_letter;
use serde_json::json;

use super::TopicTableContents;

/// The topics at one moment. Taking it copies nothing, and two of them give the changes in between.
pub(crate) struct TopicTableVersion {
    pub(super) contents: Arc<TopicTableContents>,
    /// The permissions that the broker lacks.
    pub(super) denied: u32,
    pub(super) broker_state: BrokerState,
}

impl TopicTableVersion {
    pub(crate) fn get(&self, topic: &str) -> Option<&TopicConfig> {
        self.contents.by_name.get(topic).map(|config| &**config)
    }

    /// Returns the topics that were created or updated since `former`, or all without it.
    pub(crate) fn changed_since(&self, former: Option<&Self>) -> Vec<&TopicConfig> {
        let topics = &self.contents.by_name;
        let Some(former) = former else { return topics.values().map(|config| &**config).collect() };
        topics.changed_since(&former.contents.by_name).iter().filter_map(|name| self.get(name)).collect()
    }

    /// Returns the topics of retries and dead letters that were deleted since `former`. The broker deletes them with their group,
    /// so no tool removes their routes.
    pub(crate) fn group_topics_removed_since(&self, former: &Self) -> Vec<String> {
        let changed = self.contents.by_name.changed_since(&former.contents.by_name);
        let mut names: Vec<String> = changed.iter().map(ToString::to_string).collect();
        names.retain(|name| is_retry_or_dead_letter(name) && self.get(name).is_none());
        names
    }

    fn denied_for(&self, topic: &str) -> u32 {
        match self.broker_state {
            BrokerState::Removed => perm::READ_WRITE,
            BrokerState::Draining | BrokerState::Moved if !is_retry_or_dead_letter(topic) => self.denied | perm::WRITE,
            _ => self.denied,
        }
    }

    /// Returns the topics for a name server that has the version `known`. Their permissions are limited to the
    /// broker's.
    pub(crate) fn registration(&self, known: Option<&Self>) -> TopicConfigTable {
        let changed = self.changed_since(
            known.filter(|known| known.denied == self.denied && known.broker_state == self.broker_state),
        );
        let limited = |topic: &TopicConfig| {
            (
                topic.topic_name.clone(),
                TopicConfig { perm: topic.perm & !self.denied_for(&topic.topic_name), ..topic.clone() },
            )
        };
        let data_version = self.contents.version;
        TopicConfigTable {
            data_version,
            mapping_data_version: Some(DataVersion { timestamp: data_version.timestamp, ..DataVersion::default() }),
            topic_config_table: changed.into_iter().map(limited).collect(),
            topic_queue_mapping_detail_map: Some(json!({})),
            topic_queue_mapping_info_map: Some(json!({})),
        }
    }
}
