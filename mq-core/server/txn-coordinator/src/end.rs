//! END_TRANSACTION: the request, the response and the errors.

use std::fmt;

use mq_protocol::ByteString;
use mq_protocol::ids::LogOffset;
use mq_protocol::properties::{self, name};
use mq_protocol::record::{Message, StoredMessage};
use mq_store::{AppendError, ReadError};

use crate::types::{HalfOffset, NotLeader, Outcome, TxnErrorKind, Verdict, VerdictRejection};

/// A verdict and the half message that it is about. The client's message id plays no part: clients fill it in
/// differently.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndRequest {
    pub half: HalfOffset,
    pub log_offset: LogOffset,
    pub producer_group: ByteString,
    /// The topic that the message is for. Remoting clients do not name it reliably.
    pub topic: Option<ByteString>,
    pub transaction_id: Option<ByteString>,
    pub verdict: Verdict,
}

/// Decides whether the sender of a verdict may publish to a topic. The error is the reason for the sender.
pub type TopicCheck<'c> = &'c dyn Fn(&str) -> Result<(), String>;

/// Applies `check` to the topic in which a half message or parked copy would be published.
pub(crate) fn check_topic(check: TopicCheck<'_>, record: &StoredMessage) -> Result<(), EndError> {
    check(record.message.property(name::REAL_TOPIC).ok_or(EndError::NoRealTopic)?).map_err(EndError::Denied)
}

impl EndRequest {
    /// Checks that the half message on disk is the one that the request names.
    pub(crate) fn verify(&self, half: &Message) -> Result<(), VerdictRejection> {
        let (mut group, mut topic, mut id) = (None, None, None);
        for (name, value) in properties::pairs(&half.properties) {
            match name {
                name::PRODUCER_GROUP => group = group.or(Some(value)),
                name::REAL_TOPIC => topic = topic.or(Some(value)),
                name::UNIQ_KEY => id = id.or(Some(value)),
                _ => {}
            }
        }
        if group != Some(&self.producer_group) {
            return Err(VerdictRejection::WrongGroup);
        }
        if self.topic.as_deref().is_some_and(|requested| topic != Some(requested)) {
            return Err(VerdictRejection::WrongTopic);
        }
        if self.transaction_id.as_ref().is_some_and(|requested| id != Some(requested)) {
            return Err(VerdictRejection::WrongTransaction);
        }
        Ok(())
    }
}

/// The broker accepted the verdict. Respond to the producer once the log is durable up to `required_offset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndResponse {
    pub required_offset: LogOffset,
    pub effect: VerdictEffect,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VerdictEffect {
    /// This request decided the outcome.
    Decided(Outcome),
    /// An earlier request with the same verdict decided it. Nothing was written.
    Repeated(Outcome),
    /// The producer does not know yet: nothing changed, and no reply is needed.
    Unknown,
}

impl fmt::Display for VerdictEffect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Decided(outcome) => outcome.fmt(f),
            Self::Repeated(outcome) => write!(f, "{outcome} before"),
            Self::Unknown => f.write_str("as it was"),
        }
    }
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum EndError {
    #[error("commitOrRollback is {0}, which is not a verdict: 8 commits, 12 rolls back, 0 is unknown")]
    NoVerdict(i32),
    #[error(transparent)]
    Rejected(#[from] VerdictRejection),
    #[error(transparent)]
    NotLeader(#[from] NotLeader),
    /// The [`TopicCheck`] has failed for a message of the transaction or of a predecessor.
    #[error("{0}")]
    Denied(String),
    #[error("the half message does not name a topic and queue to publish in")]
    NoRealTopic,
    #[error("the half message cannot be read: {0}")]
    Read(#[from] ReadError),
    #[error("the verdict could not be written: {0}")]
    Append(#[from] AppendError),
}

impl EndError {
    #[must_use]
    pub fn kind(&self) -> TxnErrorKind {
        match self {
            Self::Rejected(VerdictRejection::Contrary(_)) | Self::Denied(_) => TxnErrorKind::FailedPrecondition,
            Self::Rejected(
                VerdictRejection::NotDurable
                | VerdictRejection::Incomplete { .. }
                | VerdictRejection::PredecessorNotReady(_)
                | VerdictRejection::PredecessorsNotLoaded
                | VerdictRejection::HomeQueueGone(_),
            ) => TxnErrorKind::Busy,
            Self::Append(_) | Self::NotLeader(_) => TxnErrorKind::Unavailable,
            Self::NoVerdict(_) | Self::Rejected(_) | Self::NoRealTopic | Self::Read(_) => TxnErrorKind::Internal,
        }
    }
}
