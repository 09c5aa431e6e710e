//! Decides all verdicts of one read of a socket in their order, with one lock and one append.

use std::collections::HashSet;

use mq_protocol::ByteString;
use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::properties::name;
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::transaction::TxnEventKind;
use mq_store::{AppendError, ReadError};
use parking_lot::MutexGuard;

use crate::driver::{CoordinatorInner, CoordinatorState, is_below_high_watermark};
use crate::end::{EndError, EndRequest, EndResponse, TopicCheck, VerdictEffect, check_topic};
use crate::engine::{EndInput, StateMachineAction, StateMachineInput};
use crate::half::{self, RealMessage};
use crate::history::HistoryEventActor;
use crate::moved_half::{first_place, first_stored_at};
use crate::plan::{self, AppendPlan, TransactionMessages, TransactionTopics};
use crate::recovery::log_offset_of;
use crate::sender::ProducerIdentity;
use crate::types::{HalfOffset, HalfOffsets, Outcome, Verdict, VerdictRejection};

/// The decision about one verdict.
#[allow(clippy::large_enum_variant, reason = "lives on the stack for a moment")]
enum EndTransactionAction {
    Respond(EndResponse),
    Append(AppendPlan),
}

/// Verdicts that are decided and not yet appended.
#[derive(Default)]
struct AppendPlanBatch {
    plans: Vec<AppendPlan>,
    /// For each plan, the index of its request.
    requests: Vec<usize>,
    /// The half messages that the plans end.
    ends: HashSet<HalfOffset>,
}

type HalfLookupResult = Result<StoredMessage, VerdictRejection>;

impl CoordinatorInner {
    pub(crate) fn end(
        &self,
        requests: &[EndRequest],
        by: &HistoryEventActor,
        producer: Option<&ProducerIdentity>,
        check: Option<TopicCheck<'_>>,
    ) -> Vec<Result<EndResponse, EndError>> {
        // Read the half messages before taking the lock, because they may have to come from the disk.
        let found: Vec<_> = requests.iter().map(|request| self.find(request)).collect();
        let mut responses = Vec::with_capacity(requests.len());
        let (mut batch, now, mut state) = (AppendPlanBatch::default(), self.clock.now(), self.state.lock());
        if let Err(error) = state.ensure_leader() {
            return requests.iter().map(|_| Err(error.into())).collect();
        }
        if !state.is_loaded()
            && requests.iter().zip(&found).any(|(request, found)| self.needs_all_loaded(&state, request, found))
        {
            MutexGuard::unlocked(&mut state, || while matches!(self.load_batch(), Ok(true)) {});
        }
        for (index, (mut request, mut found)) in requests.iter().zip(found).enumerate() {
            let redirected = state.unsaved_state.moved.redirect(request);
            if let Some(redirected) = &redirected {
                request = redirected;
                let record = state.unsaved_state.moved.read(&self.store, request.half);
                found = record.map(|record| record.ok_or(VerdictRejection::NoSuchHalf));
            }
            let unknown = foreign_rollback_as_unknown(request, &found, producer);
            let request = unknown.as_ref().unwrap_or(request);
            let has_history = state.engine.was_checked(request.half);
            let decision = found.map_err(EndError::from).and_then(|found| {
                let mut decision = self.decide(&mut state, request, &found, check, now)?;
                if matches!(decision, EndTransactionAction::Append(_))
                    && batch.ends_any(&state.engine.half_messages_with(request.half))
                {
                    // The batch has a verdict for this transaction already. Write it first, because it decides this one.
                    self.write_verdicts(&mut state, &mut batch, &mut responses, now);
                    decision = self.decide(&mut state, request, &found, check, now)?;
                }
                if matches!(&decision, EndTransactionAction::Append(plan) if plan.outcome == Outcome::Committed)
                    && state.engine.is_ordered(request.half)
                    && let Ok(named) = &found
                    && let Some(records) = self.records_to_publish(&state, named)?
                    && !state.predecessors(&records)?.is_empty()
                {
                    // Write the batch first, because it may hold a predecessor's verdict. In a shared append, that
                    // verdict could fail while its successor is published.
                    self.write_verdicts(&mut state, &mut batch, &mut responses, now);
                    self.commit_predecessors(&mut state, &records, check, now)?;
                }
                Ok(decision)
            });
            if let Some(what) =
                event(request.verdict, &decision, has_history || matches!(by, HistoryEventActor::Operator(_)))
            {
                state.history.record(now, request.half, what, by.clone());
                if unknown.is_some() {
                    state.history.note_foreign_rollback(request.half);
                }
            }
            responses.push(decision.map(|decision| match decision {
                EndTransactionAction::Respond(ended) => ended,
                EndTransactionAction::Append(plan) => {
                    let effect = VerdictEffect::Decided(plan.outcome);
                    batch.push(index, plan);
                    EndResponse { required_offset: LogOffset::ZERO, effect }
                }
            }));
        }
        self.write_verdicts(&mut state, &mut batch, &mut responses, now);
        responses
    }

