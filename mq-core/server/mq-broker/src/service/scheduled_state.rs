//! Tells what a scheduled group has not finished, and what its messages wait for.

use mq_protocol::body::{DeliveryWait, KeyHolderState, MAX_STUCK_KEYS, MessageQueue, PoppedMessageState, StuckKey};
use mq_protocol::header::QueryConsumerOffset;
use mq_protocol::ids::{QueueId, QueueOffset};
use mq_protocol::properties::name;
use mq_protocol::record::StoredMessage;
use mq_protocol::{ByteString, topic};

use super::completion::ready;
use super::{Operation, PendingResult, Service};
use crate::broker::dead_letters::unique_key;
use crate::broker::scheduling::ScheduledSubscription;
use crate::broker::{Broker, LogRead, Target};
use crate::delivery::scheduler::{Entry, KeyHash, Place, Scheduler, State};
use crate::peers::connection::Connection;

impl Service {
    /// Returns the keys whose next message has failed, at most [`MAX_STUCK_KEYS`] of each topic.
    pub fn stuck_keys(&self, from: &Connection, group: ByteString) -> PendingResult<'_, Vec<StuckKey>> {
        self.begin(from, Operation::DescribePop, [Target::Group(&group)]).run_blocking(move |broker| {
            let mut keys = Vec::new();
            for subscription in broker.schedulers.of_group(&group) {
                let entries: Vec<_> = subscription.lock().scheduler.stuck().take(MAX_STUCK_KEYS).cloned().collect();
                keys.extend(entries.iter().map(|entry| stuck_key(broker, &subscription, entry)));
            }
            ready(keys)
        })
    }

    /// The caller has admitted its client.
    pub(crate) fn count_stuck_keys(&self, group: &str, topic: &str) -> usize {
        self.broker.schedulers.get(group, topic).map_or(0, |subscription| subscription.lock().scheduler.stuck().len())
    }

    /// Returns an offset before which a scheduler has no unfinished message of a queue. The caller has admitted its client.
    pub(crate) fn oldest_unfinished(&self, query: &QueryConsumerOffset) -> Option<QueueOffset> {
        self.broker.oldest_unfinished(&query.consumer_group, &query.topic, query.queue_id)
    }
}

fn stuck_key(broker: &Broker, subscription: &ScheduledSubscription, entry: &Entry) -> StuckKey {
    let (stored, error) = message_and_error(broker, subscription, entry);
    let error = error.unwrap_or_else(|| "no consumer has reported an error".to_owned());
    let Place { source, offset } = entry.origin();
    StuckKey {
        key: stored
            .as_ref()
            .and_then(|stored| stored.message.property(name::SHARDING_KEY))
            .unwrap_or_default()
            .to_owned(),
        queue: MessageQueue {
            topic: subscription.topic_of(source.kind).to_string(),
            broker_name: broker.settings.config.broker_name.clone(),
            queue_id: source.queue.0,
        },
        offset,
        attempts: entry.failed_attempts.into(),
        since: stored.map(|stored| stored.message.born_timestamp).unwrap_or_default(),
        error: if entry.state.is_dead() { format!("a dead letter: {error}") } else { error },
    }
}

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

/// Returns an entry's message or dead letter, unless it is only in the archive, and its last error.
fn message_and_error(
    broker: &Broker,
    subscription: &ScheduledSubscription,
    entry: &Entry,
) -> (Option<StoredMessage>, Option<String>) {
    let Place { source, offset } = entry.place;
    let read = match entry.state {
        State::Dead { letter, .. } => {
            broker.log.message_in_queue(&topic::dead_letter_topic(&subscription.group), QueueId(0), letter)
        }
        _ => broker.log.message_in_queue(subscription.topic_of(source.kind), source.queue, offset),
    };
    let stored = if let Ok(LogRead::Local(stored)) = read { stored } else { None };
    let error = entry.error.as_deref().or_else(|| stored.as_ref()?.message.property(name::HANDLER_ERROR));
    let error = error.map(str::to_owned);
    (stored, error)
}

fn behind(broker: &Broker, subscription: &ScheduledSubscription, first: &Entry) -> DeliveryWait {
    let (stored, error) = message_and_error(broker, subscription, first);
    let state = match first.state {
        State::Queued => KeyHolderState::Ready,
        State::InFlight { .. } => KeyHolderState::InFlight,
        State::Retrying(time) => KeyHolderState::Retry { at: time.end.0 },
        State::Exhausted | State::Dead { .. } => KeyHolderState::DeadLetter,
    };
    DeliveryWait::Key { message_id: stored.as_ref().map(|stored| unique_key(stored).into_owned()), state, error }
}
