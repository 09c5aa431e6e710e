//! The offsets in memory and their recent changes.

use std::collections::HashMap;
use std::sync::Arc;

use mq_protocol::body::{ConsumerOffsetTable, DataVersion};
use mq_protocol::ids::{QueueId, QueueOffset};

use super::by_topic::{OffsetsByQueue, OffsetsByTopic};
use super::changes::{OffsetChange, OffsetChangeBuffer};
use super::consumers::QueueConsumerTable;
use super::resets::{PendingReset, PendingResets};

/// Room for the table's JSON around its entries: the field names and the version.
const JSON_ENVELOPE_BYTES: usize = 256;

#[derive(Default)]
pub(super) struct OffsetTableState {
    pub(super) version: DataVersion,
    /// Offsets by group, then by topic. A save shares the groups, so that nobody waits for it.
    pub(super) offsets: HashMap<String, Arc<OffsetsByTopic>>,
    /// The number of queues of all groups.
    pub(super) count: usize,
    /// Resets that no consumer has confirmed yet. Commits for their queues are rejected.
    pub(super) resets: PendingResets,
    pub(super) consumers: QueueConsumerTable,
    /// Changes that wait for the journal.
    pub(super) waiting: OffsetChangeBuffer,
    /// On a group's master: changes that wait for a control record.
    pub(super) unrecorded: Option<OffsetChangeBuffer>,
    pub(super) dirty: bool,
}

impl OffsetTableState {
    pub(super) fn get(&self, group: &str, topic: &str, queue: QueueId) -> Option<QueueOffset> {
        self.offsets.get(group)?.get(topic)?.get(&queue).copied()
    }

    pub(super) fn get_mut(&mut self, group: &str, topic: &str, queue: QueueId) -> Option<&mut QueueOffset> {
        Arc::make_mut(self.offsets.get_mut(group)?).shard_mut(topic).get_mut(topic)?.get_mut(&queue)
    }

    pub(super) fn insert(&mut self, group: &str, topic: &str, queue: QueueId, offset: QueueOffset) {
        let topics = Arc::make_mut(self.offsets.entry(group.to_owned()).or_default());
        let held = topics.shard_mut(topic).entry(topic.to_owned()).or_default().insert(queue, offset);
        self.count += usize::from(held.is_none());
    }

    pub(super) fn apply(&mut self, change: OffsetChange<'_>) {
        match change {
            OffsetChange::Offset { group, topic, queue, offset } => self.insert(group, topic, queue, offset),
            OffsetChange::TopicDeleted(topic) => {
                let Self { offsets, count, .. } = self;
                for topics in offsets.values_mut().filter(|topics| topics.get(topic).is_some()) {
                    *count -= Arc::make_mut(topics).shard_mut(topic).remove(topic).map_or(0, |queues| queues.len());
                }
                offsets.retain(|_, topics| !topics.is_empty());
            }
            OffsetChange::GroupDeleted(group) => {
                let topics = self.offsets.remove(group).unwrap_or_default();
                self.count -= topics.iter().map(|(_, queues)| queues.len()).sum::<usize>();
            }
            OffsetChange::OffsetDeleted { group, topic, queue } => self.remove(group, topic, queue),
        }
    }

    fn remove(&mut self, group: &str, topic: &str, queue: QueueId) {
        let Some(topics) = self.offsets.get_mut(group).map(Arc::make_mut) else { return };
        let shard = topics.shard_mut(topic);
        let Some(queues) = shard.get_mut(topic) else { return };
        self.count -= usize::from(queues.remove(&queue).is_some());
        if queues.is_empty() {
            shard.remove(topic);
        }
        if topics.is_empty() {
            self.offsets.remove(group);
        }
    }

    /// Notes a change that has to be saved.
    pub(super) fn note(&mut self, change: OffsetChange<'_>) {
        self.waiting.add(change);
        self.unrecorded.iter_mut().for_each(|unrecorded| unrecorded.add(change));
        self.dirty = true;
    }

    pub(super) fn change(&mut self, change: OffsetChange<'_>) {
        self.apply(change);
        self.note(change);
    }

    /// Sets an offset for an operator. An unconfirmed reset gets it as its new target.
    pub(super) fn reset(&mut self, group: &str, topic: &str, queue: QueueId, offset: QueueOffset) {
        if let Some(reset) = self.resets.get_mut(group, topic, queue) {
            *reset = PendingReset::pending(offset);
        }
        if let Some(consumers) = self.consumers.queues.get_mut(group, topic, queue) {
            consumers.reset();
        }
        self.change(OffsetChange::Offset { group, topic, queue, offset });
    }

    pub(super) fn snapshot(&self) -> OffsetSnapshot {
        OffsetSnapshot { version: self.version, offsets: self.offsets.clone() }
    }
}

/// A consistent copy of all offsets.
pub(super) struct OffsetSnapshot {
    version: DataVersion,
    offsets: HashMap<String, Arc<OffsetsByTopic>>,
}

impl OffsetSnapshot {
    pub(super) fn changes(&self) -> impl Iterator<Item = OffsetChange<'_>> {
        let topics = self.offsets.iter().flat_map(|(group, topics)| topics.iter().map(move |topic| (group, topic)));
        topics.flat_map(|(group, (topic, queues))| {
            queues.iter().map(move |(queue, offset)| OffsetChange::Offset {
                group,
                topic,
                queue: *queue,
                offset: *offset,
            })
        })
    }

    pub(super) fn into_body(self) -> ConsumerOffsetTable {
        self.body(OffsetsByTopic::iter)
    }

    pub(super) fn into_body_without_lite(self) -> ConsumerOffsetTable {
        ConsumerOffsetTable { omits_lite: true, ..self.body(OffsetsByTopic::real) }
    }

    /// Returns true if the body's JSON takes at most `max_bytes`. It builds neither, because a table that does not fit
    /// may take hundreds of megabytes.
    pub(super) fn fits_into(&self, max_bytes: usize) -> bool {
        let entries = self.offsets.iter().flat_map(|(group, topics)| {
            topics.iter().map(move |(topic, queues)| json_entry_bytes(group, topic, queues))
        });
        entries.chain([JSON_ENVELOPE_BYTES]).try_fold(max_bytes, usize::checked_sub).is_some()
    }

    /// Returns the topics that `select` takes from each group.
    fn body<'s, I>(&'s self, select: impl Fn(&'s OffsetsByTopic) -> I) -> ConsumerOffsetTable
    where
        I: Iterator<Item = (&'s String, &'s OffsetsByQueue)>,
    {
        let entries = self.offsets.iter().flat_map(|(group, topics)| {
            select(Arc::as_ref(topics)).map(move |(topic, queues)| {
                (format!("{topic}@{group}"), queues.iter().map(|(queue, offset)| (queue.0, offset.0)).collect())
            })
        });
        ConsumerOffsetTable { data_version: self.version, offset_table: entries.collect(), omits_lite: false }
    }
}

/// Returns the size of an entry such as `"topic@group":{"0":7,"1":12},` with a comma after each queue.
fn json_entry_bytes(group: &str, topic: &str, queues: &OffsetsByQueue) -> usize {
    let digits = |number: u64| number.checked_ilog10().map_or(1, |log| log as usize + 1);
    let offsets = queues.iter().map(|(queue, offset)| r#""":,"#.len() + digits(queue.0.into()) + digits(offset.0));
    r#""@":{},"#.len() + topic.len() + group.len() + offsets.sum::<usize>()
}
