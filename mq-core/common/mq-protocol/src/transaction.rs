//! The events of a transaction's history, and the values that they carry. A broker sends them to operators, and stores them in the
//! copy of a parked half message. Their JSON is that format, while their `Display` is only for people and may change.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::{HalfOffset, QueueId, QueueOffset, UnixMillis};
use crate::sys_flag;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnEvent {
    pub at: UnixMillis,
    pub half: HalfOffset,
    pub kind: TxnEventKind,
    pub by: TxnActor,
}

impl TxnEvent {
    /// Folds consecutive events of the same kind and actor. Returns the first event of each run with a text for the
    /// whole run, such as `check not sent: no producer connected, 19 times in a row`.
    #[must_use]
    pub fn fold_repeats<'e>(events: impl IntoIterator<Item = &'e Self>) -> Vec<(&'e Self, String)> {
        let events: Vec<&Self> = events.into_iter().collect();
        events
            .chunk_by(|one, next| one.kind == next.kind && one.by == next.by)
            .map(|run| match run.len() {
                1 => (run[0], run[0].kind.to_string()),
                times => (run[0], format!("{}, {times} times in a row", run[0].kind)),
            })
            .collect()
    }
}

/// What has happened to a half message. It displays as a sentence whose subject is the event's actor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "type", rename_all = "camelCase")]
pub enum TxnEventKind {
    /// The client has sent the half message. Only a parked copy has this event.
    HalfSent,
    /// The client was sent a check. `attempt` counts from 1.
    CheckSent {
        attempt: u32,
    },
    /// A check went to a client that is not known to have a checker.
    UncountedCheckSent,
    /// A check found no client that could get it.
    NoProducer,
    /// A verdict that ended the transaction, or "unknown".
    VerdictReceived {
        verdict: Verdict,
    },
    /// A verdict that repeated the first one.
    VerdictRepeated {
        verdict: Verdict,
    },
    VerdictRejected {
        verdict: Verdict,
        reason: VerdictRejection,
    },
    /// The commit of this later message of its order key has published it.
    PublishedBySuccessor {
        successor: RecordPosition,
    },
    Parked {
        reason: ParkReason,
    },
    Resumed,
    CheckRequested,
    /// A newer broker has reported an event that this program does not know.
    #[serde(other)]
    Unknown,
}

impl fmt::Display for TxnEventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::HalfSent => f.write_str("sent the half message"),
            Self::CheckSent { attempt } => write!(f, "was sent check {attempt}"),
            Self::UncountedCheckSent => {
                f.write_str("was sent a check that does not count, because the client may have no checker")
            }
            Self::NoProducer => f.write_str("check not sent: no producer connected"),
            Self::VerdictReceived { verdict } => write!(f, "sent verdict {verdict}"),
            Self::VerdictRepeated { verdict } => write!(f, "sent verdict {verdict} again"),
            Self::VerdictRejected { verdict, reason } => write!(f, "sent verdict {verdict}, rejected: {reason}"),
            Self::PublishedBySuccessor { successor } => {
                write!(f, "published by the commit of a successor, {successor}")
            }
            Self::Parked { reason } => write!(f, "parked: {reason}"),
            Self::Resumed => f.write_str("resumed"),
            Self::CheckRequested => f.write_str("requested a check"),
            Self::Unknown => f.write_str("caused an event that only a newer version can show"),
        }
    }
}

/// Who has got a check, has given a verdict, or has acted in another way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum TxnActor {
    Broker,
    /// A client's id, or its address if it has sent none.
    Client(String),
    /// The name that an operator has given.
    Operator(String),
}

impl fmt::Display for TxnActor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Broker => f.write_str("the broker"),
            Self::Client(id) => f.write_str(id),
            Self::Operator(name) => write!(f, "operator {name}"),
        }
    }
}

/// The position of a parked copy or of a half message in its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub enum RecordPosition {
    Parked(#[cfg_attr(feature = "schema", schemars(with = "u64"))] QueueOffset),
    Half(#[cfg_attr(feature = "schema", schemars(with = "u64"))] HalfOffset),
}

impl fmt::Display for RecordPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Parked(copy) => write!(f, "parked half message p{copy}"),
            Self::Half(half) => write!(f, "half message {half}"),
        }
    }
}

/// What a producer says about its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub enum Verdict {
    Commit,
    Rollback,
    /// The producer does not know yet. This changes nothing.
    Unknown,
}

