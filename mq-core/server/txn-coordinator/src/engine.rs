//! The transaction engine: state + input + `now` -> actions. No IO, no clock, no randomness.
//!
//! The engine gets half messages once they are durable ([`StateMachineInput::Stored`]) and outcomes once they are in the log
//! ([`StateMachineInput::Written`]). In between it only decides. If the driver cannot carry out an action, it does not report it,
//! and the engine decides the same again. Recovery uses the same inputs, in the order of the log.
//!
//! Half messages with one [`TransactionKey`] that are open together share one schedule, and checks are about the oldest
//! of them. They are either copies of one message or the parts of a set. A commit ends all of them, and publishes each
//! message once. A rollback ends the whole set, but only the copy that it names, because another copy may be a new
//! attempt. A half message that follows a verdict in the log begins a new transaction.

mod ended_cache;
mod half_map;
mod interface;
mod names;
mod open_transaction;
mod order_index;
mod rules;
mod table;
mod view;

use mq_protocol::ids::{LogOffset, QueueOffset, UnixMillis};

use crate::types::{
    CheckSendResult, ClientId, HalfOffset, OrderDigest, Outcome, ParkReason, ParkedCopyOutcome, PredecessorCandidate,
    RecordPosition, TransactionKey, Verdict, VerdictRejection,
};
use crate::verdicts::{OutcomeTable, ParkedCopyOutcomeTable};
use ended_cache::{EndedTransaction, EndedTransactionCache};
use names::NameInterner;
use open_transaction::{CheckKind, MessagePartBitSet, MissingPartsError, OpenTransaction};
use order_index::OrderIndex;
use table::{TableSlot, TransactionTable};

pub use interface::{
    CheckCount, EndInput, HalfMetadata, ParkedCopyState, PendingTransaction, StateMachineAction, StateMachineInput,
};
pub use rules::{CheckSettingsAndLimits, CheckTimingSettings, TransactionCounters};

#[derive(Clone, Debug)]
pub struct TransactionStateMachine {
    rules: CheckSettingsAndLimits,
    table: TransactionTable,
    names: NameInterner,
    verdicts: OutcomeTable,
    copies: ParkedCopyOutcomeTable,
    ended_cache: EndedTransactionCache,
    order_index: OrderIndex,
    counters: TransactionCounters,
}

impl TransactionStateMachine {
    #[must_use]
    pub fn new(rules: CheckSettingsAndLimits, verdicts: OutcomeTable) -> Self {
        let ended_cache = EndedTransactionCache::new(rules.max_ended_keys);
        Self {
            rules,
            table: TransactionTable::default(),
            names: NameInterner::default(),
            verdicts,
            copies: ParkedCopyOutcomeTable::default(),
            ended_cache,
            order_index: OrderIndex::default(),
            counters: TransactionCounters::default(),
        }
    }

    pub fn set_schedule(&mut self, schedule: CheckTimingSettings) {
        let CheckTimingSettings { timeout, check_interval, check_max, retention } = schedule;
        self.rules = CheckSettingsAndLimits { timeout, check_interval, check_max, retention, ..self.rules.clone() };
    }

    /// `now` never goes back, and never faster than time does.
    #[must_use]
    pub fn step(&mut self, now: UnixMillis, input: StateMachineInput) -> Vec<StateMachineAction> {
        match input {
            StateMachineInput::Stored(half) => self.stored(half, now),
            StateMachineInput::End(end) => return self.end(end).into_iter().collect(),
            StateMachineInput::Due => return self.due(now),
            StateMachineInput::CheckSent(half, result) => self.check_sent(half, result, now),
            StateMachineInput::CheckNow(half) => self.check_now(half, now),
            StateMachineInput::ProducerReachable(group) => self.producer_reachable(&group, now),
            StateMachineInput::StoreUnavailable { half, age } => self.store_unavailable(half, age),
            StateMachineInput::Counted(half, count) => self.counted(half, count, now),
            StateMachineInput::Decided(half, outcome, at) => self.decided(half, outcome, at, now),
            StateMachineInput::Written(half_messages, outcome, at) => self.written(&half_messages, outcome, at, now),
            StateMachineInput::Closed(half_messages, outcome) => {
                half_messages.iter().for_each(|half| self.end_half(*half, outcome))
            }
            StateMachineInput::Gone(half) => self.gone(half),
            StateMachineInput::CopyEnded(copy, end) => self.copy_ended(copy, end),
        }
        Vec::new()
    }

