//! The bodies of our own requests for scheduled delivery over remoting: 7050 to 7052.

use serde::{Deserialize, Serialize};

/// The capability of a broker that serves these requests.
pub const SCHEDULED_DELIVERY: &str = "scheduled-delivery";
/// Limit of the messages that one request receives or settles.
pub const MAX_RECEIPTS: usize = 1024;

/// The start of the response to RECEIVE_MESSAGES (7050). A record follows for each receipt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ReceivedRuns {
    /// The messages of one list must be handled one after the other.
    pub receipts: Vec<Vec<String>>,
    /// How many keys of the group and topic wait for a message that has failed.
    pub stuck_keys: usize,
}

/// SETTLE_MESSAGES (7052). The broker applies the steps in their order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SettleRequest {
    pub group: String,
    pub topic: String,
    pub steps: Vec<SettleStep>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettleStep {
    pub outcome: DeliveryOutcome,
    pub receipts: Vec<String>,
}

/// What a member reports of a message. Times are in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum DeliveryOutcome {
    Done,
    /// The member keeps the message for this time from now.
    Renewed {
        time: u64,
    },
    /// The member has not handled it, so it uses no attempt.
    Returned,
    /// It uses an attempt. Without a delay, the group's policy applies.
    Failed {
        delay: Option<u64>,
        error: String,
    },
    /// It comes again after the delay, and uses no attempt.
    Later {
        delay: u64,
    },
    Permanent {
        error: String,
    },
}

/// The response to 7052.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SettleResponse {
    /// An entry for each receipt: `None` if it was rejected, its successor if it was renewed, and otherwise an empty text.
    pub receipts: Vec<Option<String>>,
    /// As in [`ReceivedRuns`].
    pub stuck_keys: usize,
}
