//! Applies each topic's retention: it raises the first offsets of the topic's queues, and deletes nothing. The log and
//! the archive interleave all topics, so the bytes go later, with their file or part. The archive's default retention
//! stops at a queue's first needed message.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::topic;
use mq_store::BoundaryType;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::unread;
use crate::broker::needed::NeededMessages;
use crate::broker::retention_state::warning_period;
use crate::broker::topic_expiry::{ArchivedStoreTimes, TopicExpiry};
use crate::broker::{Broker, Log};
use crate::error::BrokerError;

/// A round reads from every queue that has old messages, so it runs once in so many rounds of the files' retention.
const CLEAN_INTERVALS_PER_ROUND: u32 = 6;
/// Limit of the archived messages that a round reads for their store times.
const MAX_FETCHED_TIMES: usize = 64;

/// Topics with their numbers of queues.
type Topics = Arc<[(String, u32)]>;

pub(crate) async fn run(broker: Arc<Broker>, stop: CancellationToken) {
    let pause = broker.settings.config.clean_interval.max(Duration::from_millis(10)) * CLEAN_INTERVALS_PER_ROUND;
    let rounds = async {
        // The first complete round only finds again what had expired before the start.
        let mut counts_unread = false;
        loop {
            match update_expiry(&broker, counts_unread).await {
                Ok(()) => counts_unread = true,
                Err(error) => warn!(%error, "expired messages of some topics stay readable; this will be retried"),
            }
            if broker.log.archive.is_some()
                && let Err(error) = update_archived_times(&broker).await
            {
                warn!(%error, "the age of some groups' archived backlog is unknown; this will be retried");
            }
            sleep(pause).await;
        }
    };
    stop.run_until_cancelled(rounds).await;
}

async fn update_expiry(broker: &Arc<Broker>, counts_unread: bool) -> Result<(), BrokerError> {
    let former = broker.log.topic_expiry.load_full();
    let mut table = HashMap::new();
    let mut outcome = Ok(());
    let by_retention = broker.run_blocking(topics_by_retention).await;
    // The time comes first, so that no message can expire that was stored after the search for needed ones.
    let now = broker.log.retention_clock.now(&*broker.clock, broker.settings.live().file_reserved_time);
    let needed = match broker.log.archive {
        Some(_) => broker.run_blocking(Broker::needed_messages).await?,
        None => NeededMessages::none(),
    };
    for (retention, topics) in by_retention {
        let mut found = [Vec::new(), Vec::new()];
        for (ends, age) in found.iter_mut().zip([retention, retention - warning_period(retention)]) {
            match ends_before(broker, &topics, now.minus(age)).await {
                Ok(read) => *ends = read,
                Err(error) => outcome = Err(error),
            }
        }
        let [expired, expiring] = found;
        for (index, (name, queues)) in topics.iter().enumerate() {
            let mut expiry = next_expiry(former.get(name), retention, expired.get(index), expiring.get(index));
            if broker.is_kept_topic(name) {
                let first = |queue| Some((queue, needed.in_queue(name, queue)?.first()?.start));
                let firsts = (0..*queues).map(QueueId).filter_map(first);
                let held = firsts.filter(|(queue, first)| *first < expiry.past_retention(*queue)).collect();
                expiry.needed_from = Some(held);
            }
            if broker.log.archive.is_some() && broker.delivery.lite.get(name).is_some() {
                match log_end_below(broker, name.clone(), expiry.expiring.clone()).await {
                    Ok(end) => expiry.lite_expiring = expiry.lite_expiring.max(end),
                    Err(error) => outcome = Err(error),
                }
            }
            if expiry.expired.iter().chain(&expiry.expiring).any(|offset| *offset > QueueOffset::ZERO) {
                table.insert(name.clone(), expiry);
            }
        }
    }
    if table != *former {
        let publish = move |broker: &Broker| {
            if counts_unread {
                unread::record_expired_by_topic(broker, &table);
            }
            broker.log.topic_expiry.store(Arc::new(table));
        };
        broker.run_blocking(publish).await;
    }
    outcome
}

