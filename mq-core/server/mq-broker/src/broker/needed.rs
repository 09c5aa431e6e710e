//! Finds the needed messages: those that a consumer group has not finished. They stay readable beyond the retention.
//!
//! A message is unfinished while it is unread, in flight, in a scheduler, or an open dead letter. A retry is an unread message of the
//! group's retry topic once it is due, and until then its delay keeps it.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;

use mq_protocol::ByteString;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_protocol::retention::keeps_unfinished;
use mq_protocol::topic;
use mq_store::{QueueBounds, ReadError};
use rangemap::RangeSet;

use super::Broker;

/// Consecutive messages of a queue that a group has not finished.
#[derive(Clone, Debug)]
pub(crate) struct UnfinishedRange {
    pub(crate) topic: ByteString,
    pub(crate) queue: QueueId,
    pub(crate) offsets: Range<QueueOffset>,
}

#[derive(Default)]
pub(crate) struct NeededMessages {
    /// Later records of the log were not examined.
    pub(crate) until: LogOffset,
    /// The unread messages and open dead letters of each group that keeps some.
    pub(crate) of_groups: Vec<(Arc<str>, Vec<UnfinishedRange>)>,
    /// The offsets of all groups together, with those in flight.
    by_queue: HashMap<ByteString, BTreeMap<QueueId, RangeSet<QueueOffset>>>,
}

impl NeededMessages {
    /// Needs nothing of the whole log.
    pub(crate) fn none() -> Self {
        Self { until: LogOffset(u64::MAX), ..Self::default() }
    }

    fn insert(&mut self, topic: &ByteString, queue: QueueId, offsets: Range<QueueOffset>) {
        self.by_queue.entry(topic.clone()).or_default().entry(queue).or_default().insert(offsets);
    }

    pub(crate) fn in_queue(&self, topic: &str, queue: QueueId) -> Option<&RangeSet<QueueOffset>> {
        self.by_queue.get(topic)?.get(&queue)
    }

    pub(crate) fn queues(&self) -> impl Iterator<Item = (&ByteString, QueueId, &RangeSet<QueueOffset>)> {
        let topics = self.by_queue.iter();
        topics.flat_map(|(topic, queues)| queues.iter().map(move |(queue, offsets)| (topic, *queue, offsets)))
    }
}

impl Broker {
    /// Only a master's result has the messages in flight. They count for every group, because it has accepted them.
    pub(crate) fn needed_messages(&self) -> Result<NeededMessages, ReadError> {
        let mut needed = NeededMessages { until: self.log.store.visible(), ..NeededMessages::default() };
        for group in self.metadata.groups.names() {
            if !self.keeps_unfinished(&group) {
                continue;
            }
            let mut ranges = self.unfinished(&group);
            ranges.retain_mut(|UnfinishedRange { topic, queue, offsets }| {
                offsets.start = offsets.start.max(self.log.first_stored_offset(topic, *queue));
                !offsets.is_empty() && self.is_kept_topic(topic)
            });
            for UnfinishedRange { topic, queue, offsets } in &ranges {
                needed.insert(topic, *queue, offsets.clone());
            }
            if !ranges.is_empty() {
                needed.of_groups.push((group, ranges));
            }
        }
        // A pop moves messages from unread to in flight. So these come last, or a pop in between would hide some.
        if self.replication.leads() {
            for (group_queue, offset) in self.delivery.pops.messages_in_flight(&self.metadata.offsets)? {
                if offset >= self.log.first_stored_offset(&group_queue.topic, group_queue.queue_id) {
                    needed.insert(&group_queue.topic, group_queue.queue_id, offset..offset.plus(1));
                }
            }
        }
        Ok(needed)
    }

    pub(crate) fn keeps_unfinished(&self, group: &str) -> bool {
        self.metadata.groups.get(group).is_some_and(|config| keeps_unfinished(&config))
    }

    /// Returns false for a topic whose messages expire whether or not they are finished.
    pub(crate) fn is_kept_topic(&self, topic: &str) -> bool {
        !topic::is_system(topic) && self.metadata.topics.reserve_time(topic).is_none()
    }

    /// Returns a group's unread and scheduled messages and its open dead letters. A range may begin with messages that are deleted.
    pub(crate) fn unfinished(&self, group: &str) -> Vec<UnfinishedRange> {
        let mut ranges = Vec::new();
        for topic in self.topics_of(group).into_iter().map(ByteString::from) {
            let committed = self.metadata.offsets.queue_offsets(group, &topic);
            for queue in self.read_queues(&topic) {
                let start = committed.get(&queue).copied().unwrap_or_default();
                let offsets = start..self.log.store.queue_bounds(&topic, queue).max;
                if !offsets.is_empty() {
                    ranges.push(UnfinishedRange { topic: topic.clone(), queue, offsets });
                }
            }
        }
        let topic = ByteString::from(topic::dead_letter_topic(group));
        for queue in self.read_queues(&topic) {
            let bounds = QueueBounds { min: QueueOffset::ZERO, max: self.log.store.queue_bounds(&topic, queue).max };
            let open = self.dead_letters.open_ranges(group, queue, bounds);
            ranges.extend(open.into_iter().map(|offsets| UnfinishedRange { topic: topic.clone(), queue, offsets }));
        }
        // A scheduler turns unread messages into entries. So these come last, or a read in between would hide some.
        ranges.extend(self.scheduled_ranges(group));
        ranges
    }
}
