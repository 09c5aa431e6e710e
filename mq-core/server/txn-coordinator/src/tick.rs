//! Does what is due: sends checks, parks half messages, finishes outcomes.

use mq_protocol::ids::UnixMillis;
use mq_protocol::properties::name;
use mq_protocol::record::StoredMessage;
use mq_protocol::topic;
use mq_protocol::transaction::{TxnActor, TxnEvent, TxnEventKind};
use mq_store::ReadError;

use crate::check_journal::{CheckCountEntry, LogAnchor};
use crate::coordinator::DueCheck;
use crate::driver::{CoordinatorInner, CoordinatorState, is_below_high_watermark};
use crate::engine::{CheckSettingsAndLimits, StateMachineAction, StateMachineInput};
use crate::half;
use crate::history::HistoryEventActor;
use crate::moved_half::first_stored_at;
use crate::parked_copy::parked_copy;
use crate::plan::{self, AppendPlan, TransactionMessages, TransactionTopics};
use crate::recovery::{half_at, log_offset_of};
use crate::sender::ProducerIdentity;
use crate::types::{CheckSendResult, ClientId, HalfOffset, HalfOffsets, Outcome, ParkReason};

/// A check that the engine wants sent.
struct PlannedCheck {
    half: HalfOffset,
    client: Option<ClientId>,
    attempt: u32,
}

impl CoordinatorInner {
    pub(crate) fn tick(&self, now: UnixMillis) -> Vec<DueCheck> {
        let mut planned_checks = Vec::new();
        {
            let mut state = self.state.lock();
            if state.ensure_leader().is_err() {
                return Vec::new();
            }
            let mut plans = Vec::new();
            for action in state.step(now, StateMachineInput::Due) {
                match action {
                    StateMachineAction::Check { half, client, attempt } => {
                        planned_checks.push(PlannedCheck { half, client, attempt });
                    }
                    StateMachineAction::Close { copies, ends, outcome } => {
                        plans.extend(self.close(&mut state, &copies, ends, outcome, now));
                    }
                    StateMachineAction::Park { copies, ends, reason, checks } => {
                        plans.extend(self.park(&mut state, &copies, ends, reason, checks, now));
                    }
                    other => unreachable!("time leads to no {other:?}"),
                }
            }
            self.write_due(&mut state, &plans, now);
        }
        planned_checks.into_iter().filter_map(|planned| self.check(planned, now)).collect()
    }

    /// Plans the records that are missing of an outcome. `None`: a message that belongs to it cannot be written now.
    fn close(
        &self,
        state: &mut CoordinatorState,
        copies: &[HalfOffset],
        ends: HalfOffsets,
        outcome: Outcome,
        now: UnixMillis,
    ) -> Option<AppendPlan> {
        let mut messages = TransactionMessages::new();
        for half in copies {
            let record = self.read(*half).unwrap_or_else(|lost| state.quarantine_lost_half(*half, &lost, now))?;
            messages.push(match outcome {
                Outcome::Parked => parked_copy(&record, 0, None, &state.history.entries_for(&ends)),
                _ => self.placed(half::real_message(&record, 0)?, now).ok()?,
            });
        }
        Some(AppendPlan { messages, ends, outcome, topics: TransactionTopics::new() })
    }

    fn park(
        &self,
        state: &mut CoordinatorState,
        copies: &[HalfOffset],
        ends: HalfOffsets,
        reason: ParkReason,
        checks: u32,
        now: UnixMillis,
    ) -> Option<AppendPlan> {
        let mut messages = TransactionMessages::new();
        let reason = if state.history.has_foreign_rollback(&ends) { ParkReason::ForeignRollback } else { reason };
        let entries = state.history.entries_for(&ends);
        let client = ends.first().and_then(|half| state.engine.pending_of(*half)?.client);
        for half in copies {
            let record = self.read(*half).unwrap_or_else(|lost| state.quarantine_lost_half(*half, &lost, now))?;
            let entries = || {
                let sent = client.iter().map(|client| sent(&record, client));
                sent.chain(entries.iter().cloned()).collect::<Vec<_>>()
            };
            let group = record.message.property(name::PRODUCER_GROUP);
            let transaction = record.message.property(name::UNIQ_KEY);
            tracing::warn!(half = half.0, group, transaction, checks, %reason, "half message parked in {}", topic::CHECK_MAX_TIME);
            messages.push(parked_copy(&record, checks, Some(reason), &entries()));
            state.history.record(now, *half, TxnEventKind::Parked { reason }, HistoryEventActor::Broker);
        }
        Some(AppendPlan { messages, ends, outcome: Outcome::Parked, topics: TransactionTopics::new() })
    }

    fn check(&self, planned: PlannedCheck, now: UnixMillis) -> Option<DueCheck> {
        let record = self
            .read(planned.half)
            .unwrap_or_else(|lost| self.state.lock().quarantine_lost_half(planned.half, &lost, now))?;
        if !is_below_high_watermark(&self.store, &record) {
            return None;
        }
        let request = half::check_request(&record, planned.attempt, &self.options.broker_name)?;
        let property = |name| record.message.property(name).unwrap_or_default().into();
        Some(DueCheck {
            half: planned.half,
            producer_group: property(name::PRODUCER_GROUP),
            topic: property(name::REAL_TOPIC),
            database: property(name::SDK_DATABASE),
            prefer_client: planned.client,
            named_sender: ProducerIdentity::of_sender(&record.message),
            attempt: planned.attempt,
            request,
        })
    }

