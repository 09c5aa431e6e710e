//! Our own requests with which an explanation asks about many topics or messages at once.

use serde::{Deserialize, Serialize};

use super::PoppedMessageState;
use crate::ids::UnixMillis;

/// FIND_TOPICS_OF_KEY (7048). The response lists these topics without those in which a search for the key finds nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KeyTopicsQuery {
    pub key: String,
    pub topics: Vec<String>,
    /// The store time at which the search begins.
    pub since: UnixMillis,
}

impl KeyTopicsQuery {
    /// Keeps a request far below a client's timeout, because each topic takes a search of the index.
    pub const MAX_TOPICS: usize = 256;
}

/// GET_DELIVERY_STATES (7049). The response has a [`DeliveryState`] for each message, in the same order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeliveryStateQuery {
    pub group: String,
    pub topic: String,
    pub messages: Vec<QueuePlace>,
}

impl DeliveryStateQuery {
    /// As many as a search by key returns, because the broker may have to read each message.
    pub const MAX_MESSAGES: usize = 64;
}

/// Where a message is in its topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct QueuePlace {
    pub queue_id: u32,
    pub offset: u64,
}

/// How far a group is with one message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeliveryState {
    /// The offset that the group has committed in the message's queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub committed: Option<u64>,
    /// The response to IS_POPPED. `None`: the broker does not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub popped: Option<PoppedMessageState>,
}
