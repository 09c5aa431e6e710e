//! One group's scheduler for one topic, with its journal and its queues.
//!
//! The group's offsets follow the scheduler's positions once those are durable. Otherwise a crash could leave an offset
//! beyond messages that no entry has.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use mq_protocol::ByteString;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_protocol::pop::PopTopicKind;
use mq_protocol::record::Message;
use mq_store::AppendError;
use parking_lot::{Mutex, MutexGuard};

use super::filters::RememberedFilters;
use crate::broker::Broker;
use crate::delivery::scheduler::{Change, Filter, KeyHash, Scheduler, Source};

/// A record ends at about this size. The changes of one admission fit into it, so they are atomic.
const MAX_RECORD_BYTES: usize = 24 << 10;
const CHANGE_BYTES: usize = 32;

pub(crate) struct ScheduledSubscription {
    pub(crate) group: ByteString,
    pub(crate) topic: ByteString,
    retry_v1: ByteString,
    retry_v2: ByteString,
    state: Mutex<SubscriptionState>,
    /// Allows one reader of new messages at a time.
    pub(super) intake: tokio::sync::Mutex<()>,
}

#[derive(Default)]
pub(crate) struct SubscriptionState {
    pub(crate) scheduler: Scheduler,
    pub(super) filters: RememberedFilters,
    /// The key at which each overflow queue has last stopped.
    pub(super) stops: HashMap<QueueId, KeyHash>,
    /// Positions that are not in the group's offsets yet, each with the end of its record.
    unpublished: VecDeque<(LogOffset, Source, QueueOffset)>,
    /// The broker's uptime at the last receive.
    pub(crate) received_at: Duration,
    /// True once it has left the table. It then takes no change.
    pub(super) is_closed: bool,
}

impl SubscriptionState {
    pub(crate) fn is_published(&self) -> bool {
        self.unpublished.is_empty()
    }
}

