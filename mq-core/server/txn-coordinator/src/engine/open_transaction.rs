//! A transaction without an outcome in the log. It takes 64 bytes, because a broker may have a million of them.

use mq_protocol::ids::UnixMillis;

use super::interface::{CheckCount, HalfMetadata};
use super::names::NameId;
use crate::types::{HalfOffset, HalfOffsets, KeyDigest, MessagePartNumber, Outcome};

/// A set of part numbers, as bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct MessagePartBitSet(u32);

impl MessagePartBitSet {
    pub(super) fn with(self, part: MessagePartNumber) -> Self {
        Self(self.0 | 1 << (part.number - 1))
    }

    pub(super) fn has(self, number: u8) -> bool {
        self.0 & 1 << (number - 1) != 0
    }

    pub(super) fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(super) fn count(self) -> u8 {
        self.0.count_ones() as u8
    }
}

/// Why a check is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CheckKind {
    Regular,
    /// A producer has become reachable. The check is no attempt, and does not move the next regular check. So
    /// reconnections neither hasten nor postpone the parking.
    Extra,
}

#[derive(Clone, Debug)]
pub(super) struct OpenTransaction {
    pub(super) group: NameId,
    pub(super) client: Option<NameId>,
    pub(super) digest: KeyDigest,
    /// The oldest half message, which the broker checks.
    first: HalfOffset,
    pub(super) due: UnixMillis,
    /// Further data, unless one half message is the whole transaction.
    extra: Option<Box<TransactionMembers>>,
    /// Its place in the schedule.
    pub(super) heap_index: u32,
    /// See [`CheckCount::attempts`].
    pub(super) attempts: u32,
    pub(super) checks: u16,
    /// Its own limit of checks. 0: the limit of the rules.
    pub(super) check_max: u16,
    /// The check that is being sent, until its result is known.
    pub(super) check_in_flight: Option<CheckKind>,
    /// The outcome, if it is in the log and some half messages lack their OP record.
    pub(super) decided: Option<Outcome>,
}

#[derive(Clone, Debug)]
struct TransactionMembers {
    /// The half messages in ascending order.
    members: Vec<MemberHalf>,
    /// The number of messages in the transaction.
    parts: u8,
    /// Parts whose real messages or parked copies are in the log.
    done: MessagePartBitSet,
}

#[derive(Clone, Copy, Debug)]
struct MemberHalf {
    half: HalfOffset,
    part: MessagePartNumber,
    /// The half message that the client sent. It differs from `half` if that is a renewal.
    original: HalfOffset,
}

impl MemberHalf {
    fn sent(half: HalfOffset, part: MessagePartNumber) -> Self {
        Self { half, part, original: half }
    }
}

impl TransactionMembers {
    /// Returns the original of the half message that Apache's broker renews next. It renews half messages in the order
    /// of their queue.
    fn next_renewed(&self) -> Option<HalfOffset> {
        let is_renewed =
            |old: &MemberHalf| self.members.iter().any(|new| new.original == old.original && new.half > old.half);
        self.members.iter().find(|member| !is_renewed(member)).map(|member| member.original)
    }
}

/// The broker does not have all messages of the transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MissingPartsError {
    pub(super) present: u8,
    pub(super) total: u8,
}

impl OpenTransaction {
    pub(super) fn new(
        group: NameId,
        digest: KeyDigest,
        half: HalfOffset,
        part: MessagePartNumber,
        due: UnixMillis,
    ) -> Self {
        let extra = (part.total > 1).then(|| {
            Box::new(TransactionMembers {
                members: vec![MemberHalf::sent(half, part)],
                parts: part.total,
                done: MessagePartBitSet::default(),
            })
        });
        Self {
            group,
            client: None,
            digest,
            first: half,
            due,
            extra,
            heap_index: 0,
            attempts: 0,
            checks: 0,
            check_max: 0,
            check_in_flight: None,
            decided: None,
        }
    }

    pub(super) fn count_of_checks(&self) -> CheckCount {
        CheckCount { checks: self.checks, attempts: self.attempts }
    }

    pub(super) fn first(&self) -> HalfOffset {
        self.first
    }

    pub(super) fn half_messages(&self) -> HalfOffsets {
        match &self.extra {
            None => HalfOffsets::from_slice(&[self.first]),
            Some(extra) => extra.members.iter().map(|member| member.half).collect(),
        }
    }

    pub(super) fn count(&self) -> usize {
        self.extra.as_ref().map_or(1, |extra| extra.members.len())
    }