    /// Reads a due half message. `None`: the disk fails now and may work later. An error means that the half message is
    /// lost for good.
    fn read(&self, half: HalfOffset) -> Result<Option<StoredMessage>, String> {
        // A half message that was stored again is open before it is visible.
        if half >= HalfOffset::from(self.store.queue_bounds(topic::HALF, half::QUEUE).max) {
            return Ok(None);
        }
        match half_at(&self.store, half) {
            Ok(Some(record)) => Ok(Some(record)),
            Ok(None) => Err("it is no longer on disk".into()),
            Err(error @ ReadError::Disk(_)) => {
                tracing::error!(half = half.0, %error, "a half message cannot be read now; the broker tries again");
                Ok(None)
            }
            Err(error) => Err(error.to_string()),
        }
    }

    /// Writes all plans at once. If that fails, writes them one by one, so that a bad one does not affect the others.
    fn write_due(&self, state: &mut CoordinatorState, plans: &[AppendPlan], now: UnixMillis) {
        for chunk in plan::split_for_append(plans) {
            let written = self.write(state, chunk, now).is_ok();
            if chunk.iter().any(|plan| plan.outcome == Outcome::Parked) {
                mq_store::failpoint("half-parked");
            }
            if written {
                continue;
            }
            for plan in chunk {
                if let Err(error) = self.write(state, std::slice::from_ref(plan), now) {
                    let offsets: Vec<String> = plan.ends.iter().map(|half| half.0.to_string()).collect();
                    tracing::error!(half_offsets = offsets.join(","), %error, "half messages could not be ended; the broker tries again");
                }
            }
        }
    }

    /// Notes the results of checks and who got them. Their counts go to the journal, and are returned.
    pub(crate) fn checked(
        &self,
        results: impl IntoIterator<Item = (HalfOffset, CheckSendResult, HistoryEventActor)>,
    ) -> Vec<CheckCountEntry> {
        let now = self.clock.now();
        let mut counts: Vec<CheckCountEntry> = Vec::new();
        {
            let mut state = self.state.lock();
            let step = attempts_per_save(state.engine.rules());
            for (half, result, by) in results {
                let before = state.engine.count(half);
                state.apply(now, StateMachineInput::CheckSent(half, result));
                let Some(after) = state.engine.count(half) else { continue };
                let what = match result {
                    // Only an extra check leaves attempts. It has the number of the next regular check.
                    CheckSendResult::Delivered => {
                        TxnEventKind::CheckSent { attempt: u32::from(after.checks) + u32::from(after.attempts > 0) }
                    }
                    CheckSendResult::Unconfirmed => TxnEventKind::UncountedCheckSent,
                    CheckSendResult::NoProducer => TxnEventKind::NoProducer,
                    CheckSendResult::Throttled => continue,
                };
                state.history.record(now, half, what, by);
                if after.attempts.is_multiple_of(step) && Some(after) != before {
                    counts.push((half, after));
                }
            }
        }
        self.save_counts(&counts);
        counts
    }

    pub(crate) fn save_counts(&self, counts: &[CheckCountEntry]) {
        let anchor = || self.anchor(counts.first()?.0);
        if let Err(error) = self.journal.lock().append(counts, anchor) {
            tracing::warn!(%error, "check counts were not saved; after a restart, producers may get too many checks");
        }
    }

    fn anchor(&self, half: HalfOffset) -> Option<LogAnchor> {
        log_offset_of(&self.store, half).ok()?.map(|at| LogAnchor { half, at })
    }

    /// Rewrites the journal of checks when more than half of it is outdated.
    pub(crate) fn compact_journal(&self) -> std::io::Result<()> {
        let mut journal = self.journal.lock();
        let (counts, first) = {
            let state = self.state.lock();
            // While a start still reads half messages, the journal has counts that the engine does not know yet.
            if state.loading.is_some() || !journal.needs_rewrite(state.engine.pending()) {
                return Ok(());
            }
            (state.engine.counts(), state.engine.first_open())
        };
        let Some(first) = first else {
            journal.reset();
            return Ok(());
        };
        // If the place of the first half message cannot be read now, the journal stays as it is.
        self.anchor(first).map_or(Ok(()), |anchor| journal.rewrite(&counts, anchor))
    }
}

/// Returns how many attempts pass between two saves of their number. Saving each of them would write 16 MB
/// every half minute for a million half messages. So a restart may forget 1/256 of the time that half messages are
/// kept.
fn attempts_per_save(rules: &CheckSettingsAndLimits) -> u32 {
    let attempts = rules.retention.as_millis() / rules.check_interval.as_millis().max(1);
    u32::try_from(attempts / 256).unwrap_or(u32::MAX).max(1)
}

fn sent(half: &StoredMessage, client: &ClientId) -> TxnEvent {
    let (at, half) = (first_stored_at(half), half.queue_offset.into());
    TxnEvent { at, half, kind: TxnEventKind::HalfSent, by: TxnActor::Client(client.to_string()) }
}
