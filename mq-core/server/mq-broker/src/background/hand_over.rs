//! Hands a scheduler's unfinished messages over to members that pull, as after a rollback of a library.
//!
//! The messages move to `%RETRY%group` in their order. Members that lock queues get no lock in the topic until they have
//! finished those. If they leave before that, `retry_moves.rs` brings the rest back, and the topic waits for it.

use std::sync::Arc;

use mq_protocol::ids::QueueId;
use mq_protocol::properties::name;
use mq_protocol::record::Message;
use mq_protocol::topic;
use mq_store::AppendPriority;
use tracing::info;

use crate::broker::Broker;
use crate::broker::scheduling::{EntryMessage, Intake, ReadMessages, ScheduledSubscription, copy_for, first_entries};
use crate::delivery::scheduler::{Change, HandOver};
use crate::error::BrokerError;

/// Takes the next step, if one is due. `is_abandoned`: nobody has received for a while. Returns true after a step.
pub(super) async fn step(
    broker: &Arc<Broker>,
    subscription: &Arc<ScheduledSubscription>,
    is_abandoned: bool,
) -> Result<bool, BrokerError> {
    if subscription.lock().scheduler.hand_over() == HandOver::Moving {
        return move_next(broker, subscription).await;
    }
    let ScheduledSubscription { group, topic, .. } = &**subscription;
    let is_pulled = broker.is_pulled(group, topic);
    let is_ordered = is_pulled && broker.leader_state.queue_locks.holds_any(group, broker.clock.uptime());
    let mut state = subscription.lock();
    let scheduler = &state.scheduler;
    let is_moved = scheduler.hand_over() == HandOver::Moved;
    let change = if !is_pulled {
        let is_back = is_moved && !has_pull_retries(broker, group) && subscription.has_read_retries(broker, &state);
        is_back.then_some(Change::HandOver(HandOver::None))
    } else if !is_moved || scheduler.len() > 0 || !subscription.has_read_retries(broker, &state) {
        ((is_ordered || is_abandoned) && scheduler.in_flight() == 0).then_some(Change::HandOver(HandOver::Moving))
    } else {
        // A group holds no lock while its retry queue passes to another member.
        (state.is_published() && !has_pull_retries(broker, group)).then_some(Change::Close)
    };
    let Some(change) = change else { return Ok(false) };
    if change == Change::Close {
        info!(%group, %topic, "the group pulls now, so it orders for itself");
    }
    subscription.write(broker, &mut state, vec![change])?;
    subscription.wake(broker, &state);
    Ok(true)
}

/// Returns true if the group has not finished `%RETRY%group`.
fn has_pull_retries(broker: &Broker, group: &str) -> bool {
    let retries = topic::retry_topic(group);
    broker.read_queues(&retries).any(|queue| {
        let next = broker.metadata.offsets.get(group, &retries, queue).unwrap_or_default();
        next.max(broker.log.first_stored_offset(&retries, queue)) < broker.log.store.queue_end(&retries, queue)
    })
}

/// Moves the first entries, or else makes entries of the next messages in the retry and overflow queues.
async fn move_next(broker: &Arc<Broker>, subscription: &Arc<ScheduledSubscription>) -> Result<bool, BrokerError> {
    let entries = first_entries(broker, subscription.lock().scheduler.entries(None));
    if entries.is_empty() {
        let has_read = Intake::of_copies(broker, subscription).read_more().await?;
        let mut state = subscription.lock();
        let is_moved = !has_read && state.scheduler.len() == 0 && state.scheduler.keys_without_entries() == 0;
        if is_moved {
            subscription.write(broker, &mut state, vec![Change::HandOver(HandOver::Moved)])?;
        }
        return Ok(has_read || is_moved);
    }
    let messages = ReadMessages::of_entries(broker, subscription, &entries).await;
    let group = subscription.group.clone();
    let retries = broker.run_blocking(move |broker| broker.pull_retry_topic(&group)).await?;
    broker.log.store.check_reserve(AppendPriority::Delivery, 0)?;
    let mut state = subscription.lock();
    let (mut changes, mut copies) = (Vec::new(), Vec::new());
    // An entry that has changed meanwhile goes in the next step, and the later ones must not pass it.
    for (id, entry) in entries.iter().take_while(|(id, entry)| state.scheduler.get(*id) == Some(entry)) {
        match messages.get(entry.place) {
            EntryMessage::Found(stored) => {
                let copy = copy_for(broker, stored, &retries.topic_name, QueueId(0), entry.failed_attempts);
                let mut properties = copy.parsed_properties();
                properties.set(name::RETRY_TOPIC, subscription.topic.clone());
                copies.push(Message { properties: properties.encode(), ..copy });
            }
            EntryMessage::Unreadable if !entry.state.is_dead() => break,
            EntryMessage::Unreadable | EntryMessage::Gone => {}
        }
        changes.push(Change::Remove(*id));
    }
    Ok(subscription.write_with_copies(broker, &mut state, changes, copies)?.is_some())
}
