//! The types of a transaction: plain values that name and compare things.

use std::fmt;
use std::sync::Arc;

use mq_protocol::ByteString;
use mq_protocol::fingerprint::MessageContentHash;
pub use mq_protocol::ids::HalfOffset;
pub use mq_protocol::transaction::{Outcome, ParkReason, RecordPosition, Verdict, VerdictRejection};
use smallvec::SmallVec;
use twox_hash::{XxHash3_64, XxHash3_128};

/// The client that sent a half message: it gets the checks first.
pub type ClientId = Arc<str>;

/// The half messages of one transaction. Most transactions have one.
pub type HalfOffsets = SmallVec<[HalfOffset; 2]>;

/// Which of its transaction's messages a half message is: `i/n`, from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessagePartNumber {
    pub number: u8,
    pub total: u8,
}

impl MessagePartNumber {
    /// The transaction has this one message.
    pub const WHOLE: Self = Self { number: 1, total: 1 };
    /// Messages of one transaction: they are appended together.
    pub const MAX: u8 = 32;

    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (number, total) = text.split_once('/')?;
        let part = Self { number: number.parse().ok()?, total: total.parse().ok()? };
        ((1..=Self::MAX).contains(&part.total) && (1..=part.total).contains(&part.number)).then_some(part)
    }
}

impl fmt::Display for MessagePartNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.total)
    }
}

/// What the half messages that one commit ends have in common: the producer group, and either the message id and
/// content, or the shared id of a set.
///
/// Equal keys do not imply one transaction, because a client may send the same message again after a verdict.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TransactionKey {
    group: ByteString,
    digest: KeyDigest,
}

/// A 128-bit hash of a [`TransactionKey`] without its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct KeyDigest {
    /// Depends on the id only, so that operators can search by id.
    id: u64,
    content: u64,
}

impl KeyDigest {
    fn from_id(id: &str) -> Self {
        let hash = XxHash3_128::oneshot(id.as_bytes());
        Self { id: (hash >> 64) as u64, content: hash as u64 }
    }

    /// Returns a predicate for digests that were made from this message id or shared id.
    pub(crate) fn has_id(id: &str) -> impl Fn(Self) -> bool + use<> {
        let wanted = Self::from_id(id).id;
        move |digest| digest.id == wanted
    }
}

impl TransactionKey {
    /// Makes the key of a transaction with one message.
    #[must_use]
    pub fn new(group: impl Into<ByteString>, id: &str, topic: &str, fingerprint: MessageContentHash) -> Self {
        let mut digest = KeyDigest::from_id(id);
        digest.content ^= XxHash3_64::oneshot_with_seed(fingerprint.0, topic.as_bytes());
        Self { group: group.into(), digest }
    }

    /// Makes the key of a transaction with several messages.
    #[must_use]
    pub fn shared(group: impl Into<ByteString>, id: &str) -> Self {
        Self { group: group.into(), digest: KeyDigest::from_id(id) }
    }

    #[must_use]
    pub fn group(&self) -> &str {
        &self.group
    }

    pub(crate) fn digest(&self) -> KeyDigest {
        self.digest
    }
}

/// Identifies an ordered message by its producer group, topic, order key, database and marker id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OrderId(String);

impl OrderId {
    pub(crate) fn new(fields: [&str; 5]) -> Self {
        // This character ends a property, so no field contains it.
        Self(fields.join("\u{2}"))
    }

    pub(crate) fn digest(&self) -> OrderDigest {
        OrderDigest(XxHash3_64::oneshot(self.0.as_bytes()))
    }
}

/// The hash by which a successor looks up an ordered message. Different messages may have the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OrderDigest(u64);

/// A record that the index has for a predecessor's id. Only its own id proves that it is the predecessor.
#[derive(Clone, Debug)]
pub(crate) struct PredecessorCandidate {
    pub(crate) position: RecordPosition,
    pub(crate) id: OrderId,
}

/// What an operator did with a copy in `TRANS_CHECK_MAX_TIME_TOPIC`. This happens once. A copy without an entry waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParkedCopyOutcome {
    Committed,
    RolledBack,
    /// It became a half message again.
    Resumed,
}

impl fmt::Display for ParkedCopyOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Committed => "committed",
            Self::RolledBack => "rolled back",
            Self::Resumed => "resumed",
        })
    }
}

/// The result of a check that the broker was to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckSendResult {
    /// Its bytes were handed to a live connection. Only this counts toward the limit.
    Delivered,
    /// Only a client that may have no checker got it. Such a client drops a check silently, so this counts like
    /// [`CheckSendResult::NoProducer`].
    Unconfirmed,
    NoProducer,
    /// All clients that could be asked have too many unanswered checks. Nothing is counted, and the broker asks a little
    /// later.
    Throttled,
}

/// The coordinator follows a log that may contain verdicts which it has not read, so it must not decide anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this broker does not lead and may not know all verdicts in its log: retry at the master once it leads")]
pub struct NotLeader;

/// The class of an error. It tells a client whether another attempt can succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TxnErrorKind {
    /// The message has to be corrected.
    InvalidMessage,
    NotFound,
    /// The transaction's state forbids the request, as it does a contrary verdict. Another attempt fails, too.
    FailedPrecondition,
    /// A later attempt may succeed.
    Busy,
    /// This broker cannot write now, and another one may.
    Unavailable,
    /// The request matches no half message, or the disk cannot be read.
    Internal,
}
