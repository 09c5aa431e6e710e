//! Lite topics: named, ordered sequences of a parent topic's messages. `docs/internals/lite-topics.md` has the design.
//!
//! The store knows nothing of them. Every node derives their index from the parent's queues.

mod batch;
mod group;
mod index;
mod parent;
mod position;
mod queue;
mod report;
mod reset;
mod scan;
mod subscriptions;

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ByteString;
use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_store::{MessageArrival, Store, StoreListener};
use parking_lot::RwLock;
use tokio::sync::Notify;

pub(crate) use self::batch::{InFlightMessage, LiteDeliveryId};
pub(crate) use self::parent::{LiteParent, TakenMessages};
pub(crate) use self::report::{LiteBacklog, LiteProgress};
pub(crate) use self::scan::{ParentQueues, QueueHead, ScannedMessage};
use crate::error::BrokerError;
use crate::limits::MAX_LITE_TOPICS;
use crate::tables::offsets::LiteOffsets;

pub(crate) type LiteName = Arc<str>;

#[derive(Clone, Debug)]
pub struct LiteSubscriptionRequest {
    pub group: String,
    /// The parent.
    pub topic: String,
    pub client_id: String,
    pub change: LiteSubscriptionChange,
    /// A name may be repeated.
    pub names: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LiteSubscriptionChange {
    /// Adds the names, and takes exclusive ones from their subscribers. Without a start, the group continues.
    Add(Option<LiteStart>),
    Remove,
    /// States all names of the client. It takes no exclusive one from another subscriber. It keeps the names that were
    /// added since the previous list, because clients send their lists concurrently with their additions.
    Replace,
    RemoveAll,
}

/// The message of a lite topic with which a group continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LiteStart {
    Offset(u64),
    /// So many messages before the end.
    Tail(u64),
    /// The first message that was stored at or after this time.
    Time(UnixMillis),
    /// The first message at or after this place in the log.
    Position(LogOffset),
}

#[derive(Clone)]
pub(crate) struct LitePopRequest {
    pub(crate) group: ByteString,
    /// The parent.
    pub(crate) topic: ByteString,
    pub(crate) max_messages: usize,
    pub(crate) invisible_time: Duration,
    /// A pop with the id of the client's last one takes that pop's messages back first.
    pub(crate) attempt_id: Option<ByteString>,
}

/// The parts of the broker that an operation on one parent uses.
#[derive(Clone, Copy)]
pub(crate) struct LiteContext<'b> {
    pub(crate) store: &'b Store,
    pub(crate) offsets: LiteOffsets<'b>,
    pub(crate) now: UnixMillis,
    /// Only a leading node writes to the table of offsets.
    pub(crate) leads: bool,
}

/// The parents of a broker.
pub(crate) struct LiteParents {
    /// Where their temporary files are.
    directory: PathBuf,
    by_topic: RwLock<HashMap<String, Arc<LiteParent>>>,
    /// Notified when a parent has messages that are not indexed.
    pub(crate) unindexed: Notify,
    /// Notified when the index of a parent waits for a pending read.
    pub(crate) unfetched: Notify,
}

impl LiteParents {
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self { directory, by_topic: RwLock::default(), unindexed: Notify::new(), unfetched: Notify::new() }
    }

    pub(crate) fn get(&self, topic: &str) -> Option<Arc<LiteParent>> {
        self.by_topic.read().get(topic).cloned()
    }

    pub(crate) fn get_or_create(&self, topic: &str) -> Arc<LiteParent> {
        self.get(topic).unwrap_or_else(|| {
            let create = || Arc::new(LiteParent::new(self.directory.clone()));
            let parent = self.by_topic.write().entry(topic.to_owned()).or_insert_with(create).clone();
            self.unindexed.notify_one();
            parent
        })
    }

    pub(crate) fn remove(&self, topic: &str) {
        // The store's threads wait for the lock, so the index is freed after it.
        let _removed = self.by_topic.write().remove(topic);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_topic.read().is_empty()
    }

    pub(crate) fn all(&self) -> Vec<(String, Arc<LiteParent>)> {
        self.by_topic.read().iter().map(|(topic, parent)| (topic.clone(), parent.clone())).collect()
    }

    /// Checks a message for a lite topic. The index follows the log, so the limit may be passed by what is in between.
    pub(crate) fn admit_send(&self, topic: &str, name: &str) -> Result<(), BrokerError> {
        if !mq_protocol::lite::is_valid_name(name) {
            return Err(BrokerError::invalid_lite_topic(name));
        }
        if self.get(topic).is_some_and(|parent| !parent.has_room_for(name)) {
            return Err(BrokerError::too_many_lite_topics(topic, MAX_LITE_TOPICS));
        }
        Ok(())
    }
}

impl StoreListener for LiteParents {
    fn visible(&self, arrivals: &[MessageArrival]) {
        let parents = self.by_topic.read();
        if !parents.is_empty() && arrivals.iter().any(|arrival| parents.contains_key(&*arrival.topic)) {
            self.unindexed.notify_one();
        }
    }
}
