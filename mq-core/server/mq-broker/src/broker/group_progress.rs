//! Computes a consumer group's position and lag in its queues, and moves the position for an operator.

use std::collections::BTreeMap;

use mq_protocol::ids::{QueueId, QueueOffset};
use mq_protocol::pop::PopTopicKind;
use mq_protocol::topic;

use super::Broker;
use crate::delivery::pop::GroupQueue;
use crate::error::BrokerError;

/// What a group has not read in one queue.
pub(crate) struct QueueBacklog {
    /// The offset from which lag counts. Expired messages and those of a deleted topic are no lag.
    pub(crate) next: QueueOffset,
    pub(crate) end: QueueOffset,
    /// The oldest unread message. Popped messages are taken to lie right before `next`.
    pub(crate) oldest: Option<QueueOffset>,
    /// The oldest message that has an entry in the group's scheduler.
    pub(crate) oldest_scheduled: Option<QueueOffset>,
    pub(crate) popped: u64,
    /// Retries that are not due, and messages that wait in a scheduler.
    pub(crate) delayed: u64,
}

impl QueueBacklog {
    pub(crate) fn lag(&self) -> u64 {
        self.end.0.saturating_sub(self.next.0) + self.popped + self.delayed
    }
}

impl Broker {
    /// Returns the topics in which a group has an offset, and the retry topics with messages that it has not begun.
    pub(crate) fn topics_of(&self, group: &str) -> Vec<String> {
        let mut topics = self.metadata.offsets.topics_of(group);
        for retry in self.retry_topics(group) {
            let has_messages = |queue| {
                self.log.first_stored_offset(&retry, queue) < self.log.store.queue_bounds(&retry, queue).max
                    || self.delayed_retries(group, &retry, queue) > 0
            };
            if !topics.contains(&retry) && self.read_queues(&retry).any(has_messages) {
                topics.push(retry);
            }
        }
        topics
    }

    /// Returns the retry topics of a group's pulls and pops.
    pub(crate) fn retry_topics(&self, group: &str) -> Vec<String> {
        let of_pulls = Some(topic::retry_topic(group)).filter(|name| self.has_retry_topic(group, name));
        let topics = self.metadata.offsets.topics_of(group);
        topics.iter().flat_map(|topic| self.pop_retry_topics(group, topic)).chain(of_pulls).collect()
    }

    /// Returns the retry topics that a group's pops of a topic have made.
    pub(crate) fn pop_retry_topics(&self, group: &str, topic: &str) -> Vec<String> {
        let names = PopTopicKind::RETRIES.map(|mark| mark.topic(topic, group));
        names.into_iter().filter(|name| self.has_retry_topic(group, name)).collect()
    }

    fn has_retry_topic(&self, group: &str, name: &str) -> bool {
        self.metadata.topics.get(name).is_some() && !self.metadata.is_retry_topic_of_other_group(name, group)
    }

    pub(crate) fn read_queues(&self, topic: &str) -> impl Iterator<Item = QueueId> + use<> {
        (0..self.metadata.topics.get(topic).map_or(0, |config| config.read_queue_nums)).map(QueueId)
    }

    /// Returns what a group has not read in a queue, for lag, metrics, the expiry warning and the drain. The connected
    /// members do not matter, because the member for a topic may be stopped.
    pub(crate) fn backlog(&self, group: &str, topic: &str, queue_id: QueueId) -> QueueBacklog {
        let scheduled = self.scheduled_progress(group, topic, queue_id);
        let committed = self.metadata.offsets.get(group, topic, queue_id).unwrap_or_default().max(scheduled.position);
        let (next, bounds) = match self.log.queue_bounds(topic, queue_id) {
            Ok(bounds) => (committed.max(bounds.min), bounds),
            // Until the archive is listed, it may have every message from the group's offset on.
            Err(_) => (committed, self.log.store.queue_bounds(topic, queue_id)),
        };
        let popped = self.popped_before_offset(group, topic, queue_id);
        let oldest = QueueOffset(next.0.saturating_sub(popped)).min(scheduled.oldest.unwrap_or(next));
        let oldest = Some(oldest.max(bounds.min)).filter(|at| *at < bounds.max);
        let popped = popped + scheduled.counts.in_flight;
        let delayed = self.delayed_retries(group, topic, queue_id) + scheduled.counts.waiting;
        QueueBacklog { next, end: bounds.max, oldest, oldest_scheduled: scheduled.oldest, popped, delayed }
    }