/// Returns a place in the log right after the last of a topic's messages that lie below these offsets of its queues.
async fn log_end_below(broker: &Arc<Broker>, topic: String, ends: Vec<QueueOffset>) -> Result<LogOffset, BrokerError> {
    let mut log_end = LogOffset::ZERO;
    for (queue, end) in (0..).map(QueueId).zip(ends) {
        if end <= broker.log.known_bounds(&topic, queue).min {
            continue;
        }
        let topic = topic.clone();
        let read = move |broker: &Broker| broker.log.message_in_queue(&topic, queue, QueueOffset(end.0 - 1));
        let last = broker.run_blocking(read).await?.wait().await?;
        log_end = last.map_or(log_end, |last| log_end.max(last.log_offset.plus(1)));
    }
    Ok(log_end)
}

/// System topics have no retention of their own. Without a tier, neither has a topic without `reserve.time`.
fn topics_by_retention(broker: &Broker) -> BTreeMap<Duration, Topics> {
    let topics = &broker.metadata.topics;
    // A new replica gets its group's settings before the topics, so they are read after a topic is found.
    let default = || broker.log.archive.is_some().then(|| broker.settings.live().archive_retention());
    let mut by_retention: BTreeMap<Duration, Vec<(String, u32)>> = BTreeMap::new();
    for name in broker.log.store.topics().iter().filter(|name| !topic::is_system(name)) {
        if let Some(config) = topics.get(name)
            && let Some(retention) = topics.reserve_time(name).or_else(default)
        {
            let queues = config.read_queue_nums.max(config.write_queue_nums);
            by_retention.entry(retention).or_default().push((name.to_string(), queues));
        }
    }
    by_retention.into_iter().map(|(retention, topics)| (retention, topics.into())).collect()
}

/// Returns for each topic and queue an offset below which all messages are older than `time`.
async fn ends_before(
    broker: &Arc<Broker>,
    topics: &Topics,
    time: UnixMillis,
) -> Result<Vec<Vec<QueueOffset>>, BrokerError> {
    let shared = topics.clone();
    if let Some(ends) = broker.run_blocking(move |broker| local_ends_before(&broker.log, &shared, time)).await {
        return Ok(ends);
    }
    let Some(archive) = &broker.log.archive else { return Ok(Vec::new()) };
    let ends = archive.queue_ends_before(time).await?;
    let ends: HashMap<_, _> = ends.iter().map(|(topic, queue, end)| ((topic.as_str(), *queue), *end)).collect();
    Ok(for_each_queue(topics, |topic, queue| {
        // The parts that had these messages may be deleted already.
        let deleted = archive.queue_bounds(topic, queue).ok().flatten().map_or(QueueOffset::ZERO, |bounds| bounds.min);
        let deleted = deleted.min(broker.log.store.queue_bounds(topic, queue).min);
        ends.get(&(topic, queue)).copied().unwrap_or_default().max(deleted)
    }))
}

/// `None`: the store has nothing that old.
fn local_ends_before(log: &Log, topics: &[(String, u32)], time: UnixMillis) -> Option<Vec<Vec<QueueOffset>>> {
    let begins_earlier = || log.first_local_time().map_or(log.archive.is_none(), |first| first < time);
    // A queue with a damaged record keeps its former offset.
    let end =
        |topic: &str, queue| log.store.offset_by_time(topic, queue, time, BoundaryType::Lower).unwrap_or_default();
    // The search takes the messages of a segment that is removed meanwhile for old ones.
    begins_earlier().then(|| for_each_queue(topics, end)).filter(|_| begins_earlier())
}

fn for_each_queue(topics: &[(String, u32)], offset: impl Fn(&str, QueueId) -> QueueOffset) -> Vec<Vec<QueueOffset>> {
    topics.iter().map(|(topic, queues)| (0..*queues).map(|queue| offset(topic, QueueId(queue))).collect()).collect()
}

