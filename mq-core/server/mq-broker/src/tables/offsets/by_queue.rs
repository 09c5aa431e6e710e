//! A map with one value for each queue of each consumer group. Lookups do not allocate.

use std::collections::{BTreeMap, HashMap};

use foldhash::quality::RandomState;
use mq_protocol::ids::QueueId;
use serde::{Deserialize, Serialize};

/// Values by group, topic and queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupQueueMap<T>(HashMap<String, HashMap<String, BTreeMap<QueueId, T>, RandomState>, RandomState>);

impl<T> Default for GroupQueueMap<T> {
    fn default() -> Self {
        Self(HashMap::default())
    }
}

impl<T> GroupQueueMap<T> {
    pub(super) fn get(&self, group: &str, topic: &str, queue: QueueId) -> Option<&T> {
        self.0.get(group)?.get(topic)?.get(&queue)
    }

    pub(super) fn get_mut(&mut self, group: &str, topic: &str, queue: QueueId) -> Option<&mut T> {
        self.0.get_mut(group)?.get_mut(topic)?.get_mut(&queue)
    }

    pub(super) fn insert(&mut self, group: &str, topic: &str, queue: QueueId, value: T) {
        self.0.entry(group.to_owned()).or_default().entry(topic.to_owned()).or_default().insert(queue, value);
    }

    pub(super) fn remove(&mut self, group: &str, topic: &str, queue: QueueId) -> Option<T> {
        let topics = self.0.get_mut(group)?;
        let queues = topics.get_mut(topic)?;
        let value = queues.remove(&queue)?;
        if queues.is_empty() {
            topics.remove(topic);
        }
        if topics.is_empty() {
            self.0.remove(group);
        }
        Some(value)
    }

    pub(super) fn remove_group(&mut self, group: &str) {
        self.0.remove(group);
    }

    pub(super) fn remove_topic(&mut self, topic: &str) {
        self.0.retain(|_, topics| {
            topics.remove(topic);
            !topics.is_empty()
        });
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &str, QueueId, &T)> {
        let topics = self.0.iter().flat_map(|(group, topics)| topics.iter().map(move |topic| (group, topic)));
        topics.flat_map(|(group, (topic, queues))| {
            queues.iter().map(move |(queue, value)| (group.as_str(), topic.as_str(), *queue, value))
        })
    }
}
