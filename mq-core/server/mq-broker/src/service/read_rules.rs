//! Rules that pulls and pops share: where a group begins in a queue, the limits of one response, and whether messages
//! may have to be read from disk.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::body::{MessageModel, Subscription, SubscriptionGroupConfig, TopicConfig, perm};
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_protocol::topic;
use mq_store::{BoundaryType, PullLimits, ReadError};
use tokio::time::Instant;

use crate::broker::{Broker, Log, LogRead, Settings};
use crate::config::LiveConfig;
use crate::error::BrokerError;
use crate::limits::MAX_EXPRESSION_BYTES;
use crate::tables::groups::ConsumeStart;
use crate::tables::offsets::OffsetTable;
use crate::tables::topics::TopicTable;

/// A read that waits for a drained broker is tried again after this time.
const PREDECESSOR_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The settings that [`admit_read`] has looked up. The caller decides whether a missing one is an error.
pub(crate) struct GroupAndTopicConfigs {
    pub(crate) group: Result<Arc<SubscriptionGroupConfig>, BrokerError>,
    pub(crate) topic: Result<Arc<TopicConfig>, BrokerError>,
}

/// Decides whether a group may read a topic now. Every pull and pop of either protocol, also of lite topics, passes
/// here before it reads, and again whenever it wakes. A new rule of a read belongs here.
pub(crate) fn admit_read(broker: &Broker, group: &str, topic: &str) -> Result<GroupAndTopicConfigs, BrokerError> {
    let Broker { settings, metadata, peers, .. } = broker;
    if !perm::readable(settings.live().permission) {
        return Err(BrokerError::broker_not_readable());
    }
    let configs = GroupAndTopicConfigs { group: metadata.group(group), topic: metadata.topic(topic) };
    if let Ok(config) = &configs.group {
        if !config.consume_enable {
            return Err(BrokerError::group_may_not_consume(group));
        }
        if !config.consume_broadcast_enable
            && peers.clients.consumer(group, |members| members.model) == Some(MessageModel::Broadcasting)
        {
            return Err(BrokerError::group_may_not_broadcast(group));
        }
    } else {
        // A group may pull before it exists, and its name then becomes a label of the metrics.
        topic::check_group(group)?;
    }
    if configs.topic.as_ref().is_ok_and(|config| !perm::readable(config.perm)) {
        return Err(BrokerError::not_readable(topic));
    }
    if metadata.groups.may_read(group, topic) {
        Ok(configs)
    } else {
        Err(BrokerError::group_may_not_read(group, topic))
    }
}

/// Fails if no topic can have this name. Call it before a table keeps the name of a topic that need not exist. The
/// broker's own topics may have names that no client could give to one.
pub(super) fn check_topic_name(topics: &TopicTable, name: &str) -> Result<(), BrokerError> {
    if topics.get(name).is_none() {
        topic::check_topic(name)?;
    }
    Ok(())
}

/// Holds an ordered read while a drained broker may have earlier messages of the same keys for this group. The error
/// is the time at which to try again.
pub(super) fn check_predecessor(
    broker: &Broker,
    group: &str,
    topic: &str,
    is_ordered: impl FnOnce() -> bool,
) -> Result<(), Instant> {
    let Some(name) = broker.metadata.cluster.predecessor() else { return Ok(()) };
    if topic::is_system_group(group) || !is_ordered() {
        return Ok(());
    }
    let progress = broker.leader_state.drain.predecessor.lock();
    if progress.name == name && progress.finished.get(topic).is_none_or(|groups| groups.contains(group)) {
        return Ok(());
    }
    Err(Instant::now() + PREDECESSOR_RETRY_DELAY)
}

/// Fails if a filter is too long for a held request to keep it.
pub fn check_filter_size(expression: &str) -> Result<(), BrokerError> {
    if expression.len() > MAX_EXPRESSION_BYTES {
        return Err(BrokerError::expression_too_long(expression.len(), MAX_EXPRESSION_BYTES));
    }
    Ok(())
}

/// Returns the subscription of a request that carries its own filter.
pub(super) fn subscription(topic: &str, filter_type: &str, expression: &str) -> Result<Subscription, BrokerError> {
    check_filter_size(expression)?;
    Ok(Subscription { expression_type: filter_type.to_owned(), ..Subscription::tags(topic, expression, 0) })
}

/// Returns where a group without an offset starts in this queue. Reads the log.
pub(crate) fn start_offset(
    log: &Log,
    start: ConsumeStart,
    topic: &str,
    queue: QueueId,
) -> Result<LogRead<QueueOffset>, BrokerError> {
    match start {
        // A group must read all messages of its own retry topic.
        ConsumeStart::Last(time) | ConsumeStart::Time(time) if !topic::is_retry(topic) => {
            log.offset_by_time(topic, queue, time, BoundaryType::Lower)
        }
        _ => Ok(LogRead::Local(log.queue_bounds(topic, queue)?.min)),
    }
}

/// Sets the offset of a group unless it has one in this queue, and returns the one that counts.
pub(crate) fn begin(
    offsets: &OffsetTable,
    group: &str,
    topic: &str,
    queue: QueueId,
    offset: QueueOffset,
) -> Result<QueueOffset, BrokerError> {
    offsets.admit(group, topic, queue)?;
    Ok(offsets.begin(group, topic, queue, offset))
}

/// Returns the first offset of a young queue: an empty one, or one whose first message is local and may be in memory.
/// Apache 5.5.0 looks at offset 0, but our queues continue their offsets when a topic is deleted and created again.
pub(crate) fn young_queue_start(log: &Log, topic: &str, queue: QueueId) -> Result<Option<QueueOffset>, BrokerError> {
    // An empty queue needs a start offset, too. Otherwise the client would ask for the queue's end in a second request,
    // and skip a message that arrives between the two.
    if let Ok(bounds) = log.queue_bounds(topic, queue)
        && bounds.min == bounds.max
    {
        return Ok(Some(bounds.max));
    }
    let start = log.store.queue_bounds(topic, queue).min;
    let is_first = start == log.deletions.deleted_below(topic, queue) || log.store.has_first_message(topic, queue)?;
    if !is_first || start != log.known_bounds(topic, queue).min {
        return Ok(None);
    }
    let first = log.store.entry(topic, queue, start)?.filter(|first| first.log_offset >= log.store.min_local());
    let is_young = first.is_some_and(|first| !is_far_behind(log, first.log_offset));
    Ok(is_young.then_some(start))
}

/// Returns true if the data at this position may be on disk only.
pub(crate) fn is_far_behind(log: &Log, at: LogOffset) -> bool {
    at < log.cold_below()
}

/// Returns the limits of one response from this queue offset on. They depend on whether the messages come from the
/// disk.
pub(crate) fn transfer_limits(
    settings: &Settings,
    log: &Log,
    topic: &str,
    queue: QueueId,
    from: QueueOffset,
) -> Result<PullLimits, ReadError> {
    let LiveConfig { transfer_in_memory, transfer_on_disk, .. } = *settings.live();
    if transfer_in_memory == transfer_on_disk {
        return Ok(transfer_in_memory);
    }
    let from_disk = log.store.log_offset(topic, queue, from)?.is_some_and(|at| is_far_behind(log, at));
    Ok(if from_disk { transfer_on_disk } else { transfer_in_memory })
}