/// Returns a topic's expiry after a round has found these offsets. `None`: the round has failed to read them.
fn next_expiry(
    former: Option<&TopicExpiry>,
    retention: Duration,
    expired: Option<&Vec<QueueOffset>>,
    expiring: Option<&Vec<QueueOffset>>,
) -> TopicExpiry {
    // The archive knows coarser times than the store, and must not bring messages back. A longer retention may.
    let kept = former.filter(|former| former.retention >= retention);
    TopicExpiry {
        retention,
        expired: highest(expired, kept.map(|kept| &kept.expired)),
        needed_from: None,
        expiring: highest(expiring, kept.map(|kept| &kept.expiring)),
        lite_expiring: kept.map_or(LogOffset::ZERO, |kept| kept.lite_expiring),
    }
}

/// Returns the higher offset of each queue.
fn highest(one: Option<&Vec<QueueOffset>>, other: Option<&Vec<QueueOffset>>) -> Vec<QueueOffset> {
    let lists = || one.into_iter().chain(other);
    let queues = lists().map(Vec::len).max().unwrap_or(0);
    (0..queues).map(|queue| lists().filter_map(|list| list.get(queue).copied()).max().unwrap_or_default()).collect()
}

/// Reads the store times of the archived messages at which groups stand, so that a scrape needs no request.
async fn update_archived_times(broker: &Arc<Broker>) -> Result<(), BrokerError> {
    let former = broker.log.archived_times.load_full();
    let mut times = ArchivedStoreTimes::new();
    let mut fetches = 0;
    let mut outcome = Ok(());
    for (key, offset) in broker.run_blocking(archived_positions).await {
        let mut time =
            times.get(&key).into_iter().chain(former.get(&key)).find_map(|known| known.get(&offset).copied());
        if time.is_none() && fetches < MAX_FETCHED_TIMES && outcome.is_ok() {
            fetches += 1;
            match broker.log.fetch(&key.0, key.1, offset).await {
                Ok(fetched) => time = fetched.first_store_time(),
                Err(error) => outcome = Err(error),
            }
        }
        times.entry(key).or_default().extend(time.map(|time| (offset, time)));
    }
    broker.log.archived_times.store(Arc::new(times));
    outcome
}

/// Returns the groups' oldest unconsumed messages that are archived. The order is random, so that each gets its turn.
fn archived_positions(broker: &Broker) -> Vec<((String, QueueId), QueueOffset)> {
    let mut positions = Vec::new();
    for (key, queues) in broker.metadata.offsets.snapshot_without_lite().offset_table {
        let Some((topic, group)) = key.split_once('@').filter(|(topic, _)| !topic::is_system(topic)) else { continue };
        for (queue, offset) in queues {
            let queue = QueueId(queue);
            let consumed = QueueOffset(offset.saturating_sub(broker.popped_before_offset(group, topic, queue)));
            let consumed = consumed.max(broker.log.known_bounds(topic, queue).min);
            if broker.log.has_left_queue(topic, queue, consumed) {
                positions.push(((topic.to_owned(), queue), consumed));
            }
        }
    }
    fastrand::shuffle(&mut positions);
    positions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_offsets_fall_only_when_the_retention_grows() {
        let former = next_expiry(None, Duration::from_secs(1), Some(&vec![QueueOffset(5); 2]), None);
        for (seconds, found, expected) in [
            (0, None, [5, 5]),
            (1, Some([4, 6]), [5, 6]),
            (1, None, [5, 5]),
            (2, Some([4, 6]), [4, 6]),
            (2, None, [0, 0]),
        ] {
            let found = found.map(|offsets| offsets.map(QueueOffset).to_vec());
            let next = next_expiry(Some(&former), Duration::from_secs(seconds), found.as_ref(), None);
            assert_eq!([0, 1].map(|queue| next.expired(QueueId(queue)).0), expected, "{seconds} s, {found:?}");
        }
    }
}
