//! Tells an operator what a message of a scheduled group waits for.

use mq_protocol::body::{DeliveryWait, KeyHolderState, PoppedMessageState};
use mq_protocol::ids::QueueId;
use mq_protocol::properties::name;
use mq_protocol::record::StoredMessage;
use mq_protocol::topic;

use crate::broker::dead_letters::unique_key;
use crate::broker::scheduling::ScheduledSubscription;
use crate::broker::{Broker, LogRead};
use crate::delivery::scheduler::{Entry, KeyHash, Place, Scheduler, State};

/// `stored` is the message at `origin`. `None`: the scheduler has finished it, or has not read it. It may wait for the
/// disk.
pub(super) fn describe(
    broker: &Broker,
    subscription: &ScheduledSubscription,
    origin: Place,
    stored: Option<&StoredMessage>,
) -> Option<PoppedMessageState> {
    let (entry, first) = {
        let scheduler = &subscription.lock().scheduler;
        let id = scheduler.find(origin);
        let entry = id.and_then(|id| scheduler.get(id)).cloned();
        let key = match &entry {
            Some(entry) => entry.key,
            None => Some(overflowed_key(scheduler, origin, stored?)?),
        };
        let first = key.and_then(|key| scheduler.of_key(key).first()).filter(|first| Some(**first) != id);
        (entry, first.and_then(|first| scheduler.get(*first)).cloned())
    };
    let error = entry.as_ref().and_then(|entry| entry.error.as_deref()).map(str::to_owned);
    let wait = match (entry, first) {
        (Some(Entry { state: State::InFlight { time, .. }, delivered_at, .. }), _) => {
            let popped_at = delivered_at.map(|at| at.0);
            return Some(PoppedMessageState {
                popped_at,
                until: Some(time.end.0),
                error,
                ..PoppedMessageState::default()
            });
        }
        (_, Some(first)) => behind(broker, subscription, &first),
        (Some(Entry { state: State::Retrying(time), failed_attempts, .. }), None) => {
            DeliveryWait::Retry { at: time.end.0, failed_attempts }
        }
        (_, None) => DeliveryWait::Consumer,
    };
    Some(PoppedMessageState { wait: Some(wait), error, ..PoppedMessageState::default() })
}

/// Returns the key of a message that has no entry because its copy is still in an overflow queue.
fn overflowed_key(scheduler: &Scheduler, origin: Place, stored: &StoredMessage) -> Option<KeyHash> {
    let key = stored.message.property(name::SHARDING_KEY).map_or(KeyHash::of_queue(origin.source.queue), KeyHash::of);
    let last = scheduler.of_key(key).last().and_then(|id| scheduler.get(*id)).map(Entry::origin);
    let is_later = last.is_none_or(|last| last.source != origin.source || last.offset < origin.offset);
    let is_read = scheduler.position(origin.source).is_some_and(|next| origin.offset < next);
    (scheduler.overflows(key) && is_later && is_read).then_some(key)
}

fn behind(broker: &Broker, subscription: &ScheduledSubscription, first: &Entry) -> DeliveryWait {
    let Place { source, offset } = first.place;
    let read = match first.state {
        State::Dead { letter, .. } => {
            broker.log.message_in_queue(&topic::dead_letter_topic(&subscription.group), QueueId(0), letter)
        }
        _ => broker.log.message_in_queue(subscription.topic_of(source.kind), source.queue, offset),
    };
    let stored = if let Ok(LogRead::Local(stored)) = read { stored } else { None };
    let state = match first.state {
        State::Queued => KeyHolderState::Ready,
        State::InFlight { .. } => KeyHolderState::InFlight,
        State::Retrying(time) => KeyHolderState::Retry { at: time.end.0 },
        State::Exhausted | State::Dead { .. } => KeyHolderState::DeadLetter,
    };
    let error = first.error.as_deref().or_else(|| stored.as_ref()?.message.property(name::HANDLER_ERROR));
    DeliveryWait::Key {
        message_id: stored.as_ref().map(|stored| unique_key(stored).into_owned()),
        state,
        error: error.map(str::to_owned),
    }
}