impl Verdict {
    /// Reads the verdict from `commitOrRollback`, which has the transaction bits of a sys flag.
    #[must_use]
    pub fn from_wire(bits: i32) -> Option<Self> {
        match bits {
            sys_flag::TRANSACTION_COMMIT => Some(Self::Commit),
            sys_flag::TRANSACTION_ROLLBACK => Some(Self::Rollback),
            sys_flag::TRANSACTION_NONE => Some(Self::Unknown),
            _ => None,
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Commit => "commit",
            Self::Rollback => "rollback",
            Self::Unknown => "unknown",
        })
    }
}

/// How a half message ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub enum Outcome {
    Committed,
    RolledBack,
    /// Nobody gave a verdict; a copy waits in `TRANS_CHECK_MAX_TIME_TOPIC` for an operator.
    Parked,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Committed => "committed",
            Self::RolledBack => "rolled back",
            Self::Parked => "parked",
        })
    }
}

/// Why a half message was parked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub enum ParkReason {
    /// Every check that may be made was delivered, and none brought a verdict.
    NoVerdict,
    /// For the whole of `fileReservedTime` no check counted: the group had no client with a known checker.
    NoProducer,
    /// Only clients other than the sender responded with a rollback, which counts as unknown over gRPC.
    ForeignRollback,
}

impl ParkReason {
    /// Returns the name that the property has.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::NoVerdict => "no verdict",
            Self::NoProducer => "no known checker connected",
            Self::ForeignRollback => "rollback not from the sender",
        }
    }
}

impl fmt::Display for ParkReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoVerdict => "no check returned a verdict",
            Self::NoProducer => "no producer with a known checker was connected",
            Self::ForeignRollback => "only clients other than its sender responded with a rollback",
        })
    }
}

/// Why END_TRANSACTION changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub enum VerdictRejection {
    #[error("there is no half message at this offset of the half queue")]
    NoSuchHalf,
    #[error("the half message is at another commit-log offset")]
    WrongLogOffset,
    #[error("the half message belongs to another producer group")]
    WrongGroup,
    #[error("the half message belongs to another topic")]
    WrongTopic,
    #[error("the half message belongs to another transaction")]
    WrongTransaction,
    #[error("the half message is not durable yet")]
    NotDurable,
    #[error(
        "the broker has only {present} of the transaction's {total} messages: send the others first, or roll it back"
    )]
    Incomplete { present: u8, total: u8 },
    #[error("the transaction is already {0}: its first outcome counts")]
    Contrary(Outcome),
    #[error("its predecessor, {0}, is being parked or resumed: try again, or resume its parked parts")]
    PredecessorNotReady(RecordPosition),
    #[error("the broker has not yet read the half messages that may precede it: try again")]
    PredecessorsNotLoaded,
    #[error("it or a predecessor is ordered in queue {0} of a topic that was shrunk: give the topic that queue again")]
    HomeQueueGone(#[cfg_attr(feature = "schema", schemars(with = "u32"))] QueueId),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::body::{from_json, to_json};

    /// Parked copies keep this format on disk.
    #[test]
    fn events_have_their_documented_json() {
        let reason = VerdictRejection::Contrary(Outcome::RolledBack);
        for (kind, by, json) in [
            (TxnEventKind::NoProducer, TxnActor::Broker, r#""kind":{"type":"noProducer"},"by":"broker""#),
            (
                TxnEventKind::CheckSent { attempt: 2 },
                TxnActor::Client("shop-1".into()),
                r#""kind":{"type":"checkSent","attempt":2},"by":{"client":"shop-1"}"#,
            ),
            (
                TxnEventKind::VerdictRejected { verdict: Verdict::Commit, reason },
                TxnActor::Operator("eve".into()),
                r#""kind":{"type":"verdictRejected","verdict":"commit","reason":{"contrary":"rolledBack"}},"by":{"operator":"eve"}"#,
            ),
        ] {
            let event = TxnEvent { at: UnixMillis(5), half: HalfOffset(7), kind, by };
            let json = format!(r#"{{"at":5,"half":7,{json}}}"#);
            assert_eq!(to_json(&event), json);
            assert_eq!(from_json::<TxnEvent>("event", json.as_bytes()).unwrap(), event);
        }
    }

    #[test]
    fn event_of_a_newer_broker_is_readable() {
        let json = br#"{"at":5,"half":7,"kind":{"type":"new","count":1},"by":"broker"}"#;
        assert_eq!(from_json::<TxnEvent>("event", json).unwrap().kind, TxnEventKind::Unknown);
    }
}
