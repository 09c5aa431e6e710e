//! Reads the engine's state, for the driver, for metrics and for operators.

use mq_protocol::ids::{QueueOffset, UnixMillis};

use super::names::NameId;
use super::{
    CheckCount, CheckSettingsAndLimits, EndInput, OrderIndex, ParkedCopyState, PendingTransaction, StateMachineAction,
    TransactionCounters, TransactionStateMachine,
};
use crate::types::{
    HalfOffset, HalfOffsets, KeyDigest, MessagePartNumber, Outcome, ParkedCopyOutcome, RecordPosition, TransactionKey,
    Verdict, VerdictRejection,
};
use crate::verdicts::{OutcomeTable, ParkedCopyOutcomeTable};

impl TransactionStateMachine {
    /// Returns when the next [`StateMachineInput::Due`] has something to do.
    #[must_use]
    pub fn next_due(&self) -> Option<UnixMillis> {
        self.table.next().map(|(_, due)| due)
    }

    /// Counts the half messages without an outcome.
    #[must_use]
    pub fn pending(&self) -> usize {
        self.table.half_messages()
    }

    /// Counts the half messages without an outcome below `end`.
    #[must_use]
    pub fn pending_below(&self, end: HalfOffset) -> usize {
        self.table.half_messages_from(HalfOffset(0)).take_while(|half| *half < end).count()
    }

    #[must_use]
    pub fn counters(&self) -> TransactionCounters {
        self.counters
    }

    /// Sets the counters to zero after recovery.
    pub fn reset_counters(&mut self) {
        self.counters = TransactionCounters::default();
    }

    /// Sets how many ended transactions are remembered.
    pub fn remember(&mut self, max_ended_keys: usize) {
        self.ended_cache.set_max(max_ended_keys, &mut self.names);
    }

    #[must_use]
    pub fn rules(&self) -> &CheckSettingsAndLimits {
        &self.rules
    }

    #[must_use]
    pub fn outcome(&self, half: HalfOffset) -> Option<Outcome> {
        self.verdicts.get(half)
    }

    #[must_use]
    pub fn is_open(&self, half: HalfOffset) -> bool {
        self.table.slot_of(half).is_some()
    }

    /// Returns the undecided half messages with this key, oldest first.
    #[must_use]
    pub fn half_messages_of(&self, transaction: &TransactionKey) -> HalfOffsets {
        self.slot_by_key(transaction, None).map_or_else(HalfOffsets::new, |slot| self.table.get(slot).half_messages())
    }

    /// Returns all half messages of the transaction of an open half message, oldest first.
    #[must_use]
    pub fn half_messages_with(&self, half: HalfOffset) -> HalfOffsets {
        self.table.slot_of(half).map_or_else(HalfOffsets::new, |slot| self.table.get(slot).half_messages())
    }

    /// Returns the undecided half messages of a group with this message id or shared id, oldest first. It visits all
    /// transactions.
    #[must_use]
    pub fn half_messages_by_id(&self, group: &str, id: &str) -> HalfOffsets {
        let group = self.names.lookup(group);
        let has_id = KeyDigest::has_id(id);
        let undecided = self.table.all().filter(|open| Some(open.group) == group && open.decided.is_none());
        let mut half_messages: HalfOffsets =
            undecided.filter(|open| has_id(open.digest)).flat_map(|open| open.half_messages()).collect();
        half_messages.sort_unstable();
        half_messages
    }

    /// Says whether any message of an open half message's transaction has an order key.
    pub(crate) fn is_ordered(&self, half: HalfOffset) -> bool {
        !self.order_index.is_empty()
            && self.half_messages_with(half).iter().any(|half| self.order_index.contains(RecordPosition::Half(*half)))
    }

    pub(crate) fn order_index(&self) -> &OrderIndex {
        &self.order_index
    }

    /// Returns what a commit of this half message would do, without counting a verdict.
    pub(crate) fn commit_action(&self, half: HalfOffset) -> Result<Option<StateMachineAction>, VerdictRejection> {
        self.decide_verdict(EndInput { half, verdict: Verdict::Commit, on_disk: Ok(()) })
    }

    /// Counts the open half messages of a transaction.
    #[must_use]
    pub fn count_of(&self, transaction: &TransactionKey) -> usize {
        self.slot_by_key(transaction, None).map_or(0, |slot| self.table.get(slot).count())
    }

