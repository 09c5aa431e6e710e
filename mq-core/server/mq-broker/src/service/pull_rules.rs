//! The rules of a pull, and its read: a typed header comes in, messages as they are in the log go out.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ByteString;
use mq_protocol::body::{MASTER_ID, Subscription, SubscriptionGroupConfig};
use mq_protocol::header::PullMessage;
use mq_protocol::ids::QueueOffset;
use mq_protocol::sys_flag::pull as flag;
use mq_store::{PullLimits, PullStatus, PulledRecords, ReadError};

use super::read_rules::{check_filter_size, check_restrictions, is_far_behind, transfer_limits};
use crate::broker::role::RoleState;
use crate::broker::{Broker, Log, PeerRegistries, QueueRead, QueueReader, Settings};
use crate::error::BrokerError;
use crate::limits::{MAX_PULL_BYTES, MAX_PULL_MESSAGES};
use crate::peers::pending_pull::QueueReadRequest;
use crate::peers::selector::{self, MessageSelector};
use crate::tables::offsets::{ConsumerConnectionId, OffsetCommit, RewindPolicy};

/// The hold if long polling is switched off, and at a slave, whose master may have more.
const SHORT_HOLD: Duration = Duration::from_secs(1);

/// The outcome of a pull that passed every rule.
pub(super) enum PullPlan {
    Read(QueueReadRequest),
    /// The reader must continue at another offset.
    Moved {
        to: QueueOffset,
        reason: OffsetMovedReason,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OffsetMovedReason {
    /// An operator moved the group.
    Reset,
    /// The offset is negative. Tools ask for offset -1. Like any offset below the first, it moves to the first.
    TooSmall,
}

/// Checks a pull, and commits the offset that it may carry.
pub(super) fn accept(
    broker: &Broker,
    consumer: ConsumerConnectionId,
    header: &PullMessage,
) -> Result<PullPlan, BrokerError> {
    let group_config = check(broker, header)?;
    let selector = selector(&broker.settings, &broker.peers, header)?;
    let PullMessage { consumer_group: group, topic, queue_id, .. } = header;
    if let Some(to) = broker.metadata.offsets.note_pull(group, topic, *queue_id, consumer, header.queue_offset) {
        return Ok(PullPlan::Moved { to, reason: OffsetMovedReason::Reset });
    }
    if header.sys_flag & flag::COMMIT_OFFSET != 0
        && let Ok(offset) = u64::try_from(header.commit_offset)
        // A group that nobody created must not add to the table of offsets and its file.
        && group_config.is_some()
    {
        let end = broker.log.store.queue_bounds(&header.topic, header.queue_id).max;
        let commit = OffsetCommit { consumer, offset: QueueOffset(offset), rewind: RewindPolicy::Never };
        // The response to a pull has no field for the outcome of its commit.
        let _ = broker.metadata.offsets.commit_for_consumer(group, topic, *queue_id, commit, end);
    }
    let Ok(queue_offset) = u64::try_from(header.queue_offset) else {
        let to = broker.log.queue_bounds(&header.topic, header.queue_id)?.min;
        return Ok(PullPlan::Moved { to, reason: OffsetMovedReason::TooSmall });
    };
    let wanted = PullLimits {
        messages: usize::try_from(header.max_msg_nums).unwrap_or(0).clamp(1, MAX_PULL_MESSAGES),
        bytes: header
            .max_msg_bytes
            .and_then(|bytes| usize::try_from(bytes).ok())
            .unwrap_or(MAX_PULL_BYTES)
            .min(MAX_PULL_BYTES),
    };
    let broker_if_behind = broker_if_behind(&broker.settings, &broker.replication.role, group_config.as_deref());
    let default_group =
        || Arc::new(SubscriptionGroupConfig { group_name: group.to_string(), ..SubscriptionGroupConfig::default() });
    Ok(PullPlan::Read(QueueReadRequest {
        group: group_config.unwrap_or_else(default_group),
        // Copied, because a held pull must not keep its receive buffer.
        topic: ByteString::from(&*header.topic),
        queue_id: header.queue_id,
        from: QueueOffset(queue_offset),
        wanted,
        selector,
        reader: broker.metrics.stats.reader(&header.consumer_group, &header.topic, &*broker.clock),
        broker_if_behind,
    }))
}

/// Returns the broker that should read old messages from its disk for this group.
fn broker_if_behind(settings: &Settings, role: &RoleState, group: Option<&SubscriptionGroupConfig>) -> u64 {
    match role {
        RoleState::Master(master) if master.replicas() > 1 && settings.live().slave_reads => {
            group.map_or(MASTER_ID, |group| group.which_broker_when_consume_slowly)
        }
        RoleState::Master(_) | RoleState::Replica(_) => MASTER_ID,
        RoleState::Slave(_) => settings.config.replication.broker_id,
    }
}

/// Returns the broker for the reader's next pull.
pub(super) fn next_broker(log: &Log, read: &QueueReadRequest, pulled: &PulledRecords) -> u64 {
    let is_behind = pulled.next < pulled.max && pulled.starts.last().is_some_and(|at| is_far_behind(log, *at));
    if is_behind { read.broker_if_behind } else { MASTER_ID }
}

/// Checks the rules before the store is read. Returns the settings of the reader's group, if that exists.
fn check(broker: &Broker, header: &PullMessage) -> Result<Option<Arc<SubscriptionGroupConfig>>, BrokerError> {
    let Broker { settings, metadata, peers, .. } = broker;
    let configs = check_restrictions(settings, metadata, &peers.clients, &header.consumer_group, &header.topic)?;
    let group = match configs.group {
        // If groups are created automatically, a consumer may pull before its first heartbeat.
        Err(_) if settings.live().auto_create_group && carried_expression(header).is_some() => None,
        group => Some(group?),
    };
    let topic = configs.topic?;
    if header.queue_id.0 >= topic.read_queue_nums {
        return Err(BrokerError::no_such_queue(&header.topic, header.queue_id.0 as i32, topic.read_queue_nums));
    }
    Ok(group)
}

/// Returns the consumer's filter: the newest one from its group's heartbeats and the request itself.
fn selector(
    settings: &Settings,
    peers: &PeerRegistries,
    header: &PullMessage,
) -> Result<Arc<MessageSelector>, BrokerError> {
    let carried = carried_expression(header);
    if let Some(expression) = carried.filter(|_| header.sys_flag & flag::SUBSCRIPTION != 0) {
        return inline_selector(settings, peers, header, expression);
    }
    let Some(known) = peers.clients.subscription(&header.consumer_group, &header.topic) else {
        let expression = carried.ok_or_else(|| BrokerError::not_subscribed(&header.consumer_group, &header.topic))?;
        return inline_selector(settings, peers, header, expression);
    };
    // A heartbeat may omit the version, although pulls have it.
    if known.sub_version != 0 && known.sub_version < header.sub_version {
        let rejection = || BrokerError::subscription_not_latest(&header.consumer_group, &header.topic);
        return inline_selector(settings, peers, header, carried.ok_or_else(rejection)?);
    }
    check_filter_enabled(settings, &known)?;
    if !known.is_usable() {
        let reason = selector::compile(&known).err().map(|error| error.to_string()).unwrap_or_default();
        return Err(BrokerError::no_filter(&header.consumer_group, &header.topic, &reason));
    }
    Ok(known)
}

/// Returns the filter of a pull whose subscription no heartbeat has brought.
///
/// Java's consumer skips a heartbeat while another one is in flight. The next one brings the subscription up to 30 s
/// later. Its pulls have the subscription's type and version, but not the tags. They get every message, because clients
/// filter by tags again. No client filters by SQL92 itself. Go's consumer writes version 0, and TAG whatever it
/// subscribed with.
fn carried_expression(header: &PullMessage) -> Option<&str> {
    let expression = header.subscription.as_deref().unwrap_or_default();
    if header.sys_flag & flag::SUBSCRIPTION != 0 || !expression.is_empty() {
        return Some(expression);
    }
    let by_tags = header.expression_type.as_deref().is_none_or(|kind| kind.is_empty() || kind == Subscription::TAG);
    (by_tags && header.sub_version > 0).then_some(Subscription::ALL)
}

fn inline_selector(
    settings: &Settings,
    peers: &PeerRegistries,
    header: &PullMessage,
    expression: &str,
) -> Result<Arc<MessageSelector>, BrokerError> {
    check_filter_size(expression)?;
    let mut inline = Subscription::tags(&header.topic, expression, header.sub_version);
    inline.expression_type = header.expression_type.as_deref().unwrap_or(Subscription::TAG).to_owned();
    check_filter_enabled(settings, &inline)?;
    Ok(Arc::new(peers.filters.select(inline)?))
}

pub(super) fn check_filter_enabled(settings: &Settings, subscription: &Subscription) -> Result<(), BrokerError> {
    if subscription.is_tag() || settings.live().property_filter {
        Ok(())
    } else {
        Err(BrokerError::filter_unsupported())
    }
}

/// Returns true if reading the queue may wait for the disk: on its first read after a start, or if the filter reads
/// records far behind the end of the log.
pub(super) fn may_read_disk(log: &Log, read: &QueueReadRequest) -> Result<bool, ReadError> {
    if !log.store.are_entries_verified(&read.topic, read.queue_id, read.from, read.wanted.messages) {
        return Ok(true);
    }
    if !read.selector.reads_records() {
        return Ok(false);
    }
    let first = log.store.entry(&read.topic, read.queue_id, read.from)?;
    Ok(first.is_some_and(|entry| is_far_behind(log, entry.log_offset)))
}

pub(super) fn hold(settings: &Settings, role: &RoleState, header: &PullMessage) -> Duration {
    if header.sys_flag & flag::SUSPEND == 0 {
        return Duration::ZERO;
    }
    let requested = Duration::from_millis(u64::try_from(header.suspend_timeout_millis).unwrap_or(0));
    let limit =
        if settings.live().long_polling && role.slave().is_none() { settings.config.max_hold } else { SHORT_HOLD };
    requested.min(limit)
}

pub(super) fn lower(one: PullLimits, other: PullLimits) -> PullLimits {
    PullLimits { messages: one.messages.min(other.messages), bytes: one.bytes.min(other.bytes) }
}

fn queue_read(read: &QueueReadRequest, limits: PullLimits) -> QueueRead<'_> {
    QueueRead { topic: &read.topic, queue: read.queue_id, from: read.from, limits, selector: Some(&*read.selector) }
}

/// Selects the messages of a pull. `None`: the read is pending.
pub(super) fn read(
    broker: &Broker,
    reader: &mut QueueReader,
    read: &QueueReadRequest,
) -> Result<Option<PulledRecords>, BrokerError> {
    let Broker { settings, log, .. } = broker;
    let limits = lower(transfer_limits(settings, log, &read.topic, read.queue_id, read.from)?, read.wanted);
    let Some(mut pulled) = reader.select(log, queue_read(read, limits))? else { return Ok(None) };
    if read.from > pulled.max && read.from <= log.store.queue_end(&read.topic, read.queue_id) {
        // The reader comes from a slave, which shows messages a moment before its master does.
        (pulled.status, pulled.next) = (PullStatus::OffsetOverflowOne, read.from);
    }
    note_progress(read, &pulled);
    Ok(Some(pulled))
}

fn note_progress(read: &QueueReadRequest, pulled: &PulledRecords) {
    if let Some(meter) = &read.reader {
        meter.pulled(read.queue_id, pulled.next);
    }
}

/// Returns true if the reader has seen all messages, so that it may wait for more.
pub(super) fn is_at_end(status: PullStatus, from: QueueOffset) -> bool {
    match status {
        PullStatus::OffsetOverflowOne => true,
        PullStatus::NoMessageInQueue | PullStatus::NoMatchedLogicQueue => from == QueueOffset::ZERO,
        _ => false,
    }
}

/// Reads messages from the disk into memory. Returns none that do not match their checksums.
pub(super) fn load(log: &Log, read: &QueueReadRequest, selected: PulledRecords) -> Result<PulledRecords, BrokerError> {
    log.load(queue_read(read, read.wanted), selected).inspect(|pulled| note_progress(read, pulled))
}
