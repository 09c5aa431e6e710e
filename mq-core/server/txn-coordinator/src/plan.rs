//! Turns the engine's decisions into records of the log. Several decisions share one append and one OP record. Pure.
//!
//! A group in the log is `real message or parked copy …, OP record`. If a crash tears a group, only some messages are
//! left. Each of them is the verdict of its half message, and recovery appends the missing OP record.

use std::net::SocketAddr;

use mq_protocol::ByteString;
use mq_protocol::ids::UnixMillis;
use mq_protocol::record::Message;
use smallvec::SmallVec;

use crate::op::{op_record, set_outcome};
use crate::types::{HalfOffset, HalfOffsets, Outcome};

/// Limit of half messages that one OP record ends, so that its body stays below Apache's 4 KiB. The half messages of
/// one transaction may exceed it.
const MAX_ENDS: usize = 256;
/// Limit of the bytes of a group, because a group has to fit into one segment.
const MAX_GROUP_BYTES: usize = 1 << 20;
/// Limit of the bytes of one append. The messages of one transaction may exceed it.
const MAX_APPEND_BYTES: usize = 4 << 20;

/// One decision to append: the messages before the OP record, if any, and the half messages that the OP record ends.
#[derive(Clone, Debug)]
pub(crate) struct AppendPlan {
    pub(crate) messages: TransactionMessages,
    pub(crate) ends: HalfOffsets,
    pub(crate) outcome: Outcome,
    /// The topics of the messages, if a verdict led to this plan.
    pub(crate) topics: TransactionTopics,
}

/// The messages of a transaction. Most have one.
pub(crate) type TransactionMessages = SmallVec<[Message; 1]>;
pub(crate) type TransactionTopics = SmallVec<[ByteString; 1]>;

/// The messages of one group, and the half messages that its OP record ends.
pub(crate) struct AtomicAppendGroup {
    pub(crate) messages: Vec<Message>,
    pub(crate) ends: Vec<HalfOffset>,
    /// The outcome that the OP record names.
    named_outcome: Option<Outcome>,
}

impl AsRef<[Message]> for AtomicAppendGroup {
    fn as_ref(&self) -> &[Message] {
        &self.messages
    }
}

impl AppendPlan {
    /// Returns the outcome if an OP record without a message would be mistaken for a rollback.
    fn named_outcome(&self) -> Option<Outcome> {
        Some(self.outcome).filter(|outcome| *outcome != Outcome::RolledBack && self.messages.is_empty())
    }

    fn message_bytes(&self) -> usize {
        self.messages.iter().map(Message::record_bytes).sum()
    }
}

/// Splits the plans into runs that are small enough for one append, because the messages of a thousand verdicts can take
/// gigabytes.
pub(crate) fn split_for_append(plans: &[AppendPlan]) -> impl Iterator<Item = &[AppendPlan]> {
    let mut rest = plans;
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let too_much = |plan: &AppendPlan| {
            bytes += plan.message_bytes();
            bytes > MAX_APPEND_BYTES
        };
        let end = rest.iter().position(too_much).map_or(rest.len(), |at| at.max(1));
        let (chunk, behind) = rest.split_at(end);
        rest = behind;
        (!chunk.is_empty()).then_some(chunk)
    })
}

/// Returns the groups for these plans, in their order.
pub(crate) fn groups(plans: &[AppendPlan], now: UnixMillis, host: SocketAddr) -> Vec<AtomicAppendGroup> {
    let mut groups: Vec<AtomicAppendGroup> = Vec::with_capacity(1);
    let mut bytes = 0;
    for plan in plans {
        let more = plan.message_bytes();
        let fits = |group: &AtomicAppendGroup| {
            group.ends.len() + plan.ends.len() <= MAX_ENDS && bytes + more <= MAX_GROUP_BYTES
        };
        let named_outcome = plan.named_outcome();
        if !groups.last().is_some_and(|group| fits(group) && group.named_outcome == named_outcome) {
            bytes = 0;
            groups.push(AtomicAppendGroup {
                messages: Vec::with_capacity(plans.len() + 1),
                ends: Vec::with_capacity(plans.len()),
                named_outcome,
            });
        }
        bytes += more;
        let group = groups.last_mut().expect("pushed above if there was none");
        group.messages.extend_from_slice(&plan.messages);
        group.ends.extend_from_slice(&plan.ends);
    }
    for group in &mut groups {
        group.messages.push(op_record(&group.ends, now, host));
        if let (Some(outcome), Some(op)) = (group.named_outcome, group.messages.last_mut()) {
            set_outcome(op, outcome);
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::op::ended_by;

    fn plan(ends: std::ops::Range<u64>, body_bytes: usize) -> AppendPlan {
        let host = SocketAddr::from(([127, 0, 0, 1], 1));
        let copy = Message { body: vec![0; body_bytes].into(), ..op_record(&[HalfOffset(0)], UnixMillis(0), host) };
        let messages = (body_bytes > 0).then_some(copy).into_iter().collect();
        let outcome = if body_bytes > 0 { Outcome::Committed } else { Outcome::RolledBack };
        AppendPlan { messages, ends: ends.map(HalfOffset).collect(), outcome, topics: TransactionTopics::new() }
    }

    #[test]
    fn plans_share_an_op_record_until_it_ends_enough_or_the_group_is_large() {
        const MIB: usize = 1 << 20;
        for (plans, expected) in [
            (vec![plan(0..1, 0)], vec![(0, 1)]),
            (vec![plan(0..1, 9), plan(1..2, 0), plan(2..5, 9)], vec![(2, 5)]),
            (vec![plan(0..256, 9), plan(256..257, 9)], vec![(1, 256), (1, 1)]),
            (vec![plan(0..300, 9), plan(300..301, 9)], vec![(1, 300), (1, 1)]),
            (vec![plan(0..1, MIB / 2), plan(1..2, MIB / 3), plan(2..3, MIB / 2)], vec![(2, 2), (1, 1)]),
            (vec![plan(0..1, 3 * MIB), plan(1..2, 0)], vec![(1, 1), (0, 1)]),
        ] {
            let groups = groups(&plans, UnixMillis(1), SocketAddr::from(([127, 0, 0, 1], 1)));
            let shape: Vec<_> = groups.iter().map(|group| (group.messages.len() - 1, group.ends.len())).collect();
            assert_eq!(shape, expected);
            for group in &groups {
                assert_eq!(ended_by(group.messages.last().expect("an OP record")), group.ends);
            }
        }
    }

    #[test]
    fn one_append_copies_four_mib_or_the_messages_of_one_transaction() {
        const MIB: usize = 1 << 20;
        for (bodies, expected) in [
            (vec![], vec![]),
            (vec![0; 1000], vec![1000]),
            (vec![MIB; 7], vec![3, 3, 1]),
            (vec![5 * MIB, 1, 5 * MIB, 5 * MIB], vec![1, 1, 1, 1]),
            (vec![1, 2 * MIB, 3 * MIB], vec![2, 1]),
        ] {
            let plans: Vec<_> = bodies.iter().map(|body| plan(0..1, *body)).collect();
            assert_eq!(split_for_append(&plans).map(<[AppendPlan]>::len).collect::<Vec<_>>(), expected);
        }
    }
}
