//! Bodies of pop consumption: batched acknowledgements, records of the revive topic, retry policies, and the assignment
//! of queues by the broker.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{MessageModel, MessageQueue};
use crate::coercion::java_enum;
use crate::ids::{QueueId, QueueOffset, UnixMillis};
use crate::pop::BitSet;

/// BATCH_ACK_MESSAGE (200151).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BatchAcks {
    pub broker_name: String,
    pub acks: Vec<BatchAck>,
}

/// Messages of one queue from one pop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchAck {
    #[serde(rename = "c", alias = "consumerGroup")]
    pub consumer_group: String,
    #[serde(rename = "t", alias = "topic")]
    pub topic: String,
    /// `0`, `1` or `2`: see [`crate::pop::PopTopicKind`].
    #[serde(rename = "r", alias = "retry")]
    pub retry: String,
    #[serde(rename = "so", alias = "startOffset", default)]
    pub start_offset: QueueOffset,
    #[serde(rename = "q", alias = "queueId", default)]
    pub queue_id: QueueId,
    #[serde(rename = "rq", alias = "reviveQueueId", default)]
    pub revive_qid: u32,
    #[serde(rename = "pt", alias = "popTime")]
    pub pop_time: UnixMillis,
    #[serde(rename = "it", alias = "invisibleTime")]
    pub invisible_time: i64,
    /// Bit `i` stands for the offset `start_offset + i`.
    #[serde(rename = "b", alias = "bitSet")]
    pub bits: BitSet,
}

/// A checkpoint of the revive topic (tag `ck`): the messages of one queue from one pop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PopCheckpointRecord {
    #[serde(rename = "so")]
    pub start_offset: QueueOffset,
    #[serde(rename = "pt")]
    pub pop_time: UnixMillis,
    #[serde(rename = "it")]
    pub invisible_time: i64,
    /// Acknowledged messages as bits. Apache uses this field in memory and writes 0 to the log.
    #[serde(rename = "bm", default)]
    pub bit_map: i32,
    #[serde(rename = "n", default)]
    pub num: i8,
    #[serde(rename = "q")]
    pub queue_id: QueueId,
    #[serde(rename = "t")]
    pub topic: String,
    #[serde(rename = "c")]
    pub consumer_group: String,
    #[serde(rename = "ro", default)]
    pub revive_offset: i64,
    /// The distance of each message from `start_offset`. Empty: the first `num` messages.
    #[serde(rename = "d", default)]
    pub diffs: Vec<u32>,
    #[serde(rename = "bn", default, skip_serializing_if = "Option::is_none")]
    pub broker_name: Option<String>,
    #[serde(rename = "rp", default, skip_serializing_if = "Option::is_none")]
    pub re_put_times: Option<String>,
    /// Our own field, which Apache ignores: 200053 moved the message here from this checkpoint.
    #[serde(rename = "from", default, skip_serializing_if = "Option::is_none")]
    pub from: Option<PreviousPopCheckpoint>,
    /// True if the message's next delivery does not count as another attempt.
    #[serde(rename = "sp", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_suspended: bool,
    /// Our own field, which Apache ignores: the handler's error that the consumer sent with this change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The previous checkpoint of a message. See [`PopCheckpointRecord::from`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreviousPopCheckpoint {
    #[serde(rename = "so")]
    pub start_offset: QueueOffset,
    #[serde(rename = "pt")]
    pub pop_time: UnixMillis,
}

impl PopCheckpointRecord {
    pub fn offsets(&self) -> impl Iterator<Item = QueueOffset> + '_ {
        let count = if self.diffs.is_empty() { u32::try_from(self.num).unwrap_or(0) } else { 0 };
        (0..count).chain(self.diffs.iter().copied()).map(|diff| self.start_offset.plus(u64::from(diff)))
    }
}

/// An acknowledgement in the revive topic: tag `ack`, or `bAck` if it has a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PopAckRecord {
    /// -1 if there is a list.
    #[serde(rename = "ao", alias = "ackOffset")]
    pub ack_offset: i64,
    #[serde(rename = "so", alias = "startOffset")]
    pub start_offset: QueueOffset,
    #[serde(rename = "c", alias = "consumerGroup")]
    pub consumer_group: String,
    #[serde(rename = "t", alias = "topic")]
    pub topic: String,
    #[serde(rename = "q", alias = "queueId")]
    pub queue_id: QueueId,
    #[serde(rename = "pt", alias = "popTime")]
    pub pop_time: UnixMillis,
    #[serde(rename = "bn", alias = "brokerName", default, skip_serializing_if = "Option::is_none")]
    pub broker_name: Option<String>,
    #[serde(rename = "aol", alias = "ackOffsetList", default, skip_serializing_if = "Vec::is_empty")]
    pub ack_offsets: Vec<QueueOffset>,
}

impl PopAckRecord {
    pub fn offsets(&self) -> impl Iterator<Item = QueueOffset> + '_ {
        let one = u64::try_from(self.ack_offset).ok().map(QueueOffset);
        one.into_iter().chain(self.ack_offsets.iter().copied())
    }
}

