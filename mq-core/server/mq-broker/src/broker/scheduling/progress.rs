//! What the schedulers mean for lag, retention, drains and an operator's moves of a group.

use std::collections::BTreeMap;
use std::sync::Arc;

use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_protocol::pop::{PopTopicKind, normal_topic};
use mq_store::{AppendError, ReadError};
use rangemap::RangeSet;

use super::subscription::ScheduledSubscription;
use crate::broker::Broker;
use crate::broker::needed::UnfinishedRange;
use crate::delivery::scheduler::{Change, EntryCounts, HandOver, Place, Source};

/// What a scheduler has read of one queue.
#[derive(Default)]
pub(crate) struct ScheduledProgress {
    pub(crate) position: QueueOffset,
    pub(crate) counts: EntryCounts,
    pub(crate) oldest: Option<QueueOffset>,
}

impl Broker {
    /// Returns the scheduler that reads a queue of a topic or of a retry topic.
    pub(crate) fn scheduler_of(
        &self,
        group: &str,
        topic: &str,
        queue: QueueId,
    ) -> Option<(Arc<ScheduledSubscription>, Source)> {
        let subscription = self.schedulers.get(group, normal_topic(topic, group))?;
        Some((subscription, Source { kind: PopTopicKind::from_topic(topic), queue }))
    }

    pub(crate) fn scheduled_progress(&self, group: &str, topic: &str, queue: QueueId) -> ScheduledProgress {
        let Some((subscription, source)) = self.scheduler_of(group, topic, queue) else {
            return ScheduledProgress::default();
        };
        let scheduler = &subscription.lock().scheduler;
        ScheduledProgress {
            position: scheduler.position(source).unwrap_or_default(),
            counts: scheduler.counts(source),
            oldest: scheduler.first_from(Place { source, offset: QueueOffset::ZERO }).map(|(offset, _)| offset),
        }
    }

    /// Returns an offset before which a scheduler has no unfinished message of a queue. `None`: it has none at all.
    pub(crate) fn oldest_unfinished(&self, group: &str, topic: &str, queue: QueueId) -> Option<QueueOffset> {
        let (subscription, source) = self.scheduler_of(group, topic, queue)?;
        let scheduler = &subscription.lock().scheduler;
        // The scheduler does not know where these messages have come from.
        if scheduler.keys_without_entries() > 0 || scheduler.hand_over() != HandOver::None {
            return Some(QueueOffset::ZERO);
        }
        scheduler.first_from(Place { source, offset: QueueOffset::ZERO }).map(|(offset, _)| offset)
    }

    /// Lowers a group's offset, which a scheduler moves past unfinished messages, to the oldest of those.
    pub(crate) fn finished_offset(&self, group: &str, topic: &str, queue: QueueId, offset: QueueOffset) -> QueueOffset {
        self.oldest_unfinished(group, topic, queue).map_or(offset, |oldest| oldest.min(offset))
    }

    /// Returns the messages of a group's entries. A dead one has its dead letter instead.
    pub(in crate::broker) fn scheduled_ranges(&self, group: &str) -> Vec<UnfinishedRange> {
        let mut ranges = Vec::new();
        for subscription in self.schedulers.of_group(group) {
            let state = subscription.lock();
            let alive = state.scheduler.entries(None).filter(|(_, entry)| !entry.state.is_dead());
            let places: Vec<Place> = alive.map(|(_, entry)| entry.place).collect();
            drop(state);
            let mut by_source: BTreeMap<Source, RangeSet<QueueOffset>> = BTreeMap::new();
            for Place { source, offset } in places {
                by_source.entry(source).or_default().insert(offset..offset.plus(1));
            }
            for (Source { kind, queue }, all) in by_source {
                let range = |offsets| UnfinishedRange { topic: subscription.topic_of(kind).clone(), queue, offsets };
                ranges.extend(all.into_iter().map(range));
            }
        }
        ranges
    }

    /// Counts the messages with an order key that a group has read below `end` of the log, and not finished. Dead letters
    /// that hold a key count, too. It may wait for the disk.
    pub(crate) fn unfinished_with_keys(&self, group: &str, topic: &str, end: LogOffset) -> Result<u64, ReadError> {
        let Some(subscription) = self.schedulers.get(group, topic) else { return Ok(0) };
        let store = &self.log.store;
        let mut ends = BTreeMap::new();
        for queue in self.read_queues(topic) {
            let min = store.queue_bounds(topic, queue).min;
            ends.insert(
                Source { kind: PopTopicKind::Normal, queue },
                min.plus(store.count_below(topic, queue, min, end)?),
            );
        }
        let state = subscription.lock();
        let is_below = |origin: Place| ends.get(&origin.source).is_none_or(|end| origin.offset < *end);
        let entries =
            state.scheduler.entries(None).filter(|(_, entry)| entry.key.is_some() && is_below(entry.origin()));
        // The copies of a key are later than its entries.
        Ok((entries.count() + state.scheduler.keys_without_entries()) as u64)
    }

    /// Moves a group's scheduler in a queue, and calls `move_offset` before anything is read there.
    pub(crate) fn seek_scheduler(
        &self,
        group: &str,
        topic: &str,
        queue: QueueId,
        to: QueueOffset,
        move_offset: impl FnOnce(),
    ) -> Result<(), AppendError> {
        let scheduled = self.scheduler_of(group, topic, queue);
        let mut locked = scheduled.as_ref().map(|(subscription, source)| (subscription, *source, subscription.lock()));
        if let Some((subscription, source, state)) = &mut locked {
            subscription.seek(self, state, *source, to)?;
        }
        move_offset();
        Ok(())
    }

    /// Finishes all entries whose messages lie in this topic, for an operator.
    pub(in crate::broker) fn discard_scheduled(&self, group: &str, topic: &str) -> Result<(), AppendError> {
        let Some((subscription, Source { kind, .. })) = self.scheduler_of(group, topic, QueueId(0)) else {
            return Ok(());
        };
        let mut state = subscription.lock();
        let in_topic = state.scheduler.entries(None).filter(|(_, entry)| entry.place.source.kind == kind);
        let mut changes: Vec<_> = in_topic.map(|(id, _)| Change::Remove(id)).collect();
        let overflows = subscription.sources(self).filter(|source| source.kind == kind && source.is_overflow());
        changes.extend(overflows.map(|source| Change::Position(source, self.log.store.queue_end(topic, source.queue))));
        subscription.write(self, &mut state, changes).map(drop)
    }

    /// Ends a group's scheduler with all its entries. It waits for the disk, because the caller deletes the offsets.
    pub(in crate::broker) fn close_scheduler(&self, group: &str, topic: &str) -> Result<(), AppendError> {
        let Some(subscription) = self.schedulers.get(group, topic) else { return Ok(()) };
        subscription.write(self, &mut subscription.lock(), vec![Change::Close])?;
        self.log.store.flush()?;
        Ok(())
    }
}
