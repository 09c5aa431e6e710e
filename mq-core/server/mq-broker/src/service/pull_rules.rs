//! Validates a pull and reads its messages, which are returned as they are encoded in the log.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::body::{MASTER_ID, MessageModel, Subscription, SubscriptionGroupConfig};
use mq_protocol::ids::QueueOffset;
use mq_protocol::{ByteString, throttle};
use mq_store::{PullLimits, PullStatus, PulledRecords, ReadError};

use super::PullRequest;
use super::read_rules::{admit_read, is_far_behind, subscription, transfer_limits};
use super::throttle::ReadPermit;
use crate::broker::role::RoleState;
use crate::broker::{Broker, Log, QueueRead, QueueReader, Settings};
use crate::error::BrokerError;
use crate::limits::{MAX_PULL_BYTES, MAX_PULL_MESSAGES};
use crate::peers::clients::GroupTopic;
use crate::peers::connection::Connection;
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
    /// The pull names no offset. Like one whose offset is below the first, it moves to the first.
    TooSmall,
}

/// Checks a pull, and commits the offset that it may carry.
pub(super) fn accept(
    broker: &Broker,
    connection: &Connection,
    request: &PullRequest<'_>,
) -> Result<PullPlan, BrokerError> {
    let group_config = check(broker, request)?;
    let PullRequest { group, topic, queue_id, .. } = *request;
    let member_filter = broker.peers.clients.member_subscription(group, topic, connection.id());
    let selector = selector(broker, request, member_filter.as_ref())?;
    let is_filter_inline = request.filter.overrides_group;
    // A reader whose heartbeats do not name the topic chooses its queues itself, so nobody waits for it.
    if is_filter_inline
        && member_filter.is_some()
        && broker.peers.clients.consumer(group, |group| group.model) == Some(MessageModel::Clustering)
    {
        let key = GroupTopic { group: group.into(), topic: topic.into() };
        broker.peers.register_filter(connection, &key, &selector, broker.clock.uptime())?;
    }
    let own_filter = if is_filter_inline { Some(selector.clone()) } else { member_filter };
    let consumer = ConsumerConnectionId::from(connection.id());
    let asked = request.from.map_or(-1, |from| from.0.cast_signed());
    if let Some(to) = broker.metadata.offsets.note_pull(group, topic, queue_id, consumer, asked) {
        return Ok(PullPlan::Moved { to, reason: OffsetMovedReason::Reset });
    }
    if let Some(offset) = request.commit
        // A group that nobody created must not add to the table of offsets and its file.
        && group_config.is_some()
    {
        let end = broker.log.store.queue_bounds(topic, queue_id).max;
        let commit = OffsetCommit { consumer, offset, rewind: RewindPolicy::Never };
        // The response to a pull has no field for the outcome of its commit.
        let _ = broker.metadata.offsets.commit_for_consumer(group, topic, queue_id, commit, end);
    }
    let Some(from) = request.from else {
        let to = broker.log.queue_bounds(topic, queue_id)?.min;
        return Ok(PullPlan::Moved { to, reason: OffsetMovedReason::TooSmall });
    };
    let wanted = PullLimits {
        messages: request.limits.messages.clamp(1, MAX_PULL_MESSAGES),
        bytes: request.limits.bytes.min(MAX_PULL_BYTES),
    };
    let broker_if_behind = broker_if_behind(&broker.settings, &broker.replication.role, group_config.as_deref());
    let default_group =
        || Arc::new(SubscriptionGroupConfig { group_name: group.to_string(), ..SubscriptionGroupConfig::default() });
    Ok(PullPlan::Read(QueueReadRequest {
        group: group_config.unwrap_or_else(default_group),
        // Copied, because a held pull must not keep its receive buffer.
        topic: ByteString::from(topic),
        queue_id,
        from,
        wanted,
        selector,
        conflict: broker.peers.clients.pull_conflict(group, topic, connection.id(), own_filter.as_ref()),
        own_filter,
        is_filter_inline,
        reader: broker.metrics.stats.reader(group, topic, &*broker.clock),
        broker_if_behind,
    }))
}