    /// Says whether a verdict depends on records that it does not name: the new one of a moved half message, or
    /// predecessors.
    fn needs_all_loaded(
        &self,
        state: &CoordinatorState,
        request: &EndRequest,
        found: &Result<HalfLookupResult, ReadError>,
    ) -> bool {
        let may_have_moved =
            request.log_offset < self.store.min_local() || state.engine.outcome(request.half) == Some(Outcome::Parked);
        let is_ordered = state.engine.is_ordered(request.half)
            || matches!(found, Ok(Ok(half)) if half.message.property(name::ORDER_KEY).is_some());
        may_have_moved || is_ordered && request.verdict == Verdict::Commit
    }

    pub(crate) fn restart_checks(&self, request: &EndRequest, check: Option<TopicCheck<'_>>) {
        let redirected = self.state.lock().unsaved_state.moved.redirect(request);
        let request = redirected.as_ref().unwrap_or(request);
        let Ok(Ok(half)) = self.find(request) else { return };
        let now = self.clock.now();
        let mut state = self.state.lock();
        if request.verify(&half.message).is_ok() && self.check_topics(&state, &half, check).is_ok() {
            state.apply(
                now,
                StateMachineInput::StoreUnavailable { half: request.half, age: now.since(first_stored_at(&half)) },
            );
        }
    }

    /// Checks the topics of all messages that a verdict on `named` would end. Whoever knows a shared id can add a message
    /// to its transaction, so the topic of `named` alone proves nothing.
    fn check_topics(
        &self,
        state: &CoordinatorState,
        named: &StoredMessage,
        check: Option<TopicCheck<'_>>,
    ) -> Result<(), EndError> {
        let Some(check) = check else { return Ok(()) };
        let check_half = |half: &StoredMessage| check_topic(check, half);
        check_half(named)?;
        let own = HalfOffset::from(named.queue_offset);
        let members = state.engine.half_messages_with(own);
        for other in members.iter().filter(|member| **member != own) {
            state.unsaved_state.moved.read(&self.store, *other)?.as_ref().map_or(Ok(()), check_half)?;
        }
        Ok(())
    }