    /// Notes the predecessor at which the commit of an ordered message failed.
    pub(crate) fn set_blocker(&mut self, position: RecordPosition, blocker: PredecessorCandidate) {
        self.order_index.set_blocker(position, blocker);
    }

    /// Lets successors find an ordered message until it ends. A half message that is stored needs no such call.
    pub(crate) fn index_ordered(&mut self, position: RecordPosition, digest: OrderDigest) {
        let is_undecided = match position {
            RecordPosition::Parked(copy) => self.copies.get(copy).is_none(),
            RecordPosition::Half(half) => self.verdicts.get(half).is_none(),
        };
        if is_undecided {
            self.order_index.insert(position, digest);
        }
    }

    /// Forgets the parked copies that are no longer on disk.
    pub(crate) fn forget_copies_below(&mut self, first: QueueOffset) {
        self.copies.forget_below(first);
        self.order_index.forget_copies_below(first);
    }

    fn stored(&mut self, half: HalfMetadata, now: UnixMillis) {
        if let Some(outcome) = self.verdicts.get(half.offset) {
            return self.ended_before(&half, outcome, now);
        }
        if let Some(slot) = self.table.slot_of(half.offset) {
            // The engine knows this half message already, for example from its record. Now its client is known, too.
            return self.set_client(slot, half.client);
        }
        if let Some(digest) = half.order_digest {
            self.order_index.insert(RecordPosition::Half(half.offset), digest);
        }
        let due = now.plus(self.first_check_delay(&half, now));
        let undecided = self.slot_by_key(&half.transaction, None);
        let renews_ended = half.is_renewal() && undecided.is_none();
        let ended = self.last_ended(&half.transaction).filter(|ended| renews_ended || ended.covers(&half));
        let open = ended.map_or(undecided, |ended| self.slot_by_key(&half.transaction, Some(ended.outcome)));
        let slot = open.unwrap_or_else(|| self.begin(&half, ended, if ended.is_some() { now } else { due }));
        if open.is_some() {
            let check_max = self.check_max(slot).min(self.rules.check_max_of(half.check_max));
            self.table.add_half(slot, half.offset, |open| join(open, &half, due, check_max));
        }
        self.set_client(slot, half.client);
    }

    /// Adds the first half message of a transaction that is not open. The transaction is new, or is the one that has
    /// `ended`.
    fn begin(&mut self, half: &HalfMetadata, ended: Option<EndedTransaction>, due: UnixMillis) -> TableSlot {
        let group = self.names.intern(half.transaction.group());
        let mut open = OpenTransaction::new(group, half.transaction.digest(), half.offset, half.part, due);
        (open.checks, open.check_max) = (count(half.checks), half.check_max.unwrap_or(0));
        if let Some(ended) = ended {
            open.decided = Some(ended.outcome);
            open.add_done(ended.done);
        }
        self.table.insert(open)
    }

    /// Handles a half message that is reported after it has ended. Older half messages with its key were open together
    /// with it.
    fn ended_before(&mut self, half: &HalfMetadata, outcome: Outcome, now: UnixMillis) {
        let done = MessagePartBitSet::default().with(half.part);
        let ends_others = outcome == Outcome::Committed || outcome == Outcome::RolledBack && half.part.total > 1;
        let is_older =
            |slot: &TableSlot| self.table.get(*slot).half_messages().iter().all(|other| *other < half.offset);
        let older = if ends_others { self.slot_by_key(&half.transaction, None).filter(is_older) } else { None };
        if let Some(slot) = older.or_else(|| self.slot_by_key(&half.transaction, Some(outcome))) {
            let open = self.table.get_mut(slot);
            open.add_done(done);
            open.decided = Some(outcome);
            self.table.set_due(slot, now);
        }
        let group = self.names.intern(half.transaction.group());
        let digest = half.transaction.digest();
        let ended =
            EndedTransaction { group, digest, outcome, parts: half.part.total, done, open_until: half.log_offset };
        self.ended_cache.remember(ended, &mut self.names);
    }

    fn set_client(&mut self, slot: TableSlot, client: Option<ClientId>) {
        let Some(client) = client else { return };
        let client = self.names.intern(&client);
        if let Some(old) = self.table.get_mut(slot).client.replace(client) {
            self.names.release(old);
        }
    }

    fn slot_by_key(&self, transaction: &TransactionKey, decided: Option<Outcome>) -> Option<TableSlot> {
        self.table.find(self.names.lookup(transaction.group())?, transaction.digest(), decided)
    }