/// Returns the broker that should read old messages from its disk for this group.
fn broker_if_behind(settings: &Settings, role: &RoleState, group: Option<&SubscriptionGroupConfig>) -> u64 {
    // Only the master enforces a group's rate limit, so such a group is never sent to a slave.
    if group.is_some_and(|group| group.attributes.contains_key(throttle::RATE)) {
        return MASTER_ID;
    }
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
fn check(broker: &Broker, request: &PullRequest<'_>) -> Result<Option<Arc<SubscriptionGroupConfig>>, BrokerError> {
    let configs = admit_read(broker, request.group, request.topic)?;
    let group = match configs.group {
        // If groups are created automatically, a consumer may pull before its first heartbeat.
        Err(_) if broker.settings.live().auto_create_group && request.filter.expression.is_some() => None,
        group => Some(group?),
    };
    let topic = configs.topic?;
    if request.queue_id.0 >= topic.read_queue_nums {
        return Err(BrokerError::no_such_queue(request.topic, request.queue_id.0 as i32, topic.read_queue_nums));
    }
    Ok(group)
}

/// Returns the consumer's filter: the newest one from its heartbeats and the request itself. Before its first
/// heartbeat, another member's SQL92 filter counts, because no client applies one itself.
fn selector(
    broker: &Broker,
    request: &PullRequest<'_>,
    member_filter: Option<&Arc<MessageSelector>>,
) -> Result<Arc<MessageSelector>, BrokerError> {
    let carried = request.filter.expression;
    if request.filter.overrides_group
        && let Some(expression) = carried
    {
        return inline_selector(broker, request, expression);
    }
    let known = member_filter.cloned().or_else(|| broker.peers.clients.subscription(request.group, request.topic));
    let Some(known) = known else {
        let expression = carried.ok_or_else(|| BrokerError::not_subscribed(request.group, request.topic))?;
        return inline_selector(broker, request, expression);
    };
    // Another member's filter may be narrower, and clients filter by tags again.
    if member_filter.is_none() && (known.is_tag() || carried == Some(Subscription::ALL)) {
        let all = (request.filter.filter_type != Subscription::SQL92).then_some(Subscription::ALL);
        let rejection = || BrokerError::subscription_not_latest(request.group, request.topic);
        return inline_selector(broker, request, carried.or(all).ok_or_else(rejection)?);
    }
    // A heartbeat may omit the version, although pulls have it.
    if known.sub_version != 0 && known.sub_version < request.filter.version {
        let rejection = || BrokerError::subscription_not_latest(request.group, request.topic);
        return inline_selector(broker, request, carried.ok_or_else(rejection)?);
    }
    check_filter_enabled(&broker.settings, &known)?;
    if !known.is_usable() {
        let reason = selector::compile(&known).err().map(|error| error.to_string()).unwrap_or_default();
        return Err(BrokerError::no_filter(request.group, request.topic, &reason));
    }
    Ok(known)
}

fn inline_selector(
    broker: &Broker,
    request: &PullRequest<'_>,
    expression: &str,
) -> Result<Arc<MessageSelector>, BrokerError> {
    let inline = subscription(request.topic, request.filter.filter_type, expression)?;
    check_filter_enabled(&broker.settings, &inline)?;
    Ok(Arc::new(broker.peers.filters.select(inline)?))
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
    if !read.selector.reads_records() && read.conflict.is_none() && !log.deleted_copies.applies_to(&read.topic) {
        return Ok(false);
    }
    let first = log.store.entry(&read.topic, read.queue_id, read.from)?;
    Ok(first.is_some_and(|entry| is_far_behind(log, entry.log_offset)))
}

pub(super) fn hold(settings: &Settings, role: &RoleState, requested: Duration) -> Duration {
    let limit =
        if settings.live().long_polling && role.slave().is_none() { settings.config.max_hold } else { SHORT_HOLD };
    requested.min(limit)
}

pub(super) fn lower(one: PullLimits, other: PullLimits) -> PullLimits {
    PullLimits { messages: one.messages.min(other.messages), bytes: one.bytes.min(other.bytes) }
}

fn queue_read(read: &QueueReadRequest, limits: PullLimits) -> QueueRead<'_> {
    QueueRead {
        topic: &read.topic,
        queue: read.queue_id,
        from: read.from,
        limits,
        selector: Some(&*read.selector),
        conflict: read.conflict.as_ref(),
        hook: None,
    }
}

/// Selects the messages of a pull. `None`: the read is pending.
pub(super) fn read(
    broker: &Broker,
    reader: &mut QueueReader,
    read: &QueueReadRequest,
    permit: &ReadPermit,
) -> Result<Option<PulledRecords>, BrokerError> {
    let Broker { settings, log, .. } = broker;
    let permitted = PullLimits { messages: permit.messages(), ..read.wanted };
    let limits = lower(transfer_limits(settings, log, &read.topic, read.queue_id, read.from)?, permitted);
    let hook = broker.read_hook(&read.group.group_name, false);
    let Some(mut pulled) = reader.select(log, QueueRead { hook, ..queue_read(read, limits) })? else { return Ok(None) };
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