    fn decide(
        &self,
        state: &mut CoordinatorState,
        request: &EndRequest,
        found: &HalfLookupResult,
        check: Option<TopicCheck<'_>>,
        now: UnixMillis,
    ) -> Result<EndTransactionAction, EndError> {
        let on_disk = found.as_ref().map_err(|rejection| *rejection).and_then(|half| {
            if !state.track_half(half, now) {
                return Err(VerdictRejection::NoSuchHalf);
            }
            request.verify(&half.message)
        });
        if let (Ok(half), true) = (found, on_disk.is_ok()) {
            self.check_topics(state, half, check)?;
            // When a successor publishes a parked copy, the half message's outcome remains "parked". A late commit from
            // its producer must not be rejected as a conflicting verdict.
            if request.verdict == Verdict::Commit
                && state.engine.outcome(request.half) == Some(Outcome::Parked)
                && state.history.is_published_by_successor(request.half)
            {
                let effect = VerdictEffect::Repeated(Outcome::Committed);
                return Ok(EndTransactionAction::Respond(EndResponse { required_offset: state.written_to, effect }));
            }
        }
        let end = EndInput { half: request.half, verdict: request.verdict, on_disk };
        let action = state.step(now, StateMachineInput::End(end));
        Ok(match action.into_iter().next() {
            None => EndTransactionAction::Respond(EndResponse {
                required_offset: LogOffset::ZERO,
                effect: VerdictEffect::Unknown,
            }),
            Some(StateMachineAction::Acknowledge(outcome)) => EndTransactionAction::Respond(EndResponse {
                required_offset: state.written_to,
                effect: VerdictEffect::Repeated(outcome),
            }),
            Some(StateMachineAction::Reject(rejection)) => return Err(rejection.into()),
            Some(StateMachineAction::Rollback { mut ends }) => {
                let half = found.as_ref().expect("a missing half message is rejected");
                // A move that lost its OP record has left two open records of this half message.
                for other in state.engine.half_messages_with(request.half) {
                    if !ends.contains(&other)
                        && let Ok(Some(record)) = state.unsaved_state.moved.read(&self.store, other)
                        && first_place(&record) == first_place(half)
                    {
                        ends.push(other);
                    }
                }
                let topics = half.message.property(name::REAL_TOPIC).map(ByteString::from).into_iter().collect();
                EndTransactionAction::Append(AppendPlan {
                    messages: TransactionMessages::new(),
                    ends,
                    outcome: Outcome::RolledBack,
                    topics,
                })
            }
            Some(StateMachineAction::Commit { copies, ends }) => {
                let named = found.as_ref().expect("a missing half message is rejected");
                EndTransactionAction::Append(self.commit_plan(state, named, &copies, ends, now)?)
            }
            Some(other) => unreachable!("a verdict leads to no {other:?}"),
        })
    }

    /// Plans the commit that publishes `copies`. If one of them cannot be read and is the same message as `record`,
    /// then `record` replaces it.
    pub(crate) fn commit_plan(
        &self,
        state: &CoordinatorState,
        record: &StoredMessage,
        copies: &[HalfOffset],
        ends: HalfOffsets,
        now: UnixMillis,
    ) -> Result<AppendPlan, EndError> {
        let (mut messages, mut topics) = (TransactionMessages::new(), TransactionTopics::new());
        let named = HalfOffset::from(record.queue_offset);
        for &half in copies {
            let is_same = half == named || state.engine.part_of(half) == state.engine.part_of(named);
            let followers = copies.len() - messages.len() - 1;
            let other =
                if half == named { None } else { state.unsaved_state.moved.read(&self.store, half).transpose() };
            let copy = match &other {
                Some(Ok(other)) => other,
                Some(Err(error)) if !is_same => return Err(error.clone().into()),
                None if !is_same => return Err(VerdictRejection::NoSuchHalf.into()),
                _ => record,
            };
            let real = half::real_message(copy, followers).ok_or(EndError::NoRealTopic)?;
            topics.push(real.message.topic.clone());
            messages.push(self.placed(real, now)?);
        }
        Ok(AppendPlan { messages, ends, outcome: Outcome::Committed, topics })
    }

    /// Returns the message as it is appended: for its topic, or for the timers if it is delayed.
    /// An ordered message cannot move to another queue, where it could overtake its predecessors.
    pub(crate) fn placed(&self, real: RealMessage, now: UnixMillis) -> Result<Message, VerdictRejection> {
        if let Some(delay_ms) = real.delay_ms.filter(|delay_ms| *delay_ms > 0) {
            return Ok(self.options.placement.delayed(real.message, UnixMillis(now.0.saturating_add(delay_ms))));
        }
        if !real.is_ordered {
            return Ok(self.options.placement.immediate(real.message));
        }
        if self.options.placement.is_queue_removed(&real.message) {
            return Err(VerdictRejection::HomeQueueGone(real.message.queue_id));
        }
        Ok(real.message)
    }