    /// Returns the last transaction with this key that ended, if it is remembered.
    fn last_ended(&self, transaction: &TransactionKey) -> Option<EndedTransaction> {
        self.ended_cache.get(self.names.lookup(transaction.group())?, transaction.digest()).copied()
    }

    fn check_max(&self, slot: TableSlot) -> u32 {
        self.rules.check_max_of(Some(self.table.get(slot).check_max).filter(|max| *max > 0))
    }

    fn first_check_delay(&self, half: &HalfMetadata, now: UnixMillis) -> std::time::Duration {
        if half.checks >= self.rules.check_max_of(half.check_max) {
            // An Apache broker sent the last check already, and its response may still come.
            return self.rules.check_interval;
        }
        half.immunity.max(self.rules.timeout).saturating_sub(now.since(half.stored_at))
    }

    fn end(&mut self, end: EndInput) -> Option<StateMachineAction> {
        match self.decide_verdict(end) {
            Ok(action) => {
                self.counters.repeated += u64::from(matches!(action, Some(StateMachineAction::Acknowledge(_))));
                action
            }
            Err(rejection) => {
                match rejection {
                    VerdictRejection::Contrary(_) => self.counters.contrary += 1,
                    VerdictRejection::Incomplete { .. } => self.counters.incomplete += 1,
                    _ => self.counters.mismatched += 1,
                }
                Some(StateMachineAction::Reject(rejection))
            }
        }
    }

    fn decide_verdict(&self, end: EndInput) -> Result<Option<StateMachineAction>, VerdictRejection> {
        end.on_disk?;
        let requested = match end.verdict {
            Verdict::Unknown => return Ok(None),
            Verdict::Commit => Outcome::Committed,
            Verdict::Rollback => Outcome::RolledBack,
        };
        let open = self.table.slot_of(end.half).map(|slot| self.table.get(slot));
        let first = self.verdicts.get(end.half).or(open.and_then(|open| open.decided));
        match (first, open) {
            (Some(first), _) if first == requested => Ok(Some(StateMachineAction::Acknowledge(first))),
            (Some(first), _) => Err(VerdictRejection::Contrary(first)),
            (None, None) => Err(VerdictRejection::NotDurable),
            (None, Some(open)) if requested == Outcome::Committed => self.commit(open, end.half).map(Some),
            (None, Some(open)) => Ok(Some(StateMachineAction::Rollback { ends: open.to_roll_back(end.half) })),
        }
    }

    fn commit(&self, open: &OpenTransaction, named: HalfOffset) -> Result<StateMachineAction, VerdictRejection> {
        let is_published = |ended: &EndedTransaction| ended.outcome == Outcome::Committed && open.is_within(ended.done);
        match open.to_publish(named) {
            Ok(copies) => Ok(StateMachineAction::Commit { copies, ends: open.half_messages() }),
            // These parts were sent twice, and arrived after their set was published. The other parts will never come.
            Err(_) if self.ended_cache.get(open.group, open.digest).is_some_and(is_published) => {
                Ok(StateMachineAction::Rollback { ends: open.half_messages() })
            }
            Err(MissingPartsError { present, total }) => Err(VerdictRejection::Incomplete { present, total }),
        }
    }

    fn due(&mut self, now: UnixMillis) -> Vec<StateMachineAction> {
        let mut actions = Vec::new();
        while let Some((slot, _)) = self.table.next().filter(|(_, due)| *due <= now) {
            let kind = self.schedule_next_check(slot, now);
            actions.push(self.decide_due(slot, kind));
            if actions.len() >= self.rules.due_batch {
                break;
            }
        }
        actions
    }

    /// Makes a due transaction due again later, because its action may fail, and a check may get no response. Returns
    /// the kind of the check that is due now.
    fn schedule_next_check(&mut self, slot: TableSlot, now: UnixMillis) -> CheckKind {
        if let Some(regular) = self.table.regular_due(slot).filter(|regular| *regular > now) {
            self.table.set_due(slot, regular);
            return CheckKind::Extra;
        }
        self.table.end_extra_checks(slot);
        self.table.set_due(slot, now.plus(self.rules.check_interval.max(MIN_CHECK_INTERVAL)));
        CheckKind::Regular
    }