    /// Returns the state of the copy at this place of the topic of parked half messages. `key` is its transaction. Only
    /// a copy that waits may be resumed or resolved. Otherwise its message could be published twice.
    #[must_use]
    pub fn parked_state(&self, copy: QueueOffset, key: &TransactionKey) -> ParkedCopyState {
        let ended = self.last_ended(key).map(|ended| ended.outcome).filter(|outcome| *outcome != Outcome::Parked);
        match self.copies.get(copy) {
            None => ParkedCopyState::Parked,
            Some(ParkedCopyOutcome::Committed) => ParkedCopyState::Ended(Outcome::Committed),
            Some(ParkedCopyOutcome::RolledBack) => ParkedCopyState::Ended(Outcome::RolledBack),
            Some(ParkedCopyOutcome::Resumed) => match (self.half_messages_of(key).first(), ended) {
                (Some(half), _) => ParkedCopyState::Reopened(*half),
                (None, Some(outcome)) => ParkedCopyState::Ended(outcome),
                (None, None) => ParkedCopyState::Resumed,
            },
        }
    }

    /// Says whether the broker has checked, or tried to check, an open half message. Then its history is kept.
    #[must_use]
    pub fn was_checked(&self, half: HalfOffset) -> bool {
        let open = self.table.slot_of(half).map(|slot| self.table.get(slot));
        open.is_some_and(|open| open.checks > 0 || open.attempts > 0)
    }

    /// Returns how often the broker checked the transaction of an open half message.
    #[must_use]
    pub fn count(&self, half: HalfOffset) -> Option<CheckCount> {
        self.table.slot_of(half).map(|slot| self.table.get(slot).count_of_checks())
    }

    /// Returns the counts of all transactions that have one, each under its oldest half message.
    #[must_use]
    pub fn counts(&self) -> Vec<(HalfOffset, CheckCount)> {
        let counts = self.table.all().map(|open| (open.first(), open.count_of_checks()));
        counts.filter(|(_, count)| *count != CheckCount::default()).collect()
    }

    /// Returns which part of its transaction an open half message is.
    #[must_use]
    pub fn part_of(&self, half: HalfOffset) -> MessagePartNumber {
        self.table.slot_of(half).map_or(MessagePartNumber::WHOLE, |slot| self.table.get(slot).part_of(half))
    }

    /// Returns the transaction of an open half message.
    #[must_use]
    pub fn pending_of(&self, half: HalfOffset) -> Option<PendingTransaction> {
        let slot = self.table.slot_of(half)?;
        let open = self.table.get(slot);
        Some(PendingTransaction {
            client: open.client.map(|client| self.names.text(client).clone()),
            checks: u32::from(open.checks),
            check_max: self.check_max(slot),
            attempts: open.attempts,
            due: open.due,
            half_messages: open.half_messages(),
            decided: open.decided,
        })
    }

    /// Lists open half messages from `from` on, only those of `group` if it is given. It searches the next `scan_limit`
    /// half messages for up to `limit` matches, and also returns where to continue.
    #[must_use]
    pub fn pending_from(
        &self,
        from: HalfOffset,
        group: Option<&str>,
        limit: usize,
        scan_limit: usize,
    ) -> (Vec<HalfOffset>, Option<HalfOffset>) {
        let name = group.map(|group| self.names.lookup(group));
        let wanted = |half: HalfOffset| {
            let slot = self.table.slot_of(half).expect("an open half has its transaction");
            name.is_none_or(|name: Option<NameId>| name == Some(self.table.get(slot).group))
        };
        let mut found = Vec::new();
        for (scanned, half) in self.table.half_messages_from(from).enumerate() {
            if scanned >= scan_limit || found.len() >= limit {
                return (found, Some(half));
            }
            if wanted(half) {
                found.push(half);
            }
        }
        (found, None)
    }

    /// Returns the oldest half message without an outcome. Everything below it has ended.
    #[must_use]
    pub fn first_open(&self) -> Option<HalfOffset> {
        self.table.first_half()
    }

    pub fn verdicts_mut(&mut self) -> &mut OutcomeTable {
        &mut self.verdicts
    }

    pub(crate) fn copies_mut(&mut self) -> &mut ParkedCopyOutcomeTable {
        &mut self.copies
    }

    pub(crate) fn copies(&self) -> &ParkedCopyOutcomeTable {
        &self.copies
    }

    #[must_use]
    pub fn verdicts(&self) -> &OutcomeTable {
        &self.verdicts
    }
}
