//! Deletions of topics. The log keeps a deleted topic's messages until they expire, so it also gets a record of the
//! deletion. Every broker that has the log applies that record once it is committed, and again at each start.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;

use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::topic;
use mq_store::{AppendError, MessageArrival, QueueEnd, ReadError, Store, StoreListener};
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use tracing::error;

use super::record::{ControlRecord, DELETIONS, read_visible, visible_offsets};

/// Tracks which deletion records a broker has applied to its queues.
#[derive(Default)]
pub(crate) struct TopicDeletionTracker {
    next: Mutex<QueueOffset>,
    committed: Notify,
    /// The last deletion of each topic, while its record is local. After that the archive itself hides the messages.
    applied: RwLock<HashMap<String, AppliedDeletion>>,
}

struct AppliedDeletion {
    at: LogOffset,
    ends: HashMap<QueueId, QueueOffset>,
}

struct TopicDeletion {
    at: LogOffset,
    topic: String,
    ends: Vec<QueueEnd>,
}

impl TopicDeletionTracker {
    /// Appends the deletion of a topic, and returns the end of its record. `None`: the topic never had a message.
    pub(crate) fn append(
        store: &Store,
        topic: &str,
        host: SocketAddr,
        now: UnixMillis,
    ) -> Result<Option<LogOffset>, AppendError> {
        let ends = store.queue_ends(topic);
        if ends.is_empty() {
            return Ok(None);
        }
        let appended =
            store.append(&[[ControlRecord::TopicDeleted(topic.to_owned(), ends).message(DELETIONS, host, now)]])?;
        Ok(appended.last().map(|appended| appended.end))
    }

    /// Returns the topics of which the log has a committed deletion.
    pub(crate) fn topics(store: &Store) -> Result<HashSet<String>, ReadError> {
        let mut topics = HashSet::new();
        for offset in visible_offsets(store, DELETIONS, QueueOffset::ZERO) {
            topics.extend(read(store, offset)?.map(|deletion| deletion.topic));
        }
        Ok(topics)
    }

    /// Removes the messages of committed deletions from their queues. It may wait for the disk.
    pub(crate) fn apply(&self, store: &Store) -> Result<(), ReadError> {
        let mut next = self.next.lock();
        for offset in visible_offsets(store, DELETIONS, *next) {
            if let Some(TopicDeletion { at, topic, ends }) = read(store, offset)? {
                let by_queue = ends.iter().map(|(_, queue, end)| (*queue, *end)).collect();
                self.applied.write().insert(topic.clone(), AppliedDeletion { at, ends: by_queue });
                store.forget_topic_below(&topic, at)?;
                store.continue_queues(&ends)?;
            }
            *next = offset.plus(1);
        }
        let min_local = store.min_local();
        self.applied.write().retain(|_, deletion| deletion.at >= min_local);
        Ok(())
    }

    /// Returns false if the log has a deletion, committed or not, that is not applied yet.
    pub(super) fn has_applied_all(&self, store: &Store) -> bool {
        let next = store.queue_bounds(topic::CONTROL, DELETIONS).min.max(*self.next.lock());
        next >= store.queue_end(topic::CONTROL, DELETIONS)
    }

    /// Returns the offset below which a queue's messages belong to a deleted topic that the archive may still show.
    pub(crate) fn deleted_below(&self, topic: &str, queue: QueueId) -> QueueOffset {
        self.applied.read().get(topic).and_then(|deletion| deletion.ends.get(&queue).copied()).unwrap_or_default()
    }

    /// Completes if a deletion was committed since the last call.
    pub(crate) async fn committed(&self) {
        self.committed.notified().await;
    }
}

impl StoreListener for TopicDeletionTracker {
    fn visible(&self, arrivals: &[MessageArrival]) {
        if arrivals.iter().any(|arrival| arrival.queue_id == DELETIONS && arrival.topic == topic::CONTROL) {
            self.committed.notify_one();
        }
    }
}

/// Returns `None` for a record that has expired or is damaged.
fn read(store: &Store, offset: QueueOffset) -> Result<Option<TopicDeletion>, ReadError> {
    let Some(record) = read_visible(store, DELETIONS, offset)? else { return Ok(None) };
    match record {
        Ok((at, ControlRecord::TopicDeleted(topic, ends))) => Ok(Some(TopicDeletion { at, topic, ends })),
        other => {
            let error = other.err().unwrap_or_else(|| "the record has another type".to_owned());
            error!(%offset, error, "the deletion of a topic is unreadable, so its old messages may be served");
            Ok(None)
        }
    }
}
