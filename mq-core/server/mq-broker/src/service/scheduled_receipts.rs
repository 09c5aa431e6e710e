//! Settles the messages that a scheduler has delivered. A handle names its entry and the time of its delivery, so it
//! counts until the message is delivered again.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ids::LogOffset;
use mq_protocol::pop::{ReceiptHandle, SCHEDULED};
use mq_protocol::properties::{MAX_ERROR_BYTES, Properties};
use mq_store::AppendPriority;

use super::pop::admit_invisible_time;
use super::receipts::millis;
use super::{PopReceipt, SettleResult, Settlement, VisibilityChange};
use crate::broker::Broker;
use crate::broker::scheduling::ScheduledSubscription;
use crate::delivery::scheduler::{Change, Entry, EntryId, Outcome, Scheduler, State};
use crate::error::BrokerError;
use crate::limits::MAX_RENEWAL;

const TOO_LATE: &str = "the message was delivered again or is a dead letter; ask for a longer invisible time";

pub(super) fn is_scheduled(receipt: &PopReceipt) -> bool {
    receipt.handle.revive_qid == SCHEDULED
}

/// Returns a result for each receipt, and the end of their records.
pub(super) fn settle(
    broker: &Broker,
    receipts: &[PopReceipt],
    settlement: &Settlement,
) -> Result<(Vec<SettleResult>, Option<LogOffset>), BrokerError> {
    let mut results = Vec::with_capacity(receipts.len());
    let mut end = None;
    for receipts in receipts.chunk_by(|one, other| one.group == other.group && one.topic == other.topic) {
        let PopReceipt { group, topic, .. } = &receipts[0];
        let Some(subscription) = broker.schedulers.get(group, topic) else {
            let error =
                BrokerError::invalid_receipt(format!("group [{group}] has no message of topic[{topic}] in flight"));
            results.extend(receipts.iter().map(|_| Err(error.clone())));
            continue;
        };
        if *settlement == Settlement::Ack {
            end = end.max(ack(broker, &subscription, receipts, &mut results)?);
            continue;
        }
        for receipt in receipts {
            results.push(report(broker, &subscription, &receipt.handle, settlement).map(|(handle, at)| {
                end = end.max(at);
                handle
            }));
        }
    }
    Ok((results, end))
}

/// Returns the entry that a handle names. `None`: the message is finished.
fn entry_of<'s>(
    broker: &Broker,
    scheduler: &'s Scheduler,
    handle: &ReceiptHandle,
) -> Result<Option<(EntryId, &'s Entry)>, BrokerError> {
    let own_name = &broker.settings.config.broker_name;
    if handle.broker_name != *own_name {
        return Err(BrokerError::invalid_receipt(format!("it comes from another broker than {own_name}")));
    }
    let id = EntryId(handle.start_offset.0);
    let is_named = |entry: &&Entry| {
        let source = entry.place.source;
        (source.kind, source.queue, Some(entry.place.offset)) == (handle.mark, handle.queue_id, handle.offset)
    };
    Ok(scheduler.get(id).filter(is_named).map(|entry| (id, entry)))
}

/// An acknowledgement still counts after the invisible time, while no other member has the message.
fn ack(
    broker: &Broker,
    subscription: &ScheduledSubscription,
    receipts: &[PopReceipt],
    results: &mut Vec<SettleResult>,
) -> Result<Option<LogOffset>, BrokerError> {
    let mut state = subscription.lock();
    let mut changes = Vec::with_capacity(receipts.len());
    let mut frees_others = false;
    for PopReceipt { handle, .. } in receipts {
        results.push(entry_of(broker, &state.scheduler, handle).and_then(|found| {
            if let Some((id, entry)) = found {
                if entry.delivered_at != Some(handle.pop_time)
                    || entry.state == State::Exhausted
                    || entry.state.is_dead()
                {
                    return Err(BrokerError::invalid_receipt(TOO_LATE));
                }
                frees_others |= entry.is_suspect()
                    || entry
                        .key
                        .is_some_and(|key| state.scheduler.of_key(key).len() > 1 || state.scheduler.overflows(key));
                changes.push(Change::Remove(id));
            }
            Ok(handle.clone())
        }));
    }
    let end = subscription.write(broker, &mut state, changes)?;
    if frees_others {
        subscription.wake(broker, &state);
    }
    Ok(end)
}

fn report(
    broker: &Broker,
    subscription: &ScheduledSubscription,
    handle: &ReceiptHandle,
    settlement: &Settlement,
) -> Result<(ReceiptHandle, Option<LogOffset>), BrokerError> {
    let mut state = subscription.lock();
    let now = broker.clock.now();
    let is_current =
        |(_, entry): &(EntryId, &Entry)| entry.delivered_at == Some(handle.pop_time) && entry.state.is_in_flight();
    let Some((id, entry)) = entry_of(broker, &state.scheduler, handle)?.filter(is_current) else {
        return match settlement {
            // The broker has taken the message back already, or the request is repeated.
            Settlement::ChangeVisibility(VisibilityChange { is_suspended: true, .. }) | Settlement::DeadLetter => {
                Ok((handle.clone(), None))
            }
            _ => Err(BrokerError::invalid_receipt(TOO_LATE)),
        };
    };
    let was_suspect = entry.is_suspect();
    let (outcome, error) = outcome_of(broker, &subscription.group, entry, settlement)?;
    let time = if let Outcome::Hidden { time, .. } = outcome { time } else { Duration::ZERO };
    if !time.is_zero() && now.since(handle.pop_time) > MAX_RENEWAL {
        return Err(BrokerError::invisible_time_expired(&subscription.topic, entry.origin().offset));
    }
    // A client can change the visibility any number of times, so this must not use up the disk reserve.
    broker.log.store.check_reserve(AppendPriority::Delivery, 0)?;
    let error = error.map(|text| Properties::one_line(text, MAX_ERROR_BYTES)).filter(|text| !text.is_empty());
    let changes =
        state.scheduler.report(id, outcome, error.map(Arc::from), now, broker.max_retries(&subscription.group));
    let end = subscription.write(broker, &mut state, changes)?;
    if was_suspect || state.scheduler.get(id).is_some_and(|entry| entry.state == State::Queued) {
        subscription.wake(broker, &state);
    }
    let invisible_time = now.0.saturating_add(millis(time)).saturating_sub(handle.pop_time.0);
    Ok((ReceiptHandle { invisible_time, ..handle.clone() }, end))
}

fn outcome_of<'s>(
    broker: &Broker,
    group: &str,
    entry: &Entry,
    settlement: &'s Settlement,
) -> Result<(Outcome, Option<&'s str>), BrokerError> {
    Ok(match settlement {
        Settlement::ChangeVisibility(VisibilityChange { invisible_time, is_suspended }) => {
            admit_invisible_time(*invisible_time)?;
            (Outcome::Hidden { time: *invisible_time, is_suspended: *is_suspended }, None)
        }
        Settlement::Failure { change, error } => {
            admit_invisible_time(change.invisible_time)?;
            let retry_after = broker.hooked_delay(change.invisible_time);
            let outcome =
                if change.is_suspended { Outcome::Postponed { retry_after } } else { Outcome::Failed { retry_after } };
            (outcome, Some(error))
        }
        Settlement::RetryByPolicy { error, .. } => {
            let retry_after = broker.hooked_delay(broker.retry_delay(group, entry.failed_attempts));
            (Outcome::Failed { retry_after }, Some(error))
        }
        Settlement::PermanentFailure { error } => (Outcome::Permanent, Some(error)),
        Settlement::DeadLetter | Settlement::Ack => (Outcome::Permanent, None),
    })
}
