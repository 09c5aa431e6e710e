//! The history of transactions that did not end at once: checks and responses, with their time and client. Memory has
//! the last events of the whole broker. A transaction that ends without a check has no history. When a half message is
//! parked, its history is written to the copy.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::fmt;
use std::iter;
use std::net::SocketAddr;

use mq_protocol::body::TxnEvent;
use mq_protocol::ids::UnixMillis;

use crate::types::{ClientId, HalfOffset, ParkReason, RecordPosition, Verdict, VerdictRejection};

/// Number of events that are kept. They take some 6 MiB and have the whole history of 3,000 transactions with 15 checks
/// each.
const MAX_EVENTS: usize = 100_000;

/// An event of a transaction, as text for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryEntry {
    pub at: UnixMillis,
    pub half: HalfOffset,
    pub by: String,
    pub what: String,
}

#[derive(Debug)]
struct HistoryEvent {
    at: UnixMillis,
    half: HalfOffset,
    what: HistoryEventKind,
    by: HistoryEventActor,
    /// The number of the previous event of the same half message.
    before: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HistoryEventKind {
    CheckSent {
        attempt: u32,
    },
    UncountedCheckSent,
    NoProducer,
    /// A verdict that ended the transaction, or "unknown".
    VerdictReceived(Verdict),
    /// A verdict that repeated the first one.
    VerdictRepeated(Verdict),
    VerdictRejected(Verdict, VerdictRejection),
    /// The commit of this later message of its order key published it.
    PublishedBySuccessor(RecordPosition),
    Parked(ParkReason),
    Resumed,
    CheckRequested,
}

/// The client or operator that got a check or gave a verdict.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum HistoryEventActor {
    #[default]
    Broker,
    Client(ClientId),
    Peer(SocketAddr),
    Operator(ClientId),
}

impl fmt::Display for HistoryEventActor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Broker => f.write_str(TxnEvent::THE_BROKER),
            Self::Client(id) => f.write_str(id),
            Self::Peer(address) => address.fmt(f),
            Self::Operator(name) => write!(f, "{}{name}", TxnEvent::OPERATOR),
        }
    }
}

impl fmt::Display for HistoryEventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CheckSent { attempt } => write!(f, "was sent check {attempt}"),
            Self::UncountedCheckSent => f.write_str(TxnEvent::UNCOUNTED_CHECK),
            Self::NoProducer => f.write_str(TxnEvent::NO_PRODUCER),
            Self::VerdictReceived(verdict) => write!(f, "{}{verdict}", TxnEvent::VERDICT),
            Self::VerdictRepeated(verdict) => write!(f, "{}{verdict} again", TxnEvent::VERDICT),
            Self::VerdictRejected(verdict, why) => {
                write!(f, "{}{verdict}{}{why}", TxnEvent::VERDICT, TxnEvent::REJECTED)
            }
            Self::Parked(reason) => write!(f, "{}{reason}", TxnEvent::PARKED),
            Self::PublishedBySuccessor(successor) => write!(f, "{}{successor}", TxnEvent::BY_SUCCESSOR),
            Self::Resumed => f.write_str("resumed"),
            Self::CheckRequested => f.write_str("requested a check"),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct TransactionHistory {
    /// The events, oldest first. Their numbers begin at `first`.
    events: VecDeque<HistoryEvent>,
    first: u64,
    /// The number of each half message's last event.
    last: HashMap<HalfOffset, u64>,
}

impl TransactionHistory {
    pub(crate) fn record(&mut self, at: UnixMillis, half: HalfOffset, what: HistoryEventKind, by: HistoryEventActor) {
        if self.events.len() == MAX_EVENTS
            && let Some(oldest) = self.events.pop_front()
        {
            if self.last.get(&oldest.half) == Some(&self.first) {
                self.last.remove(&oldest.half);
            }
            self.first += 1;
        }
        let before = self.last.insert(half, self.first + self.events.len() as u64);
        self.events.push_back(HistoryEvent { at, half, what, by, before });
    }

    pub(crate) fn is_published_by_successor(&self, half: HalfOffset) -> bool {
        self.events_of(half).any(|(_, event)| matches!(event.what, HistoryEventKind::PublishedBySuccessor(_)))
    }

    /// Returns the events of these half messages, oldest first.
    pub(crate) fn entries_for(&self, half_messages: &[HalfOffset]) -> Vec<HistoryEntry> {
        let mut found = BTreeMap::new();
        for half in half_messages {
            for (number, HistoryEvent { at, half, what, by, .. }) in self.events_of(*half) {
                found.insert(number, HistoryEntry { at: *at, half: *half, by: by.to_string(), what: what.to_string() });
            }
        }
        found.into_values().collect()
    }

    /// Returns how often the broker checked these half messages. `None`: that is not remembered.
    pub(crate) fn checks(&self, half_messages: &[HalfOffset]) -> Option<u32> {
        let attempt = |event: &HistoryEvent| match event.what {
            HistoryEventKind::CheckSent { attempt } => Some(attempt),
            _ => None,
        };
        half_messages.iter().flat_map(|half| self.events_of(*half)).filter_map(|(_, event)| attempt(event)).max()
    }

    /// Returns the events of a half message with their numbers, newest first.
    fn events_of(&self, half: HalfOffset) -> impl Iterator<Item = (u64, &HistoryEvent)> {
        let event = |number: Option<u64>| {
            let number = number.filter(|number| *number >= self.first)?;
            Some((number, &self.events[(number - self.first) as usize]))
        };
        iter::successors(event(self.last.get(&half).copied()), move |(_, newer)| event(newer.before))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_events_are_kept_and_no_more() {
        let mut history = TransactionHistory::default();
        for half in 0..MAX_EVENTS as u64 + 5 {
            history.record(UnixMillis(0), HalfOffset(half), HistoryEventKind::NoProducer, HistoryEventActor::Broker);
        }
        assert_eq!((history.events.len(), history.last.len()), (MAX_EVENTS, MAX_EVENTS));
        assert_eq!((history.entries_for(&[HalfOffset(4)]).len(), history.entries_for(&[HalfOffset(5)]).len()), (0, 1));
    }
}