    /// Decides about a transaction that is due.
    fn decide_due(&mut self, slot: TableSlot, kind: CheckKind) -> StateMachineAction {
        let check_max = self.check_max(slot);
        let (rules, names, open) = (&self.rules, &self.names, self.table.get_mut(slot));
        if let Some(outcome) = open.decided {
            return StateMachineAction::Close { copies: open.unfinished(), ends: open.half_messages(), outcome };
        }
        let checks = u32::from(open.checks);
        let park =
            |reason| StateMachineAction::Park { copies: open.copies(), ends: open.half_messages(), reason, checks };
        if checks >= check_max {
            return park(ParkReason::NoVerdict);
        }
        let is_expired = open.attempts > 0 && rules.check_interval.saturating_mul(open.attempts) >= rules.retention;
        if is_expired && kind == CheckKind::Regular {
            return park(ParkReason::NoProducer);
        }
        open.check_in_flight = Some(kind);
        StateMachineAction::Check {
            half: open.first(),
            client: open.client.map(|name| names.text(name).clone()),
            attempt: checks + 1,
        }
    }

    fn check_sent(&mut self, half: HalfOffset, result: CheckSendResult, now: UnixMillis) {
        let Some(slot) = self.table.slot_of(half) else { return };
        let open = self.table.get_mut(slot);
        let Some(kind) = open.check_in_flight.take() else { return };
        let lacks_producer = matches!(result, CheckSendResult::NoProducer | CheckSendResult::Unconfirmed);
        if kind == CheckKind::Regular && result == CheckSendResult::Delivered {
            open.checks = open.checks.saturating_add(1);
            open.attempts = 0;
        } else if kind == CheckKind::Regular && lacks_producer {
            open.attempts = open.attempts.saturating_add(1);
        }
        match result {
            CheckSendResult::Delivered => self.counters.checks_sent += 1,
            CheckSendResult::NoProducer | CheckSendResult::Unconfirmed => self.counters.no_producer += 1,
            CheckSendResult::Throttled => {
                self.counters.throttled += 1;
                let due = open.due.min(now.plus(THROTTLE_DELAY));
                self.table.set_due(slot, due);
            }
        }
        self.table.set_lacks_producer(slot, lacks_producer);
    }

    fn check_now(&mut self, half: HalfOffset, now: UnixMillis) {
        if let Some(slot) = self.table.slot_of(half) {
            let due = self.table.get(slot).due.min(now);
            self.table.set_due(slot, due);
        }
    }

    /// Repeats the checks of a group that have found no producer.
    fn producer_reachable(&mut self, group: &str, now: UnixMillis) {
        let Some(group) = self.names.lookup(group) else { return };
        let waiting = self.table.without_producer().filter(|open| open.group == group && open.due > now);
        let slots: Vec<TableSlot> = waiting.filter_map(|open| self.table.slot_of(open.first())).collect();
        for slot in slots {
            self.table.add_extra_check(slot, now);
        }
    }

    /// Restarts the count of checks, so that an outage parks nothing. The age limits how long a half message stays open
    /// that way.
    fn store_unavailable(&mut self, half: HalfOffset, age: std::time::Duration) {
        if age < self.rules.retention
            && let Some(slot) = self.table.slot_of(half)
        {
            self.table.get_mut(slot).checks = 0;
        }
    }

    fn counted(&mut self, half: HalfOffset, CheckCount { checks, attempts }: CheckCount, now: UnixMillis) {
        let Some(slot) = self.table.slot_of(half) else { return };
        let check_max = self.check_max(slot);
        let open = self.table.get_mut(slot);
        let before = open.checks;
        open.checks = before.max(checks);
        open.attempts = open.attempts.max(attempts);
        if u32::from(before) < check_max && u32::from(checks) >= check_max && open.decided.is_none() {
            // The response to the last check may still come.
            let due = open.due.max(now.plus(self.rules.check_interval));
            self.table.set_due(slot, due);
        }
    }

    /// Handles a real message or parked copy. The half messages get their OP record at the next tick, unless it
    /// follows.
    fn decided(&mut self, half: HalfOffset, outcome: Outcome, at: LogOffset, now: UnixMillis) {
        let Some(slot) = self.table.slot_of(half) else { return };
        self.record_outcome(slot, half, outcome, at);
        self.table.set_due(slot, now);
    }

    /// Notes that the log has the outcome of a half message at `at`. The first outcome is that of the whole
    /// transaction.
    fn record_outcome(&mut self, slot: TableSlot, half: HalfOffset, outcome: Outcome, at: LogOffset) {
        let open = self.table.get_mut(slot);
        // A record that only completes an outcome may follow the half messages of the next transaction with this key.
        let open_until = if open.decided.is_none() { at } else { LogOffset::ZERO };
        let outcome = *open.decided.get_or_insert(outcome);
        open.add_done(MessagePartBitSet::default().with(open.part_of(half)));
        let group = self.names.retain(open.group);
        let ended = EndedTransaction {
            group,
            digest: open.digest,
            outcome,
            parts: open.parts(),
            done: open.done(),
            open_until,
        };
        self.ended_cache.remember(ended, &mut self.names);
    }