    /// Writes all verdicts at once. If that fails, writes them one by one, so that only a bad one fails.
    fn write_verdicts(
        &self,
        state: &mut CoordinatorState,
        batch: &mut AppendPlanBatch,
        responses: &mut [Result<EndResponse, EndError>],
        now: UnixMillis,
    ) {
        let AppendPlanBatch { plans, requests, .. } = std::mem::take(batch);
        let mut respond = |index: usize, written: Result<LogOffset, AppendError>| match (written, &mut responses[index])
        {
            (Ok(required_offset), Ok(ended)) => ended.required_offset = required_offset,
            (Err(error), response) => *response = Err(error.into()),
            (Ok(_), Err(_)) => unreachable!("a rejected verdict is not written"),
        };
        let mut requests = requests.into_iter();
        for chunk in plan::split_for_append(&plans) {
            let written = self.write(state, chunk, now);
            for (plan, index) in chunk.iter().zip(requests.by_ref()) {
                respond(
                    index,
                    match &written {
                        Ok(required_offset) => Ok(*required_offset),
                        Err(_) => self.write(state, std::slice::from_ref(plan), now),
                    },
                );
            }
        }
    }

    /// Finds the half message that the request names. It must be at that place and durable.
    fn find(&self, request: &EndRequest) -> Result<HalfLookupResult, ReadError> {
        match log_offset_of(&self.store, request.half)? {
            None => Ok(Err(VerdictRejection::NoSuchHalf)),
            Some(at) if at != request.log_offset => Ok(Err(VerdictRejection::WrongLogOffset)),
            Some(at) => Ok(match self.store.read(at)? {
                None => Err(VerdictRejection::NoSuchHalf),
                Some(half) if !is_below_high_watermark(&self.store, &half) => Err(VerdictRejection::NotDurable),
                Some(half) => Ok(half),
            }),
        }
    }
}

/// Returns the request that replaces a rollback which `producer` may not give.
fn foreign_rollback_as_unknown(
    request: &EndRequest,
    found: &Result<HalfLookupResult, ReadError>,
    producer: Option<&ProducerIdentity>,
) -> Option<EndRequest> {
    let (Some(producer), Ok(Ok(half))) = (producer, found) else { return None };
    let is_foreign = request.verdict == Verdict::Rollback && !producer.may_roll_back(&half.message);
    is_foreign.then(|| EndRequest { verdict: Verdict::Unknown, ..request.clone() })
}

/// Returns the event for the history. The first verdict of a transaction without a history has none.
fn event(
    verdict: Verdict,
    decision: &Result<EndTransactionAction, EndError>,
    has_history: bool,
) -> Option<TxnEventKind> {
    match decision {
        Ok(EndTransactionAction::Append(_)) => has_history.then_some(TxnEventKind::VerdictReceived { verdict }),
        Ok(EndTransactionAction::Respond(EndResponse { effect: VerdictEffect::Unknown, .. })) => {
            Some(TxnEventKind::VerdictReceived { verdict })
        }
        Ok(EndTransactionAction::Respond(_)) => Some(TxnEventKind::VerdictRepeated { verdict }),
        // A rejection that matches no half message belongs to no transaction's history.
        Err(EndError::Rejected(
            rejection @ (VerdictRejection::Contrary(_)
            | VerdictRejection::Incomplete { .. }
            | VerdictRejection::PredecessorNotReady(_)
            | VerdictRejection::HomeQueueGone(_)),
        )) => Some(TxnEventKind::VerdictRejected { verdict, reason: *rejection }),
        Err(_) => None,
    }
}

impl AppendPlanBatch {
    fn ends_any(&self, half_messages: &[HalfOffset]) -> bool {
        half_messages.iter().any(|half| self.ends.contains(half))
    }

    fn push(&mut self, request: usize, plan: AppendPlan) {
        self.ends.extend(&plan.ends);
        self.requests.push(request);
        self.plans.push(plan);
    }
}