    /// Returns the offset after the last message that a group received. `position` is its committed offset. A group
    /// without consumers has no message in flight, nor has one that was just reset.
    pub(crate) fn delivered_offset(
        &self,
        group: &str,
        topic: &str,
        queue_id: QueueId,
        position: QueueOffset,
    ) -> QueueOffset {
        if self.peers.clients.consumer(group, |_| ()).is_none()
            || self.metadata.offsets.redirection(group, topic, queue_id).is_some()
        {
            return position;
        }
        let group_queue = GroupQueue { topic: topic.into(), group: group.into(), queue_id };
        let popped_in_order = self.delivery.pops.orders().in_flight(&group_queue);
        let pulled = self.metrics.stats.pulled_to(group, topic, queue_id).unwrap_or(position);
        pulled.max(position.plus(popped_in_order as u64))
    }

    /// Returns how many messages before a group's offset it has not acknowledged. A pop moves the offset at once,
    /// unless it is orderly.
    pub(crate) fn popped_before_offset(&self, group: &str, topic: &str, queue_id: QueueId) -> u64 {
        let group_queue = GroupQueue { topic: topic.into(), group: group.into(), queue_id };
        self.delivery.pops.in_flight_unordered(&group_queue) as u64
    }

    /// Returns how many messages before a group's offset only a pop can deliver again.
    pub(crate) fn unfinished_before_offset(&self, group: &str, topic: &str, queue_id: QueueId) -> u64 {
        let scheduled = self.scheduled_progress(group, topic, queue_id).counts;
        self.popped_before_offset(group, topic, queue_id) + scheduled.in_flight + scheduled.waiting
    }

    /// Returns the messages that all groups have in flight, without those of orderly pops.
    pub(crate) fn popped_in_total(&self) -> u64 {
        self.delivery.pops.in_flight_in_total() as u64 + self.schedulers.in_flight()
    }

    /// Returns how many retries of a group that pulls are not due yet. They count for queue 0 of its retry topic.
    fn delayed_retries(&self, group: &str, topic: &str, queue_id: QueueId) -> u64 {
        if queue_id != QueueId(0) || topic.strip_prefix(topic::RETRY_PREFIX) != Some(group) {
            return 0;
        }
        let waiting = self.delivery.delivered.waiting(&self.settings.config.delay_levels);
        let in_levels = self.delivery.delayed_retries.count(&self.log.store, &waiting, topic);
        in_levels + self.delivery.timers().map_or(0, |timers| timers.waiting_for(topic))
    }

    /// Moves a group to any offset of a queue, for an operator.
    pub(crate) fn reset_offset(
        &self,
        group: &str,
        topic: &str,
        queue_id: QueueId,
        to: QueueOffset,
    ) -> Result<(), BrokerError> {
        let group_queue = GroupQueue { topic: topic.into(), group: group.into(), queue_id };
        let move_offset = || self.delivery.pops.reset(&group_queue, to, &self.metadata.offsets);
        Ok(self.seek_scheduler(group, topic, queue_id, to, move_offset)?)
    }

    /// Moves a group in these queues of a topic, and has its connected consumers continue there.
    pub(crate) fn redirect(
        &self,
        group: &str,
        topic: &str,
        targets: &BTreeMap<QueueId, QueueOffset>,
    ) -> Result<(), BrokerError> {
        let offsets = &self.metadata.offsets;
        for queue_id in targets.keys() {
            offsets.admit(group, topic, *queue_id)?;
        }
        for (&queue_id, &to) in targets {
            let group_queue = GroupQueue { topic: topic.into(), group: group.into(), queue_id };
            self.seek_scheduler(group, topic, queue_id, to, || {
                let _no_pop = self.delivery.pops.lock(&group_queue);
                self.delivery.pops.seek_locked(&group_queue, to, offsets);
                offsets.redirect(group, topic, queue_id, to);
            })?;
            self.peers.held.pulls.release(&group_queue.topic, queue_id);
            self.peers.held.pops.wake(&group_queue.topic, &group_queue.group, Some(queue_id));
        }
        Ok(())
    }

    /// Ends a group's pops of a topic when one of the two is deleted, so that they neither come again nor block a queue.
    pub(crate) fn discard_pops(&self, group: &str, topic: &str) -> Result<(), BrokerError> {
        for queue_id in self.read_queues(topic) {
            self.delivery.pops.orders().forget(&GroupQueue { topic: topic.into(), group: group.into(), queue_id });
        }
        self.close_scheduler(group, topic)?;
        self.discard_unordered_pops(group, topic)
    }

    /// Acknowledges a group's unordered and scheduled pops of a topic. An orderly pop blocks its queue until the group is moved.
    pub(crate) fn discard_unordered_pops(&self, group: &str, topic: &str) -> Result<(), BrokerError> {
        self.discard_scheduled(group, topic)?;
        self.delivery.pops.catch_up(&self.metadata.offsets)?;
        for queue_id in self.read_queues(topic) {
            let group_queue = GroupQueue { topic: topic.into(), group: group.into(), queue_id };
            self.delivery.pops.discard(&group_queue, self.clock.now())?;
        }
        Ok(())
    }
}
