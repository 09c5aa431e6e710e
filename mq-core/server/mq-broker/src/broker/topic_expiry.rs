//! How far each topic's messages have expired by its own retention. `background/topic_retention.rs` computes it.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};

/// One topic's expiry. The lists are indexed by queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TopicExpiry {
    /// The retention for which the offsets hold.
    pub(crate) retention: Duration,
    /// The retention of the messages below these offsets is over, although the log or the archive may still have them.
    pub(crate) expired: Vec<QueueOffset>,
    /// The first needed offset of each queue that has one. `None`: the retention is the topic's own, which keeps nothing.
    pub(crate) needed_from: Option<BTreeMap<QueueId, QueueOffset>>,
    /// Messages below these offsets expire soon.
    pub(crate) expiring: Vec<QueueOffset>,
    /// The messages of its lite topics below this place in the log expire soon.
    pub(crate) lite_expiring: LogOffset,
}

impl TopicExpiry {
    /// Returns the offset below which readers find no message.
    pub(crate) fn expired(&self, queue: QueueId) -> QueueOffset {
        let needed_from = self.needed_from.as_ref().and_then(|needed| needed.get(&queue));
        needed_from.map_or(self.past_retention(queue), |first| self.past_retention(queue).min(*first))
    }

    pub(crate) fn past_retention(&self, queue: QueueId) -> QueueOffset {
        self.expired.get(queue.0 as usize).copied().unwrap_or_default()
    }

    pub(crate) fn expiring(&self, queue: QueueId) -> QueueOffset {
        self.expiring.get(queue.0 as usize).copied().unwrap_or_default()
    }
}

/// The expiry by topic. Without a tier and without `reserve.time` it is empty, and a lookup hashes nothing.
pub(crate) type TopicExpiryTable = Arc<ArcSwap<HashMap<String, TopicExpiry>>>;

/// The store times of the archived messages at which groups stand, by topic and queue. Metrics read them here.
pub(crate) type ArchivedStoreTimes = HashMap<(String, QueueId), BTreeMap<QueueOffset, UnixMillis>>;