/// The delays between the delivery attempts of a group, from `groupRetryPolicy` of its settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RetryPolicy {
    Exponential {
        initial_ms: u64,
        max_ms: u64,
        multiplier: u64,
    },
    /// Milliseconds. The third entry belongs to the first retry, because retries start at delay level 3.
    Customized {
        next_ms: Vec<u64>,
    },
}

/// The index of the first retry in the list.
const FIRST_RETRY: usize = 2;
const MAX_EXPONENT: u32 = 32;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RetryPolicyJson {
    #[serde(rename = "type")]
    kind: String,
    exponential_retry_policy: Option<ExponentialPolicyJson>,
    customized_retry_policy: Option<CustomizedPolicyJson>,
}

#[derive(Deserialize)]
#[serde(default)]
struct ExponentialPolicyJson {
    initial: u64,
    max: u64,
    multiplier: u64,
}

#[derive(Deserialize)]
struct CustomizedPolicyJson {
    next: Vec<u64>,
}

impl Default for RetryPolicyJson {
    fn default() -> Self {
        Self { kind: "CUSTOMIZED".into(), exponential_retry_policy: None, customized_retry_policy: None }
    }
}

impl Default for ExponentialPolicyJson {
    fn default() -> Self {
        Self { initial: 5_000, max: 7_200_000, multiplier: 2 }
    }
}

impl RetryPolicy {
    /// Parses a group's policy. Returns `None` for Apache's default, where delay levels and consumers choose the delay.
    #[must_use]
    pub fn from_json(group_retry_policy: &serde_json::Value) -> Option<Self> {
        let stored = RetryPolicyJson::deserialize(group_retry_policy).ok()?;
        match (stored.kind.as_str(), stored.exponential_retry_policy, stored.customized_retry_policy) {
            ("EXPONENTIAL", Some(policy), _) => Some(Self::Exponential {
                initial_ms: policy.initial,
                max_ms: policy.max,
                multiplier: policy.multiplier,
            }),
            ("CUSTOMIZED", _, Some(policy)) if !policy.next.is_empty() => {
                Some(Self::Customized { next_ms: policy.next })
            }
            _ => None,
        }
    }

    /// Returns the value of `groupRetryPolicy` with these intervals. The last one repeats.
    #[must_use]
    pub fn json_of_intervals(intervals: &[Duration]) -> serde_json::Value {
        let unused = intervals.first().into_iter().cycle().take(FIRST_RETRY);
        let next: Vec<u64> =
            unused.chain(intervals).map(|time| time.as_millis().try_into().unwrap_or(u64::MAX)).collect();
        serde_json::json!({"type": "CUSTOMIZED", "customizedRetryPolicy": {"next": next}})
    }

    /// Reverses [`Self::json_of_intervals`]. `None`: the policy is exponential.
    #[must_use]
    pub fn intervals(&self) -> Option<Vec<Duration>> {
        let Self::Customized { next_ms } = self else { return None };
        let first = FIRST_RETRY.min(next_ms.len().saturating_sub(1));
        Some(next_ms[first..].iter().copied().map(Duration::from_millis).collect())
    }

    /// Returns false for a malformed policy, which [`Self::from_json`] takes for the default.
    #[must_use]
    pub fn is_valid(group_retry_policy: &serde_json::Value) -> bool {
        group_retry_policy.is_null()
            || RetryPolicyJson::deserialize(group_retry_policy)
                .is_ok_and(|stored| matches!(stored.kind.as_str(), "CUSTOMIZED" | "EXPONENTIAL"))
    }

    /// The delay before the next attempt, after `reconsume_times` retries.
    #[must_use]
    pub fn next_delay(&self, reconsume_times: i32) -> Duration {
        let times = u32::try_from(reconsume_times).unwrap_or(0);
        Duration::from_millis(match self {
            Self::Exponential { initial_ms, max_ms, multiplier } => {
                let factor = multiplier.saturating_pow(times.min(MAX_EXPONENT));
                initial_ms.saturating_mul(factor).min(*max_ms)
            }
            Self::Customized { next_ms } => {
                let index = (times as usize).saturating_add(FIRST_RETRY).min(next_ms.len() - 1);
                next_ms[index]
            }
        })
    }
}

java_enum! {
    /// How the members of a group read a topic.
    RequestMode else Pull { Pull = "PULL", Pop = "POP" }
}

/// IS_POPPED (7006), our own code. Asks whether a consumer of the group holds this message from a pop.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PoppedMessageQuery {
    pub group: String,
    pub topic: String,
    pub queue_id: u32,
    pub offset: u64,
}

/// The response to 7006.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PoppedMessageState {
    /// When the message was popped, in milliseconds. `None` if no consumer holds it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub popped_at: Option<i64>,
    /// When the message becomes visible again unless it is acknowledged, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<i64>,
    /// `None` unless orderly pops have delivered it more than once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub redeliveries: Option<Redeliveries>,
    /// The handler's error that a consumer has reported for this delivery. For an orderly pop, it may be that of the
    /// attempt before. Any other pop has that one in the message's property `CHECKBACK_ERROR`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// `Some` if a scheduled group has not finished the message, and no consumer holds it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait: Option<DeliveryWait>,
}