    pub(super) fn parts(&self) -> u8 {
        self.extra.as_ref().map_or(1, |extra| extra.parts)
    }

    fn members(&self) -> &[MemberHalf] {
        self.extra.as_ref().map_or(&[], |extra| extra.members.as_slice())
    }

    pub(super) fn part_of(&self, half: HalfOffset) -> MessagePartNumber {
        self.members().iter().find(|member| member.half == half).map_or(MessagePartNumber::WHOLE, |member| member.part)
    }

    /// Returns true if the messages of all its half messages are among these parts.
    pub(super) fn is_within(&self, parts: MessagePartBitSet) -> bool {
        self.members().iter().all(|member| parts.has(member.part.number))
    }

    pub(super) fn done(&self) -> MessagePartBitSet {
        match &self.extra {
            None => self.decided.map_or_else(MessagePartBitSet::default, |_| {
                MessagePartBitSet::default().with(MessagePartNumber::WHOLE)
            }),
            Some(extra) => extra.done,
        }
    }

    /// Notes that the messages of these parts are in the log.
    pub(super) fn add_done(&mut self, done: MessagePartBitSet) {
        if let Some(extra) = &mut self.extra {
            extra.done = extra.done.and(done);
        }
    }

    pub(super) fn join(&mut self, half: &HalfMetadata) {
        let (first, done) = (self.first, self.done());
        let extra = self.extra.get_or_insert_with(|| {
            Box::new(TransactionMembers {
                members: vec![MemberHalf::sent(first, MessagePartNumber::WHOLE)],
                parts: 1,
                done,
            })
        });
        let original = half.is_renewal().then(|| extra.next_renewed()).flatten().unwrap_or(half.offset);
        let at = extra.members.partition_point(|member| member.half < half.offset);
        extra.members.insert(at, MemberHalf { half: half.offset, part: half.part, original });
        extra.parts = extra.parts.max(half.part.total);
        self.first = extra.members[0].half;
    }

    /// Removes a half message. False: it was the last one.
    pub(super) fn leave(&mut self, half: HalfOffset) -> bool {
        let Some(extra) = &mut self.extra else { return false };
        extra.members.retain(|member| member.half != half);
        if let Some(first) = extra.members.first() {
            self.first = first.half;
        }
        !extra.members.is_empty()
    }

    /// Starts the count of checks again, because it was about another half message.
    pub(super) fn reset_checks(&mut self) {
        self.checks = 0;
        self.attempts = 0;
        self.check_in_flight = None;
    }

    /// Returns the half messages that a rollback of `named` ends: the whole set, or else that half message with its
    /// renewals.
    pub(super) fn to_roll_back(&self, named: HalfOffset) -> HalfOffsets {
        let member = self.members().iter().find(|member| member.half == named);
        let Some(named) = member.filter(|_| self.parts() == 1) else { return self.half_messages() };
        self.members().iter().filter(|member| member.original == named.original).map(|member| member.half).collect()
    }

    /// Returns the half messages that a commit of `named` publishes: that half message, or one for each part of a set.
    pub(super) fn to_publish(&self, named: HalfOffset) -> Result<HalfOffsets, MissingPartsError> {
        let Some(extra) = self.extra.as_ref().filter(|extra| extra.parts > 1) else {
            return Ok(HalfOffsets::from_slice(&[named]));
        };
        let present = extra.members.iter().fold(extra.done, |present, member| present.with(member.part));
        if present.count() < extra.parts {
            return Err(MissingPartsError { present: present.count(), total: extra.parts });
        }
        Ok(self.copies())
    }

    /// Returns the newest half message of each part whose message is not in the log.
    pub(super) fn copies(&self) -> HalfOffsets {
        let Some(extra) = &self.extra else { return HalfOffsets::from_slice(&[self.first]) };
        let newest = |number| extra.members.iter().rfind(|member| member.part.number == number);
        let missing = (1..=extra.parts).filter(|number| !extra.done.has(*number));
        missing.filter_map(newest).map(|member| member.half).collect()
    }

    /// Returns the half messages whose records are missing, although the outcome is decided.
    pub(super) fn unfinished(&self) -> HalfOffsets {
        match (&self.extra, self.decided) {
            (Some(_), Some(Outcome::Committed | Outcome::Parked)) => self.copies(),
            _ => HalfOffsets::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pending_transaction_takes_64_bytes() {
        assert!(size_of::<Option<OpenTransaction>>() <= 64, "{}", size_of::<Option<OpenTransaction>>());
    }
}
