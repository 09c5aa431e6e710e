//! The invariants of a crash test. Compares what the broker acknowledged with what a reader sees and what the log
//! contains.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{ClientHistory, QueuePosition};
use super::log_scan::LogTransactionSummary;
use super::plan::{MessageId, MessageKind, SeededMessageGenerator};

/// A message as a reader gets it from the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObservedMessage {
    pub id: Option<MessageId>,
    /// The body is the one that was sent with this id.
    pub intact: bool,
}

/// The whole topic, read from its start.
#[derive(Clone, Debug, Default)]
pub struct ObservedTopicContents {
    pub messages: BTreeMap<QueuePosition, ObservedMessage>,
    /// The end offset of each queue.
    pub ends: BTreeMap<u32, u64>,
}

/// All data for the verdict, collected after the last restart, once every transaction had time to end.
#[derive(Clone, Debug)]
pub struct CrashRunObservations {
    pub plan: SeededMessageGenerator,
    pub history: ClientHistory,
    pub view: ObservedTopicContents,
    pub log: LogTransactionSummary,
}

impl CrashRunObservations {
    /// Describes every violated invariant. Empty if all hold.
    #[must_use]
    pub fn violations(&self) -> Vec<String> {
        let mut found = self.history.unexpected.clone();
        found.extend(self.offsets_are_dense());
        found.extend(self.acknowledged_messages_keep_their_offsets());
        found.extend(self.what_was_read_stays());
        found.extend(self.only_visible_kinds_appear_once());
        found.extend(self.each_producers_order_holds());
        found.extend(self.every_transaction_ends_as_decided());
        found
    }

    fn offsets_are_dense(&self) -> Vec<String> {
        let missing = |(queue, end): (&u32, &u64)| {
            let queue = *queue;
            let end = *end;
            (0..end).filter(move |offset| !self.view.messages.contains_key(&(queue, *offset))).map(move |o| (queue, o))
        };
        let holes: Vec<QueuePosition> = self.view.ends.iter().flat_map(missing).collect();
        if holes.is_empty() { vec![] } else { vec![format!("{} offsets are empty: {:?}", holes.len(), first(&holes))] }
    }

    fn acknowledged_messages_keep_their_offsets(&self) -> Vec<String> {
        let lost = self.history.stored.iter().filter(|(id, position)| {
            self.view.messages.get(position).is_none_or(|seen| seen.id != Some(**id) || !seen.intact)
        });
        lost.map(|(id, position)| {
            format!("{id} was acknowledged at {position:?}; there is {:?}", self.view.messages.get(position))
        })
        .collect()
    }

    fn what_was_read_stays(&self) -> Vec<String> {
        let changed = self
            .history
            .read
            .iter()
            .filter(|(position, id)| self.view.messages.get(position).is_none_or(|seen| seen.id != Some(**id)));
        changed
            .map(|(position, id)| {
                format!("{position:?} was read as {id} before a crash; there is {:?}", self.view.messages.get(position))
            })
            .collect()
    }

    fn only_visible_kinds_appear_once(&self) -> Vec<String> {
        let mut found = Vec::new();
        let mut times: BTreeMap<MessageId, u32> = BTreeMap::new();
        for (position, seen) in &self.view.messages {
            let Some(id) = seen.id.filter(|id| self.history.attempted.contains(id)) else {
                found.push(format!("{position:?} holds what nobody sent"));
                continue;
            };
            if !seen.intact {
                found.push(format!("{id} at {position:?} has other bytes than were sent"));
            }
            let kind = self.plan.kind(id);
            if !kind.is_visible() {
                found.push(format!("{id} at {position:?} is seen, but its fate is {kind:?}"));
            }
            *times.entry(id).or_default() += 1;
        }
        found.extend(
            times
                .iter()
                .filter(|(_, count)| **count > 1)
                .map(|(id, count)| format!("{id} ({:?}) is there {count} times", self.plan.kind(*id))),
        );
        found
    }

    /// The plain messages of one producer in one queue were sent in order on one connection.
    fn each_producers_order_holds(&self) -> Vec<String> {
        let mut last: BTreeMap<(u32, u16), u32> = BTreeMap::new();
        let mut found = Vec::new();
        for ((queue, offset), seen) in &self.view.messages {
            let Some(id) = seen.id.filter(|id| self.plan.kind(*id) == MessageKind::Plain) else { continue };
            let before = last.insert((*queue, id.producer), id.sequence);
            if before.is_some_and(|before| before > id.sequence) {
                found.push(format!("{id} at {:?} stands behind {}/{before:?}", (queue, offset), id.producer));
            }
        }
        found
    }

    fn every_transaction_ends_as_decided(&self) -> Vec<String> {
        let mut found: Vec<String> = self
            .log
            .open_half_messages()
            .iter()
            .map(|id| format!("{id} ({:?}) never ended", self.plan.kind(*id)))
            .collect();
        let half_messages: BTreeMap<MessageId, usize> =
            self.log.half_messages.values().fold(BTreeMap::new(), |mut count, id| {
                *count.entry(*id).or_default() += 1;
                count
            });
        for (id, copies) in &half_messages {
            let kind = self.plan.kind(*id);
            let expected = match kind {
                MessageKind::Commit | MessageKind::CommitOnCheck => (1, 0),
                MessageKind::NeverDecided => (0, 1),
                MessageKind::Plain | MessageKind::Rollback | MessageKind::RollbackOnCheck => (0, 0),
            };
            let count = |table: &BTreeMap<MessageId, u32>| table.get(id).copied().unwrap_or(0);
            let outcome = (count(&self.log.committed), count(&self.log.parked));
            if *copies != 1 || outcome != expected {
                found.push(format!("{id} ({kind:?}): {copies} half messages, (committed, parked) {outcome:?}"));
            }
        }
        let lost = self.history.half_messages.keys().filter(|id| !half_messages.contains_key(id));
        found.extend(lost.map(|id| format!("the acknowledged half message {id} is not in the log")));
        let seen: BTreeSet<MessageId> = self.view.messages.values().filter_map(|seen| seen.id).collect();
        let commits = self.history.ended.iter().filter(|(_, commit)| **commit).map(|(id, _)| id);
        let invisible = commits.chain(self.log.committed.keys()).filter(|id| !seen.contains(id));
        found.extend(invisible.map(|id| format!("{id} is committed and not to be seen")));
        found
    }
}

/// The first few items, for an error message.
fn first<T>(items: &[T]) -> &[T] {
    &items[..items.len().min(5)]
}

#[cfg(test)]
#[path = "evidence_tests.rs"]
mod tests;
