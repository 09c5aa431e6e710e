//! Keeps the states of dead letters up to date on every node, and lets a master import those of an older store.
//!
//! Before the log had states, tools kept them in two ways: the offset of `TOOLS_CONSUMER` closed all dead letters below
//! it, and a later copy in a retry topic showed that one was resent. The import reads both once.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use mq_protocol::compression::inflate;
use mq_protocol::dead_letter::DeadLetterState;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::record::StoredMessage;
use mq_protocol::topic;
use mq_store::BoundaryType;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::broker::Broker;
use crate::broker::dead_letters::{MAX_SCANNED_LETTERS, MessageIdentity, RangeRead, original_topic};
use crate::control::ClosedDeadLetters;
use crate::error::{BrokerError, ErrorKind};

/// Pause after an error, for example on a full disk.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Applies records as they are committed. A master also renews them.
pub(crate) async fn run(broker: Arc<Broker>, stop: CancellationToken) {
    while !stop.is_cancelled() {
        if let Err(error) = broker.run_blocking(catch_up).await {
            warn!(%error, "the states of dead letters are not read or renewed yet; retrying");
            stop.run_until_cancelled(sleep(RETRY_INTERVAL)).await;
        } else {
            stop.run_until_cancelled(broker.dead_letters.committed()).await;
        }
    }
}

fn catch_up(broker: &Broker) -> Result<(), BrokerError> {
    broker.dead_letters.catch_up(&broker.log)?;
    if broker.replication.leads() && broker.dead_letters.is_renewal_due(&broker.log.store) {
        broker.dead_letter_writer().renew()?;
    }
    Ok(())
}

/// Imports the states as soon as this broker leads, so that counts and alerts have them.
pub(crate) async fn run_import(broker: Arc<Broker>, stop: CancellationToken) {
    while let Some(Err(error)) = stop.run_until_cancelled(Box::pin(import(&broker))).await {
        warn!(%error, "closed dead letters of the previous version still count as open; retrying");
        stop.run_until_cancelled(sleep(RETRY_INTERVAL)).await;
    }
}

/// Completes once the states are imported. Only a broker that leads may call it.
pub(crate) async fn import(broker: &Arc<Broker>) -> Result<(), BrokerError> {
    broker.dead_letters.import.get_or_try_init(|| Box::pin(import_all(broker))).await.copied()
}

async fn import_all(broker: &Arc<Broker>) -> Result<(), BrokerError> {
    if broker.dead_letters.is_imported(&broker.log.store) {
        return Ok(());
    }
    let mut found: Option<Vec<ClosedDeadLetters>> = None;
    for group in broker.groups_with_dead_letter_topic() {
        let resent = resent_letters(broker, &group).await?;
        let found = found.get_or_insert_default();
        found.extend(resent);
        let offsets = broker.metadata.offsets.queue_offsets(topic::TOOLS_GROUP, &topic::dead_letter_topic(&group));
        for (queue, offset) in offsets {
            let end = broker.log.store.queue_bounds(&topic::dead_letter_topic(&group), queue).max;
            let ranges = vec![(QueueOffset::ZERO, offset.min(end))];
            found.push(ClosedDeadLetters { group: group.clone(), queue, state: DeadLetterState::Dismissed, ranges });
        }
    }
    Ok(broker.run_blocking(move |broker| broker.dead_letter_writer().import(found)).await?)
}

/// Returns the dead letters of a group behind which one of its retry topics has a copy with all attempts left.
async fn resent_letters(broker: &Arc<Broker>, group: &str) -> Result<Vec<ClosedDeadLetters>, BrokerError> {
    let mut letters: HashMap<MessageIdentity, Vec<(QueueId, QueueOffset, LogOffset)>> = HashMap::new();
    let mut origins = BTreeSet::new();
    let mut oldest = UnixMillis(i64::MAX);
    visit(broker, &topic::dead_letter_topic(group), None, |stored| {
        let place = (stored.message.queue_id, stored.queue_offset, stored.log_offset);
        letters.entry(identity(broker, stored)).or_default().push(place);
        origins.extend(original_topic(&stored.message).map(str::to_owned));
        oldest = oldest.min(stored.store_timestamp);
    })
    .await?;
    if letters.is_empty() {
        return Ok(Vec::new());
    }
    let mut retry_topics = vec![topic::retry_topic(group)];
    for origin in &origins {
        retry_topics.extend(broker.pop_retry_topics(group, origin));
    }
    let mut resent: BTreeMap<QueueId, Vec<(QueueOffset, QueueOffset)>> = BTreeMap::new();
    for retries in &retry_topics {
        visit(broker, retries, Some(oldest), |copy| {
            if copy.message.reconsume_times == 0
                && let Some(places) = letters.get_mut(&identity(broker, copy))
            {
                for (queue, offset, _) in places.extract_if(.., |(_, _, at)| *at < copy.log_offset) {
                    resent.entry(queue).or_default().push((offset, offset.plus(1)));
                }
            }
        })
        .await?;
    }
    let state = DeadLetterState::Resent;
    let closed = |(queue, ranges)| ClosedDeadLetters { group: group.to_owned(), queue, state, ranges };
    Ok(resent.into_iter().map(closed).collect())
}

/// A tool has inflated the body of a dead letter, and may have compressed its copy in another way.
fn identity(broker: &Broker, stored: &StoredMessage) -> MessageIdentity {
    let message = &stored.message;
    let inflated = inflate(message.sys_flag, &message.body, broker.settings.config.max_message_bytes);
    MessageIdentity::new(stored, inflated.as_ref().unwrap_or(&message.body))
}

/// Passes the messages of a topic from a store time on to `each`.
async fn visit(
    broker: &Arc<Broker>,
    topic: &str,
    since: Option<UnixMillis>,
    mut each: impl FnMut(&StoredMessage),
) -> Result<(), BrokerError> {
    for queue in broker.read_queues(topic) {
        let mut next = Some(QueueOffset::ZERO);
        if let Some(time) = since {
            let name = topic.to_owned();
            let search =
                broker.run_blocking(move |broker| broker.log.offset_by_time(&name, queue, time, BoundaryType::Lower));
            next = Some(search.await?.wait().await?);
        }
        while let Some(from) = next {
            let bounds = broker.log.queue_bounds(topic, queue)?;
            let from = from.max(bounds.min);
            let read = RangeRead::span(topic, queue, from..bounds.max, MAX_SCANNED_LETTERS);
            next = match read.run(broker).await {
                Ok(batch) => {
                    batch.messages.iter().for_each(&mut each);
                    batch.next
                }
                // A damaged message must not keep operators from all others. At worst a dead letter stays open.
                Err(error) if error.kind() == ErrorKind::Internal => {
                    warn!(%error, "a message is left out of the search for resent dead letters");
                    Some(from.plus(1))
                }
                Err(error) => return Err(error),
            };
        }
    }
    Ok(())
}
