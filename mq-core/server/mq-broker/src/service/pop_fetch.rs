//! What a pop fetches from the archive before it reads its queues.

use std::sync::Arc;

use mq_protocol::ids::QueueOffset;

use super::pop_scan::{group_queues, open_position};
use super::read_rules;
use crate::broker::{ArchiveRead, Broker, FetchedRecords, Log};
use crate::delivery::pop::GroupQueue;
use crate::error::BrokerError;
use crate::peers::held_pops::PopRequest;

/// Archived records of one queue. A pop fetches them before it takes the queue's lock.
pub(super) struct FetchedQueue {
    group_queue: GroupQueue,
    records: FetchedRecords,
}

impl FetchedQueue {
    pub(super) fn records_of(&self, group_queue: &GroupQueue) -> Option<&FetchedRecords> {
        (self.group_queue == *group_queue).then_some(&self.records)
    }
}

/// What a pop needs from the archive before it can read a queue.
pub(super) struct QueueFetch {
    pub(super) read: ArchiveRead<FetchedQueue>,
    /// True if the fetch also sets the start of a group that has no offset yet.
    pub(super) sets_start: bool,
}

impl QueueFetch {
    pub(super) fn at(log: &Log, group_queue: &GroupQueue, from: QueueOffset) -> Self {
        let fetch = log.fetch(&group_queue.topic, group_queue.queue_id, from);
        let group_queue = group_queue.clone();
        let read = Box::pin(async move { fetch.await.map(|records| FetchedQueue { group_queue, records }) });
        Self { read, sets_start: false }
    }

    /// Fetches `other` if this fetch fails.
    fn or(self, other: Self) -> Self {
        let Self { read: first, sets_start } = self;
        let second = other.read;
        let read: ArchiveRead<FetchedQueue> = Box::pin(async move {
            match first.await {
                Ok(fetched) => Ok(fetched),
                Err(error) => second.await.map_err(|_| error),
            }
        });
        Self { read, sets_start }
    }

    pub(super) fn at_start(broker: &Arc<Broker>, group_queue: &GroupQueue, start: ArchiveRead<QueueOffset>) -> Self {
        let broker = Arc::downgrade(broker);
        let group_queue = group_queue.clone();
        let begin = move |start: QueueOffset| {
            let broker = broker.upgrade().ok_or_else(BrokerError::store_closed)?;
            let GroupQueue { topic, group, queue_id } = &group_queue;
            let from = read_rules::begin(&broker.metadata.offsets, group, topic, *queue_id, start)?;
            Ok::<_, BrokerError>(Self::at(&broker.log, &group_queue, from).read)
        };
        let read: ArchiveRead<FetchedQueue> = Box::pin(async move {
            let fetch = start.await.and_then(begin)?;
            fetch.await
        });
        Self { read, sets_start: true }
    }
}

/// Returns the fetch for one of the pop's queues whose next message is archived. Without it, a topic whose other queues
/// always have local messages would never get to that queue.
pub(super) fn next_fetch(broker: &Broker, request: &PopRequest) -> Option<QueueFetch> {
    let Broker { log, metadata, delivery, clock, .. } = broker;
    log.archive.as_ref()?;
    let queues = group_queues(metadata, &delivery.pops, request, false);
    let mut archived = queues.iter().filter_map(|(_, group_queue)| {
        let position = open_position(&metadata.offsets, &delivery.pops, &**clock, request, group_queue)??;
        log.is_archived(&group_queue.topic, group_queue.queue_id, position).then_some((group_queue, position))
    });
    let fetch = |(group_queue, position): (&GroupQueue, QueueOffset)| QueueFetch::at(log, group_queue, position);
    let first = fetch(archived.next()?);
    // Priorities and retries have a fixed order, so a damaged object would stop all queues after its own.
    Some(match fastrand::choice(archived.collect::<Vec<_>>()) {
        Some(other) => first.or(fetch(other)),
        None => first,
    })
}
