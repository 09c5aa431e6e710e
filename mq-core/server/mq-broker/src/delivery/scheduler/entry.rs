//! What a scheduler knows of a message, and the changes that its journal stores. The order of fields and variants is
//! part of the store's format.

use std::sync::Arc;

use mq_protocol::delivery::stable_hash;
use mq_protocol::ids::{QueueId, QueueOffset, UnixMillis};
use mq_protocol::pop::PopTopicKind;
use serde::{Deserialize, Serialize};

/// A queue of the topic, or of one of the group's retry topics for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Source {
    pub(crate) kind: PopTopicKind,
    pub(crate) queue: QueueId,
}

impl Source {
    #[cfg(test)]
    pub(crate) fn overflow(queue: QueueId) -> Self {
        Self { kind: PopTopicKind::RetryV2, queue }
    }

    /// Queue 0 of the retry topic has the retries. The others have the messages of keys with long backlogs.
    pub(crate) fn is_overflow(self) -> bool {
        self.kind == PopTopicKind::RetryV2 && self.queue > QueueId(0)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Place {
    pub(crate) source: Source,
    pub(crate) offset: QueueOffset,
}

impl Place {
    /// Returns the value of the property `CHECKBACK_WAITING_FROM`.
    pub(crate) fn to_property(self) -> String {
        format!("{} {} {}", self.source.kind, self.source.queue, self.offset)
    }

    pub(crate) fn from_property(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let source = Source { kind: words.next()?.parse().ok()?, queue: words.next()?.parse().ok()? };
        Some(Self { source, offset: words.next()?.parse().ok()? })
    }
}

/// Among the messages of a key, the lowest id is delivered first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct EntryId(pub(crate) u64);

/// The hash of an order key. Two keys with one hash would only wait for each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct KeyHash(u64);

impl KeyHash {
    pub(crate) fn of(order_key: &str) -> Self {
        Self(stable_hash(order_key))
    }

    /// For an orderly member, the messages of a queue that lack an order key count as one key.
    pub(crate) fn of_queue(queue: QueueId) -> Self {
        Self(queue.0.into())
    }

    /// Returns one of `count` numbers from 0 on.
    pub(super) fn bucket(self, count: u32) -> u32 {
        (self.0 % u64::from(count)) as u32
    }
}

/// The hash of `ORIGIN_MESSAGE_ID`, which a dead letter and its resent copy share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct OriginHash(u64);

impl OriginHash {
    pub(crate) fn of(origin_id: &str) -> Self {
        Self(stable_hash(origin_id))
    }
}

/// A message that the group has not finished.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) place: Place,
    /// The place of the original, if `place` is in an overflow queue.
    pub(crate) copied_from: Option<Place>,
    pub(crate) key: Option<KeyHash>,
    pub(crate) tags_code: i64,
    pub(crate) bytes: u32,
    pub(crate) failed_attempts: u32,
    /// The time of the last delivery, which its receipt has, too.
    pub(crate) delivered_at: Option<UnixMillis>,
    pub(crate) state: State,
    /// The handler's error in the last attempt.
    pub(crate) error: Option<Arc<str>>,
    /// The limit of the member that got it last, instead of the group's.
    pub(crate) max_retries: Option<u32>,
    /// How many attempts in a row have ended without a report. The one before the last attempt makes it a suspect.
    pub(crate) expiries: u8,
}

impl Entry {
    /// One crash can have any cause.
    pub(super) const SUSPECT_EXPIRIES: u8 = 2;

    /// Returns true if the message may kill the process that handles it.
    pub(crate) fn is_suspect(&self) -> bool {
        self.expiries >= Self::SUSPECT_EXPIRIES
    }

    pub(crate) fn origin(&self) -> Place {
        self.copied_from.unwrap_or(self.place)
    }

    pub(super) fn with_state(&self, state: State) -> Self {
        Self { state, ..self.clone() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum State {
    /// It is delivered as soon as it is the first of its key.
    Queued,
    /// A member has it. The end of the time uses an attempt, unless it is suspended.
    InFlight {
        time: Span,
        is_suspended: bool,
    },
    Retrying(Span),
    /// It is about to become a dead letter.
    Exhausted,
    /// It is this open dead letter of the group, and holds its key.
    Dead {
        letter: QueueOffset,
        origin: OriginHash,
    },
}

impl State {
    pub(super) fn span(self) -> Option<Span> {
        match self {
            Self::InFlight { time, .. } | Self::Retrying(time) => Some(time),
            Self::Queued | Self::Exhausted | Self::Dead { .. } => None,
        }
    }

    pub(crate) fn is_in_flight(self) -> bool {
        matches!(self, Self::InFlight { .. })
    }

    pub(crate) fn is_dead(self) -> bool {
        matches!(self, Self::Dead { .. })
    }
}

/// A wait. Its start shows whether the clock was set back since.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Span {
    pub(crate) start: UnixMillis,
    pub(crate) end: UnixMillis,
}

impl Span {
    pub(crate) fn new(start: UnixMillis, length: std::time::Duration) -> Self {
        Self { start, end: start.plus(length) }
    }
}

/// Where the later messages of a key wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Overflow {
    pub(crate) queue: QueueId,
    /// The key overflows until this copy has been read.
    pub(crate) last: QueueOffset,
}

/// A member's filter, as its type and its expression.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Filter(pub(crate) String, pub(crate) String);

/// Each change sets a value, whatever it was before. So a snapshot is a list of changes, too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Change {
    Put(EntryId, Entry),
    Remove(EntryId),
    /// The next offset to read.
    Position(Source, QueueOffset),
    Overflow(KeyHash, Overflow),
    AddFilter(Filter),
    RemoveFilter(Filter),
    /// The group no longer has a scheduler for the topic.
    Close,
    HandOver(HandOver),
}

/// How far a scheduler has passed its messages on to members that pull.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum HandOver {
    #[default]
    None,
    /// Nothing is delivered until all have moved.
    Moving,
    /// They are in `%RETRY%group`, and the topic waits for them.
    Moved,
}