    fn written(&mut self, half_messages: &[HalfOffset], outcome: Option<Outcome>, at: LogOffset, now: UnixMillis) {
        for half in half_messages {
            let Some(slot) = self.table.slot_of(*half) else { continue };
            let open = self.table.get(slot);
            let outcome = open.decided.or(outcome).unwrap_or(Outcome::RolledBack);
            let rolled_back =
                (open.decided.is_none() && outcome == Outcome::RolledBack).then(|| open.to_roll_back(*half));
            if let Some(ends) = rolled_back.filter(|ends| ends.len() < open.count()) {
                self.roll_back_copy(slot, &ends);
                continue;
            }
            self.record_outcome(slot, *half, outcome, at);
            if self.table.get(slot).count() > 1 {
                // The remaining half messages get their OP record at the next tick.
                self.table.set_due(slot, now);
            }
            self.end_half(*half, outcome);
        }
    }

    /// Removes an open half message. A transaction is counted with its last half message.
    fn end_half(&mut self, half: HalfOffset, outcome: Outcome) {
        let Some(slot) = self.table.slot_of(half) else { return };
        self.verdicts.set(half, outcome);
        self.order_index.remove(RecordPosition::Half(half));
        let Some(ended) = self.table.take_half(slot, half) else { return };
        match outcome {
            Outcome::Committed => self.counters.committed += 1,
            Outcome::RolledBack => self.counters.rolled_back += 1,
            Outcome::Parked => self.counters.parked += 1,
        }
        ended.client.into_iter().chain([ended.group]).for_each(|name| self.names.release(name));
    }

    /// Ends one copy of a message with its renewals. The other copies stay open.
    fn roll_back_copy(&mut self, slot: TableSlot, ends: &[HalfOffset]) {
        let open = self.table.get_mut(slot);
        if ends.contains(&open.first()) {
            open.reset_checks();
        }
        ends.iter().for_each(|half| self.end_half(*half, Outcome::RolledBack));
        self.counters.rolled_back += 1;
    }

    /// Notes how a copy ended. The first end counts, because a start may read records again, and another broker may have
    /// used the copy later.
    fn copy_ended(&mut self, copy: QueueOffset, end: ParkedCopyOutcome) {
        if self.copies.get(copy).is_none() {
            self.copies.set(copy, end);
            self.order_index.remove(RecordPosition::Parked(copy));
        }
    }

    fn gone(&mut self, half: HalfOffset) {
        let Some(slot) = self.table.slot_of(half) else { return };
        self.counters.gone += 1;
        self.order_index.remove(RecordPosition::Half(half));
        if let Some(gone) = self.table.take_half(slot, half) {
            gone.client.into_iter().chain([gone.group]).for_each(|name| self.names.release(name));
        }
    }
}

/// The shortest interval. With zero, a tick would never end.
const MIN_CHECK_INTERVAL: std::time::Duration = std::time::Duration::from_millis(1);
/// Pause for a transaction whose clients have too many unanswered checks. Clients respond to thousands of checks a
/// second, but each attempt reads the half message from the log again.
const THROTTLE_DELAY: std::time::Duration = std::time::Duration::from_secs(1);

/// Adds a half message to an open transaction. `due` is the time at which the half message alone would be checked.
fn join(open: &mut OpenTransaction, half: &HalfMetadata, due: UnixMillis, check_max: u32) {
    open.join(half);
    open.check_max = open.check_max.max(half.check_max.unwrap_or(0));
    if open.decided.is_some() {
        return;
    }
    if half.is_renewal() {
        open.checks = open.checks.max(count(half.checks));
        if half.checks >= check_max {
            open.due = open.due.max(due);
        }
    } else if open.parts() == 1 && half.offset > open.first() {
        // The copy may belong to a new local transaction, which must not be checked early or parked unchecked.
        open.reset_checks();
        open.due = open.due.max(due);
    }
}

fn count(checks: u32) -> u16 {
    u16::try_from(checks).unwrap_or(u16::MAX)
}

#[cfg(test)]
#[path = "engine_cases.rs"]
mod cases;