impl ScheduledSubscription {
    pub(super) fn new(group: ByteString, topic: ByteString) -> Self {
        let [retry_v1, retry_v2] = PopTopicKind::RETRIES.map(|kind| kind.topic(&topic, &group).into());
        Self { group, topic, retry_v1, retry_v2, state: Mutex::default(), intake: tokio::sync::Mutex::default() }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, SubscriptionState> {
        self.state.lock()
    }

    pub(crate) fn topic_of(&self, kind: PopTopicKind) -> &ByteString {
        match kind {
            PopTopicKind::Normal => &self.topic,
            PopTopicKind::RetryV1 => &self.retry_v1,
            PopTopicKind::RetryV2 => &self.retry_v2,
        }
    }

    /// Returns the queues of the topic, and then those of the group's retry topics for it.
    pub(crate) fn sources(&self, broker: &Broker) -> impl Iterator<Item = Source> {
        let retries =
            PopTopicKind::RETRIES.into_iter().filter(|kind| broker.pops_read(*kind, &self.group, self.topic_of(*kind)));
        std::iter::once(PopTopicKind::Normal)
            .chain(retries)
            .flat_map(|kind| broker.read_queues(self.topic_of(kind)).map(move |queue| Source { kind, queue }))
    }

    /// Returns the next offset to read. The group's offset is ahead if it has read in another way. `None`: it has none.
    pub(crate) fn position(&self, broker: &Broker, scheduler: &Scheduler, source: Source) -> Option<QueueOffset> {
        let committed = broker.metadata.offsets.get(&self.group, self.topic_of(source.kind), source.queue);
        scheduler.position(source).max(committed)
    }

    /// Journals changes and applies them. Returns the end of their records. After an error, only some may be applied.
    pub(crate) fn write(
        &self,
        broker: &Broker,
        state: &mut SubscriptionState,
        changes: Vec<Change>,
    ) -> Result<Option<LogOffset>, AppendError> {
        self.write_with_copies(broker, state, changes, Vec::new())
    }

    /// Like [`Self::write`]. The copies are appended with the last changes.
    pub(crate) fn write_with_copies(
        &self,
        broker: &Broker,
        state: &mut SubscriptionState,
        changes: Vec<Change>,
        mut copies: Vec<Message>,
    ) -> Result<Option<LogOffset>, AppendError> {
        if state.is_closed {
            return Ok(None);
        }
        let mut end = None;
        let mut parts = split(changes).into_iter().peekable();
        while let Some(part) = parts.next() {
            let copies = if parts.peek().is_none() { std::mem::take(&mut copies) } else { Vec::new() };
            let (at, part) = broker.journal(&self.group, &self.topic, part, copies)?;
            for change in &part {
                if let Change::Position(source, next) = change {
                    state.unpublished.push_back((at, *source, *next));
                }
            }
            self.apply(broker, state, part);
            end = Some(at);
        }
        self.publish(broker, state);
        Ok(end)
    }

    pub(super) fn apply(&self, broker: &Broker, state: &mut SubscriptionState, changes: Vec<Change>) {
        let before = state.scheduler.len();
        for change in changes {
            if change == Change::Close {
                state.is_closed = true;
                state.unpublished.clear();
                broker.schedulers.remove(&self.group, &self.topic);
            }
            state.scheduler.apply(change);
        }
        broker.schedulers.entries.fetch_add(state.scheduler.len(), Relaxed);
        broker.schedulers.entries.fetch_sub(before, Relaxed);
    }

    /// Moves the group's offsets to the positions that have become durable.
    pub(crate) fn publish(&self, broker: &Broker, state: &mut SubscriptionState) {
        let store = &broker.log.store;
        while let Some((_, source, next)) = state.unpublished.pop_front_if(|(end, ..)| *end <= store.high_watermark()) {
            let topic = self.topic_of(source.kind);
            broker.metadata.offsets.commit(
                &self.group,
                topic,
                source.queue,
                next,
                store.queue_end(topic, source.queue),
            );
        }
    }

    /// Continues after the journal was read.
    pub(super) fn resume(&self, broker: &Broker) {
        let mut state = self.lock();
        for (source, next) in Vec::from_iter(state.scheduler.positions()) {
            // A queue without messages begins at 0 again if its files are removed.
            let next = next.min(broker.log.store.queue_end(self.topic_of(source.kind), source.queue));
            state.scheduler.apply(Change::Position(source, next));
            state.unpublished.push_back((LogOffset::ZERO, source, next));
        }
        state.filters = RememberedFilters::restore(broker, &self.topic, &state.scheduler);
        self.publish(broker, &mut state);
    }

    /// Moves a position for an operator, and keeps the entries. The caller moves the group's offset while it still has the lock.
    pub(super) fn seek(
        &self,
        broker: &Broker,
        state: &mut SubscriptionState,
        source: Source,
        to: QueueOffset,
    ) -> Result<(), AppendError> {
        self.write(broker, state, vec![Change::Position(source, to)])?;
        state.unpublished.retain(|(_, other, _)| *other != source);
        state.stops.remove(&source.queue);
        Ok(())
    }

    /// Wakes a waiting member, or all of them if they want different messages.
    pub(crate) fn wake(&self, broker: &Broker, state: &SubscriptionState) {
        let held = &broker.peers.held.pops;
        if state.filters.differ() {
            held.wake_all(&self.topic, &self.group)
        } else {
            held.wake(&self.topic, &self.group, None)
        }
    }
}

/// Divides changes into parts that fit into a record each.
pub(super) fn split(changes: Vec<Change>) -> Vec<Vec<Change>> {
    let mut parts: Vec<Vec<Change>> = Vec::new();
    let mut bytes = 0;
    for change in changes {
        let size = CHANGE_BYTES
            + match &change {
                Change::Put(_, entry) => CHANGE_BYTES + entry.error.as_deref().map_or(0, str::len),
                Change::AddFilter(Filter(_, text)) | Change::RemoveFilter(Filter(_, text)) => text.len(),
                _ => 0,
            };
        bytes += size;
        match parts.last_mut() {
            Some(part) if bytes <= MAX_RECORD_BYTES => part.push(change),
            _ => {
                parts.push(vec![change]);
                bytes = size;
            }
        }
    }
    parts
}