/// What a message of a scheduled group waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum DeliveryWait {
    Consumer,
    /// `at` is in Unix milliseconds.
    Retry {
        at: i64,
        failed_attempts: u32,
    },
    /// The first unfinished message of its order key, which the fields describe.
    Key {
        message_id: Option<String>,
        state: KeyHolderState,
        error: Option<String>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum KeyHolderState {
    Ready,
    InFlight,
    Retry { at: i64 },
    DeadLetter,
}

/// The deliveries of a message after its first one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redeliveries {
    pub count: u64,
    /// The time of the second delivery.
    pub since: UnixMillis,
}

/// SET_MESSAGE_REQUEST_MODE (401).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RequestModeSetting {
    pub consumer_group: String,
    pub mode: RequestMode,
    /// How many following members share their queues with each member. 0 or less means all of them.
    pub pop_share_queue_num: i32,
    pub topic: String,
}

/// QUERY_ASSIGNMENT (400).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct QueryAssignmentRequestBody {
    pub client_id: String,
    pub consumer_group: String,
    pub message_model: MessageModel,
    /// `AVG` or `AVG_BY_CIRCLE`.
    pub strategy_name: String,
    pub topic: String,
}

/// The response to 400. Without a list, the client keeps its queues.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct QueueAssignments {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_queue_assignments: Option<Vec<QueueAssignment>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QueueAssignment {
    pub message_queue: AssignedQueue,
    pub mode: RequestMode,
}

/// A queue, or with -1 all queues of a topic on one broker.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AssignedQueue {
    pub broker_name: String,
    pub queue_id: i32,
    pub topic: String,
}

impl From<&MessageQueue> for AssignedQueue {
    fn from(queue: &MessageQueue) -> Self {
        Self {
            broker_name: queue.broker_name.clone(),
            queue_id: i32::try_from(queue.queue_id).unwrap_or(i32::MAX),
            topic: queue.topic.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_policy_gives_delays_unless_it_is_the_default() {
        let exponential =
            r#"{"type":"EXPONENTIAL","exponentialRetryPolicy":{"initial":100,"max":1000,"multiplier":3}}"#;
        let customized = r#"{"type":"CUSTOMIZED","customizedRetryPolicy":{"next":[1,2,30,40]}}"#;
        for (policy, delays) in [
            (r#"{"type":"CUSTOMIZED"}"#, None),
            (r#"{"type":"EXPONENTIAL"}"#, None),
            (r#"{"type":"CUSTOMIZED","customizedRetryPolicy":{"next":[]}}"#, None),
            ("null", None),
            (r#"{"type":"EXPONENTIAL","exponentialRetryPolicy":{}}"#, Some([5_000, 10_000, 20_000, 7_200_000])),
            (exponential, Some([100, 300, 900, 1000])),
            (customized, Some([30, 40, 40, 40])),
        ] {
            let policy = RetryPolicy::from_json(&serde_json::from_str(policy).expect("JSON"));
            let found = policy.map(|policy| [0, 1, 2, 40].map(|times| policy.next_delay(times).as_millis() as u64));
            assert_eq!(found, delays);
        }
    }

    #[test]
    fn the_records_of_the_revive_topic_are_apaches() {
        let checkpoint = r#"{"bm":0,"bn":"broker-a","c":"g","d":[0,2],"it":60000,"n":2,"pt":1700000000000,"q":3,"ro":0,"so":10,"t":"T"}"#;
        let read: PopCheckpointRecord = serde_json::from_str(checkpoint).expect("readable");
        assert_eq!(read.offsets().collect::<Vec<_>>(), [QueueOffset(10), QueueOffset(12)]);
        let again: serde_json::Value = serde_json::to_value(&read).expect("printable");
        assert_eq!(again, serde_json::from_str::<serde_json::Value>(checkpoint).expect("JSON"));
        let old = r#"{"c":"g","it":1,"n":2,"pt":1,"q":0,"so":5,"t":"T"}"#;
        let read: PopCheckpointRecord = serde_json::from_str(old).expect("readable");
        assert_eq!(read.offsets().collect::<Vec<_>>(), [QueueOffset(5), QueueOffset(6)]);
        let ack = r#"{"ackOffset":7,"startOffset":5,"consumerGroup":"g","topic":"T","queueId":0,"popTime":1}"#;
        let read: PopAckRecord = serde_json::from_str(ack).expect("readable");
        assert_eq!(read.offsets().collect::<Vec<_>>(), [QueueOffset(7)]);
        let batch = r#"{"ao":-1,"so":5,"c":"g","t":"T","q":0,"pt":1,"aol":[5,6]}"#;
        let read: PopAckRecord = serde_json::from_str(batch).expect("readable");
        assert_eq!(read.offsets().collect::<Vec<_>>(), [QueueOffset(5), QueueOffset(6)]);
    }
}
