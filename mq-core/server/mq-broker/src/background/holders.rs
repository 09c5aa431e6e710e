//! Finds the groups that hold messages beyond the retention, and keeps room for the acknowledgements of backlogs.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use mq_protocol::body::RequestMode;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_protocol::retention::HeldMessages;
use mq_protocol::topic;
use mq_store::ReadError;

use crate::broker::Broker;
use crate::broker::holders::{AckShortage, Holder};
use crate::broker::needed::{NeededMessages, UnfinishedRange};
use crate::offset_range::{self, ALL_OFFSETS};

/// What the log takes to pop and acknowledge a message alone: two records, with their entries in queues and the index.
const POP_RECORD_BYTES: u64 = 1024;

/// Returns the holders, with the most bytes first. The log's files below `expired_until` have expired.
pub(super) fn find(
    broker: &Broker,
    needed: &NeededMessages,
    expired_until: LogOffset,
) -> Result<Vec<Holder>, ReadError> {
    let mut holders = Vec::new();
    for (group, ranges) in &needed.of_groups {
        let mut topics: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
        for UnfinishedRange { topic, queue, offsets } in ranges {
            let end = first_unexpired(broker, topic, *queue, offsets.start, expired_until)?.min(offsets.end);
            if offsets.start < end {
                let count = end.0 - offsets.start.0;
                let (messages, bytes) = topics.entry(topic).or_default();
                *messages += count;
                *bytes += count * typical_bytes(broker, topic, *queue, offsets.start)?;
            }
        }
        if !topics.is_empty() {
            let held = |(topic, (messages, bytes)): (&str, _)| HeldMessages {
                topic: topic.to_owned(),
                messages,
                bytes,
                is_abandoned: is_abandoned(broker, group, topic),
            };
            holders.push(Holder { group: group.clone(), topics: topics.into_iter().map(held).collect() });
        }
    }
    holders.sort_by_key(|holder| Reverse(holder.bytes()));
    Ok(holders)
}

/// Returns true if a group has connected consumers, and none of them subscribes to this topic of users.
fn is_abandoned(broker: &Broker, group: &str, topic: &str) -> bool {
    !topic::is_retry_or_dead_letter(topic)
        && broker.peers.clients.consumer(group, |members| members.subscription(topic).is_none()) == Some(true)
}

/// Returns the first offset of a queue whose retention is not over, or any offset up to `from` if it is before that.
fn first_unexpired(
    broker: &Broker,
    topic: &str,
    queue: QueueId,
    from: QueueOffset,
    expired_until: LogOffset,
) -> Result<QueueOffset, ReadError> {
    let log = &broker.log;
    if log.archive.is_some() {
        return Ok(log.topic_expiry.load().get(topic).map_or(QueueOffset::ZERO, |expiry| expiry.past_retention(queue)));
    }
    let from = from.max(log.store.queue_bounds(topic, queue).min);
    if expired_until <= log.store.min_local() {
        return Ok(from);
    }
    Ok(from.plus(log.store.count_below(topic, queue, from, expired_until)?))
}

/// Returns the size of a message near this offset, without reading the archive. It is 0 if the broker has none.
fn typical_bytes(broker: &Broker, topic: &str, queue: QueueId, offset: QueueOffset) -> Result<u64, ReadError> {
    let log = &broker.log;
    if let Some((_, pack)) = log.carried.first_range(topic, queue, offset..ALL_OFFSETS.end) {
        return Ok(pack.bytes_of(1));
    }
    let local = offset.max(log.store.queue_bounds(topic, queue).min);
    Ok(log.store.entry(topic, queue, local)?.map_or(0, |entry| entry.size.into()))
}

/// A group that pops writes to the log while it catches up, and those records lie behind the rest of its backlog. If
/// they did not fit, neither could be deleted. So sends end while `room`, in bytes, is still enough for them.
pub(super) fn ack_shortage(broker: &Broker, needed: &NeededMessages, room: u64) -> Option<AckShortage> {
    let unread = |ranges: &[UnfinishedRange]| -> u64 {
        let unread = ranges.iter().filter(|range| !topic::is_dead_letter(&range.topic));
        unread.map(|range| offset_range::length(&range.offsets)).sum()
    };
    let reserve = |backlogs: &[(_, u64)]| backlogs.iter().map(|(_, count)| count * POP_RECORD_BYTES).sum::<u64>();
    let mut backlogs: Vec<_> = needed.of_groups.iter().map(|(group, ranges)| (group, unread(ranges))).collect();
    if reserve(&backlogs) > room {
        backlogs.retain(|(group, _)| may_pop(broker, group));
    }
    let &(group, messages) = backlogs.iter().max_by_key(|(_, messages)| *messages)?;
    let reserved_bytes = reserve(&backlogs);
    (reserved_bytes > room).then(|| AckShortage { group: group.clone(), messages, reserved_bytes })
}

/// A stopped group does not say how it consumes. One that has pulled its retry topic, and shows no sign of pops, pulls.
fn may_pop(broker: &Broker, group: &str) -> bool {
    let metadata = &broker.metadata;
    let of_pulls = topic::retry_topic(group);
    metadata.offsets.queue_offsets(group, &of_pulls).is_empty()
        || broker.retry_topics(group).iter().any(|name| *name != of_pulls)
        || metadata.request_modes.of_group(group).values().any(|setting| setting.mode == RequestMode::Pop)
}
