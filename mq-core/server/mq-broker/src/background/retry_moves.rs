//! Moves a group's retries to the topic that its consumers read. Consumers that pull read `%RETRY%group`, and pops read
//! a retry topic for each popped topic. So a group that changes its kind of client would leave its retries behind,
//! including those that still wait for their time.
//!
//! Nothing moves while a group has consumers of both kinds. The group's offset passes a retry once its copy is
//! committed, so a crash can only deliver it twice.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use mq_net::LogThrottle;
use mq_protocol::body::RequestMode;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_protocol::pop::normal_topic;
use mq_protocol::properties::name;
use mq_protocol::record::Message;
use mq_protocol::topic;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::broker::Broker;
use crate::broker::dead_letters::{RangeRead, consumed_topic};
use crate::delivery::pop::GroupQueue;
use crate::delivery::scheduler::HandOver;
use crate::error::BrokerError;

const INTERVAL: Duration = Duration::from_secs(1);
/// The search for retries that pops have left behind visits every subscription, so it runs in fewer rounds.
const ROUNDS_PER_SEARCH_FOR_PULLS: u64 = 5;
/// Limit of the retries that are moved at a time.
const MAX_MOVED_MESSAGES: usize = 2048;
const NO_TOPIC_ERROR: &str = "the retry names no topic that the group could pop";

pub(crate) async fn run(broker: Arc<Broker>, stop: CancellationToken) {
    stop.run_until_cancelled(Box::pin(move_forever(&broker))).await;
}

async fn move_forever(broker: &Arc<Broker>) {
    static THROTTLE: LazyLock<LogThrottle> = LazyLock::new(LogThrottle::default);
    for round in 0..u64::MAX {
        sleep(INTERVAL).await;
        let with_pulls = round.is_multiple_of(ROUNDS_PER_SEARCH_FOR_PULLS);
        for source in broker.run_blocking(move |broker| stranded_queues(broker, with_pulls)).await {
            if let Err(error) = move_queue(broker, &source).await
                && let Some(suppressed) = THROTTLE.count()
            {
                warn!(%error, topic = %source.topic, suppressed, "retries wait in a topic that their group does not read");
            }
        }
    }
}

/// Returns the queues with retries that the consumers of their group do not read.
fn stranded_queues(broker: &Broker, with_pulls: bool) -> Vec<GroupQueue> {
    let mut topics = Vec::new();
    for group in broker.peers.recent_pops.groups(&broker.peers.held.pops) {
        let retries = topic::retry_topic(&group);
        // A scheduler that is moving its messages there must not get the first ones back before it has moved the last.
        let is_moving =
            broker.schedulers.of_group(&group).iter().any(|it| it.lock().scheduler.hand_over() == HandOver::Moving);
        if !is_moving
            && !broker.pulls_retries(&group)
            && !broker.metadata.is_retry_topic_of_other_group(&retries, &group)
        {
            topics.push((group, retries));
        }
    }
    if with_pulls {
        for (group, subscribed) in broker.peers.clients.subscriptions_beside_retries() {
            let retries = broker.pop_retry_topics(&group, &subscribed);
            // A scheduler first hands its own messages over, which precede those of its overflow queues.
            let is_scheduled = broker.schedulers.get(&group, &subscribed).is_some();
            if !retries.is_empty() && !is_scheduled && only_pulls(broker, &group, &subscribed) {
                topics.extend(retries.into_iter().map(|retries| (group.clone(), retries)));
            }
        }
    }
    let mut stranded = Vec::new();
    for (group, topic) in topics {
        for queue_id in broker.read_queues(&topic) {
            let bounds = broker.log.known_bounds(&topic, queue_id);
            let source = GroupQueue { topic: topic.as_str().into(), group: group.as_str().into(), queue_id };
            if position(broker, &source).max(bounds.min) < bounds.max {
                stranded.push(source);
            }
        }
    }
    stranded
}

/// Java's classic client subscribes in the same way whether it pulls or pops, so only its reads tell.
fn only_pulls(broker: &Broker, group: &str, topic: &str) -> bool {
    let mode = broker.metadata.request_modes.get(topic, group).map(|setting| setting.mode);
    mode.unwrap_or(broker.settings.config.pop.default_mode) == RequestMode::Pull
        && !broker.peers.recent_pops.contains(group, topic)
        && broker.read_queues(topic).any(|queue| broker.metrics.stats.pulled_to(group, topic, queue).is_some())
}

