//! The history of transactions that did not end at once: checks and responses, with their time and client. Memory has
//! the last events of the whole broker. A transaction that ends without a check has no history. When a half message is
//! parked, its history is written to the copy.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::iter;
use std::net::SocketAddr;

use mq_protocol::ids::UnixMillis;
use mq_protocol::transaction::{TxnActor, TxnEvent, TxnEventKind};

use crate::types::{ClientId, HalfOffset};

/// Number of events that are kept. They take some 6 MiB and have the whole history of 3,000 transactions with 15 checks
/// each.
const MAX_EVENTS: usize = 100_000;

#[derive(Debug)]
struct HistoryEvent {
    at: UnixMillis,
    half: HalfOffset,
    kind: TxnEventKind,
    by: HistoryEventActor,
    /// The number of the previous event of the same half message.
    before: Option<u64>,
}

/// A [`TxnActor`] that is recorded without an allocation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum HistoryEventActor {
    #[default]
    Broker,
    Client(ClientId),
    Peer(SocketAddr),
    Operator(ClientId),
}

impl From<&HistoryEventActor> for TxnActor {
    fn from(actor: &HistoryEventActor) -> Self {
        match actor {
            HistoryEventActor::Broker => Self::Broker,
            HistoryEventActor::Client(id) => Self::Client(id.to_string()),
            HistoryEventActor::Peer(address) => Self::Client(address.to_string()),
            HistoryEventActor::Operator(name) => Self::Operator(name.to_string()),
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
    /// The half messages in `last` for which a rollback has counted as unknown.
    foreign_rollbacks: HashSet<HalfOffset>,
}

impl TransactionHistory {
    pub(crate) fn record(&mut self, at: UnixMillis, half: HalfOffset, kind: TxnEventKind, by: HistoryEventActor) {
        if self.events.len() == MAX_EVENTS
            && let Some(oldest) = self.events.pop_front()
        {
            if self.last.get(&oldest.half) == Some(&self.first) {
                self.last.remove(&oldest.half);
                self.foreign_rollbacks.remove(&oldest.half);
            }
            self.first += 1;
        }
        let before = self.last.insert(half, self.first + self.events.len() as u64);
        self.events.push_back(HistoryEvent { at, half, kind, by, before });
    }

    /// Notes that the event just recorded was a rollback from a client other than the sender.
    pub(crate) fn note_foreign_rollback(&mut self, half: HalfOffset) {
        self.foreign_rollbacks.insert(half);
    }

    pub(crate) fn has_foreign_rollback(&self, half_messages: &[HalfOffset]) -> bool {
        half_messages.iter().any(|half| self.foreign_rollbacks.contains(half))
    }

    pub(crate) fn is_published_by_successor(&self, half: HalfOffset) -> bool {
        self.events_of(half).any(|(_, event)| matches!(event.kind, TxnEventKind::PublishedBySuccessor { .. }))
    }

    /// Returns the events of these half messages, oldest first.
    pub(crate) fn entries_for(&self, half_messages: &[HalfOffset]) -> Vec<TxnEvent> {
        let mut found = BTreeMap::new();
        for half in half_messages {
            for (number, HistoryEvent { at, half, kind, by, .. }) in self.events_of(*half) {
                found.insert(number, TxnEvent { at: *at, half: *half, kind: *kind, by: by.into() });
            }
        }
        found.into_values().collect()
    }

    /// Returns how often the broker checked these half messages. `None`: that is not remembered.
    pub(crate) fn checks(&self, half_messages: &[HalfOffset]) -> Option<u32> {
        let attempt = |event: &HistoryEvent| match event.kind {
            TxnEventKind::CheckSent { attempt } => Some(attempt),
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
            history.record(UnixMillis(0), HalfOffset(half), TxnEventKind::NoProducer, HistoryEventActor::Broker);
        }
        assert_eq!((history.events.len(), history.last.len()), (MAX_EVENTS, MAX_EVENTS));
        assert_eq!((history.entries_for(&[HalfOffset(4)]).len(), history.entries_for(&[HalfOffset(5)]).len()), (0, 1));
    }
}
