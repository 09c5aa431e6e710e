//! A consumer's description of itself: the response to GET_CONSUMER_RUNNING_INFO (307), as far as our tools show it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{MessageQueue, QueueKey, Subscription};
use crate::ids::{QueueOffset, UnixMillis};

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ConsumerRunningInfoBody {
    pub mq_table: BTreeMap<QueueKey, ProcessQueueInfo>,
    pub properties: BTreeMap<String, String>,
    /// Keyed by topic.
    pub status_table: BTreeMap<String, ConsumeRates>,
    /// The keys that are stuck longest, at most [`MAX_STUCK_KEYS`]. Apache's clients do not report them.
    pub stuck_keys: Vec<StuckKey>,
    pub subscription_set: Vec<Subscription>,
}

impl ConsumerRunningInfoBody {
    /// Returns true if the broker has described a gRPC client, which reports neither queues nor rates.
    #[must_use]
    pub fn is_of_grpc_client(&self) -> bool {
        self.properties.get("protocol").is_some_and(|protocol| protocol == "grpc")
    }
}

/// A consumer or a scheduler reports at most this many stuck keys, so that its response stays small when all keys fail.
pub const MAX_STUCK_KEYS: usize = 100;

/// A key whose later messages wait, because the handler fails on its next one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StuckKey {
    /// The order key. It is empty for messages without one, and if the consumer orders by queue.
    pub key: String,
    /// The queue of the failing message.
    pub queue: MessageQueue,
    /// The offset of the failing message.
    pub offset: QueueOffset,
    /// The number of failed attempts. A consumer that pulls counts only its own.
    pub attempts: u64,
    /// When the first of these attempts failed. A scheduler reports when the message was sent.
    pub since: UnixMillis,
    /// The error of the last attempt.
    pub error: String,
}

/// The property of a [`ConsumerRunningInfoBody`] that contains an [`InboxStatus`] as JSON.
pub const INBOX_PROPERTY: &str = "CHECKBACK_INBOX";

/// What a consumer's database says about one message. `key` identifies the message in the inbox table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum InboxStatus {
    /// The inbox has the message's row since this time, so its effect is committed.
    Done {
        key: String,
        at: UnixMillis,
        /// The effect in the service's own words, for example `a red packet of 88`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        effect: Option<String>,
    },
    /// Another message with the same key was handled, so this one has no effect.
    KeyTaken {
        key: String,
        at: UnixMillis,
        /// The unique key of that message.
        by: String,
    },
    NotThere {
        key: String,
    },
    /// The database could not be asked.
    Unknown {
        reason: String,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProcessQueueInfo {
    pub cached_msg_count: u64,
    pub commit_offset: i64,
    pub locked: bool,
}

/// Statistics of the last minute: times in milliseconds, rates per second.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct ConsumeRates {
    #[serde(rename = "pullRT")]
    pub pull_ms: f64,
    #[serde(rename = "pullTPS")]
    pub pulled: f64,
    #[serde(rename = "consumeRT")]
    pub handle_ms: f64,
    #[serde(rename = "consumeOKTPS")]
    pub acknowledged: f64,
    #[serde(rename = "consumeFailedTPS")]
    pub failed: f64,
    #[serde(rename = "consumeFailedMsgs")]
    pub failed_in_an_hour: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::body::from_json;

    #[test]
    fn running_info_of_a_java_consumer_is_parsed() {
        let text = r#"{"mqPopTable":{},"mqTable":{{"brokerName":"b","queueId":1,"topic":"t"}:{"cachedMsgCount":3,"cachedMsgMaxOffset":9,"commitOffset":7,"droped":false,"locked":true}},"properties":{"PROP_CONSUME_TYPE":"CONSUME_PASSIVELY"},"statusTable":{"t":{"consumeFailedMsgs":2,"consumeFailedTPS":0.5,"consumeOKTPS":10.0,"consumeRT":1.5,"pullRT":20.0,"pullTPS":10.5}},"subscriptionSet":[]}"#;
        let info: ConsumerRunningInfoBody = from_json("running info", text.as_bytes()).expect("readable");
        let held = ProcessQueueInfo { cached_msg_count: 3, commit_offset: 7, locked: true };
        assert_eq!(info.mq_table, [(QueueKey::new("b", "t", 1), held)].into());
        let rates = &info.status_table["t"];
        assert_eq!((rates.handle_ms, rates.acknowledged, rates.failed_in_an_hour), (1.5, 10.0, 2));
    }
}