/// Returns the group's next retry in a queue. No consumer would confirm a reset there, so this does.
fn position(broker: &Broker, source: &GroupQueue) -> QueueOffset {
    let (pops, offsets) = (&broker.delivery.pops, &broker.metadata.offsets);
    let _no_pop = pops.lock(source);
    if let Some(to) = offsets.take_redirection(&source.group, &source.topic, source.queue_id) {
        pops.seek_locked(source, to, offsets);
    }
    pops.position(source, offsets).unwrap_or_default()
}

/// Moves all retries that the queue has now, so that a key's messages are not divided between two topics for long.
async fn move_queue(broker: &Arc<Broker>, source: &GroupQueue) -> Result<(), BrokerError> {
    let end = broker.log.queue_bounds(&source.topic, source.queue_id)?.max;
    while move_batch(broker, source).await?.is_some_and(|next| next < end) {}
    Ok(())
}

/// Returns the offset of the next retry. `None`: the queue has no more.
async fn move_batch(broker: &Arc<Broker>, source: &GroupQueue) -> Result<Option<QueueOffset>, BrokerError> {
    broker.replication.check_replicas()?;
    broker.metadata.offsets.admit(&source.group, &source.topic, source.queue_id)?;
    let bounds = broker.log.queue_bounds(&source.topic, source.queue_id)?;
    let shared = source.clone();
    let from = broker.run_blocking(move |broker| position(broker, &shared)).await.max(bounds.min);
    let batch =
        RangeRead::span(&source.topic, source.queue_id, from..bounds.max, MAX_MOVED_MESSAGES).run(broker).await?;
    let next = batch.next.unwrap_or(bounds.max);
    let shared = source.clone();
    let appending = broker.run_blocking(move |broker| -> Result<LogOffset, BrokerError> {
        let oldest = batch.messages.first().map(|stored| stored.log_offset);
        let mut copies = Vec::new();
        for stored in batch.messages {
            copies.push([copy(broker, &shared, stored.message)?]);
        }
        if !copies.is_empty() {
            broker.log.store.append_deliveries(&copies, || oldest)?;
        }
        Ok(broker.log.store.end())
    });
    broker.log.wait_for_commit(appending.await?).await?;
    let shared = source.clone();
    broker.run_blocking(move |broker| advance(broker, &shared, next)).await;
    Ok(Some(next).filter(|next| (from.plus(1)..bounds.max).contains(next)))
}

fn advance(broker: &Broker, source: &GroupQueue, next: QueueOffset) {
    let (pops, offsets) = (&broker.delivery.pops, &broker.metadata.offsets);
    let _no_pop = pops.lock(source);
    // The group or its topic may have been deleted meanwhile, with its offsets.
    let exists = broker.metadata.topics.get(&source.topic).is_some();
    if exists && pops.position(source, offsets).is_none_or(|position| position < next) {
        pops.seek_locked(source, next, offsets);
    }
}

/// Returns the retry for the other kind of consumer, with the attempts that it has used.
fn copy(broker: &Broker, source: &GroupQueue, message: Message) -> Result<Message, BrokerError> {
    let group: &str = &source.group;
    let is_for_pops = source.topic.strip_prefix(topic::RETRY_PREFIX) == Some(group);
    let origin = if is_for_pops { consumed_topic(group, &message) } else { normal_topic(&source.topic, group) };
    let origin = origin.to_owned();
    let mut properties = message.parsed_properties();
    properties.set(name::RETRY_TOPIC, origin.as_str());
    properties.remove(name::WAITING_FROM);
    let store_host = broker.log.store_host;
    let copy = Message { queue_id: QueueId(0), store_host, prepared_transaction_offset: LogOffset::ZERO, ..message };
    let retries = if !is_for_pops {
        broker.pull_retry_topic(group)?
    } else if !topic::is_retry(&origin) && broker.metadata.topic(&origin).is_ok() {
        broker.pop_retry_topic(group, &origin)?
    } else {
        properties.set_handler_error(NO_TOPIC_ERROR);
        return broker.dead_letter(group, &origin, Message { properties: properties.encode(), ..copy });
    };
    Ok(Message { topic: retries.topic_name.as_str().into(), properties: properties.encode(), ..copy })
}
