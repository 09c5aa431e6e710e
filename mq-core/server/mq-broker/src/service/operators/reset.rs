//! Moves a group to another offset of a topic.
//!
//! As in Apache 5.x, the broker sets its own offsets. Each consumer learns of it from its next pull, or gets the
//! messages there from its next pop. Waiting requests do not delay it. With `useServerSideResetOffset=false`, as before
//! 5.x, the broker asks the connected consumers instead.
//!
//! A consumer that is stuck at a message stops pulling, and would never learn of the reset. If the request wants it,
//! the broker therefore asks the consumers about each queue that nobody has pulled after a while.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mq_protocol::body::{QueueKey, ResetOffsetBody, TopicConfig};
use mq_protocol::header::{ResetOffset, ResetOffsetOptions};
use mq_protocol::ids::{QueueId, QueueOffset, UnixMillis};
use mq_store::BoundaryType;

use crate::broker::{Broker, Log, LogRead, Target};
use crate::config::BrokerConfig;
use crate::delivery::lite::LiteStart;
use crate::error::BrokerError;
use crate::peers::client_request::BrokerToClientRequest;
use crate::peers::clients::{Clients, ConsumerGroup};
use crate::peers::connection::Connection;
use crate::service::completion::{after_read, ready};
use crate::service::lite::{binding, caught_up};
use crate::service::{CompletionResult, Operation, PendingResult, Service};
use crate::tables::audit::AuditEntry;
use crate::tables::offsets::OffsetTable;

/// A consumer that is not stuck pulls again within this time. It must not be asked as well, or it would go back twice.
const NEXT_PULL_TIMEOUT: Duration = Duration::from_secs(3);

type ResetOffsetsByQueue = BTreeMap<QueueId, QueueOffset>;

impl Service {
    /// Moves a group in one queue or in all, and returns its new offsets.
    pub fn reset_offsets(
        &self,
        from: &Connection,
        header: ResetOffset,
        stuck: ResetOffsetOptions,
    ) -> PendingResult<'_, ResetOffsetBody> {
        let by = from.audit_name();
        self.begin(from, Operation::ResetOffsets, [Target::GroupAndTopic(&header.group, &header.topic)]).run_blocking(
            move |broker| {
                let topic = broker.metadata.topic(&header.topic)?;
                if broker.settings.live().server_side_reset {
                    broker.metadata.group(&header.group)?;
                }
                if broker.lite_binding(&header.group, &header.topic).is_some() {
                    let start = broker.log.resolve_lite_start(&topic, LiteStart::of_reset(header.timestamp));
                    return after_read(broker, start, move |broker, start| {
                        finish(broker, &by, &header, &reset_lite_topics(broker, &header, start)?)
                    });
                }
                let read = targets(&broker.log, &header, &topic)?;
                let asks_stuck = stuck.asks_stuck == Some(true);
                after_read(broker, read, move |broker, targets| apply(broker, &by, &header, asks_stuck, targets))
            },
        )
    }
}

pub(super) fn apply(
    broker: &Arc<Broker>,
    by: &str,
    header: &ResetOffset,
    asks_stuck: bool,
    mut targets: ResetOffsetsByQueue,
) -> CompletionResult<ResetOffsetBody> {
    let is_server_side = broker.settings.live().server_side_reset;
    // A client-side reset moves offsets forward only if it is forced and the group has connected consumers.
    let may_skip = is_server_side
        || header.is_force == Some(true) && broker.peers.clients.consumer(&header.group, |_| ()).is_some();
    let is_skip = may_skip && header.timestamp.0 < 0 && single_queue(header).is_none();
    // Skipping the backlog also discards in-flight pops and retries. That happens before the offsets move, or it could
    // discard a message popped at the new offsets. An error, such as a full disk, is reported after the move.
    let skipped = if is_skip { skip_pop_retries(broker, &header.group, &header.topic) } else { Ok(()) };
    if is_server_side {
        broker.redirect(&header.group, &header.topic, &targets)?;
        if asks_stuck {
            mq_process::spawn(notify_stuck(Arc::downgrade(broker), header.clone(), targets.clone()));
        }
    } else {
        targets = notify_consumers(
            &broker.settings.config,
            &broker.metadata.offsets,
            &broker.peers.clients,
            header,
            targets,
        )?;
    }
    let response = finish(broker, by, header, &targets);
    skipped.and(response)
}

/// Saves and audits a reset.
fn finish(
    broker: &Broker,
    by: &str,
    header: &ResetOffset,
    targets: &ResetOffsetsByQueue,
) -> CompletionResult<ResetOffsetBody> {
    tracing::info!(group = %header.group, topic = %header.topic, queues = targets.len(), "offsets reset");
    if let Err(error) = broker.metadata.offsets.save(broker.clock.now()) {
        tracing::warn!(%error, "the reset is not on disk yet; a restart before the next save may undo it");
    }
    let offsets: Vec<_> = targets.iter().map(|(queue, offset)| format!("{queue}:{offset}")).collect();
    let entry = AuditEntry::new("reset offsets", &format!("{} in {}", header.group, header.topic));
    broker.audit_completed(by, &entry.with_change(offsets.join(" ")));
    ready(as_body(&broker.settings.config, &header.topic, targets))
}

/// Discards a group's unordered in-flight pops and its pending retries. Moving its offsets in `topic` would not skip
/// those messages, because the offsets are already past them.
fn skip_pop_retries(broker: &Broker, group: &str, topic: &str) -> Result<(), BrokerError> {
    broker.discard_unordered_pops(group, topic)?;
    for retries in broker.pop_retry_topics(group, topic) {
        broker.discard_unordered_pops(group, &retries)?;
        let ends =
            broker.read_queues(&retries).map(|queue| (queue, broker.log.store.queue_bounds(&retries, queue).max));
        broker.redirect(group, &retries, &ends.collect())?;
    }
    Ok(())
}

/// Resets a group's positions in its lite topics. Returns the sum of the new offsets as the offset of queue 0, which is
/// how the group's progress is reported, too.
fn reset_lite_topics(
    broker: &Broker,
    header: &ResetOffset,
    start: LiteStart,
) -> Result<ResetOffsetsByQueue, BrokerError> {
    let ResetOffset { group, topic, .. } = header;
    if single_queue(header).is_some() {
        return Err(BrokerError::lite_queue_reset(group, topic));
    }
    let (settings, config) = binding(broker, group, topic)?;
    let parent = caught_up(broker, &config)?;
    let context = broker.lite_context(topic);
    let mut consumed = 0;
    for (name, position) in parent.reset_positions(context, group, settings.is_wildcard, start)? {
        parent.seek(context, group, &name, position)?;
        consumed += parent.offset_at(context, &name, position)?;
    }
    Ok(ResetOffsetsByQueue::from([(QueueId(0), QueueOffset(consumed))]))
}

/// `None`: the reset is for all queues.
fn single_queue(header: &ResetOffset) -> Option<u32> {
    u32::try_from(header.queue_id?).ok()
}

async fn notify_stuck(broker: Weak<Broker>, header: ResetOffset, mut targets: ResetOffsetsByQueue) {
    tokio::time::sleep(NEXT_PULL_TIMEOUT).await;
    let Some(broker) = broker.upgrade() else { return };
    targets.retain(|queue, offset| {
        broker.metadata.offsets.redirection(&header.group, &header.topic, *queue) == Some(*offset)
    });
    if !targets.is_empty() {
        notify(&broker.settings.config, &broker.peers.clients, &header, &targets);
    }
}

/// Asks the members to continue at the new offsets. Fails for a group without members.
fn notify_consumers(
    config: &BrokerConfig,
    offsets: &OffsetTable,
    clients: &Clients,
    header: &ResetOffset,
    mut targets: ResetOffsetsByQueue,
) -> Result<ResetOffsetsByQueue, BrokerError> {
    for (queue, target) in &mut targets {
        let held = offsets.get(&header.group, &header.topic, *queue);
        let held = held.ok_or_else(|| BrokerError::no_offset(&header.group, &header.topic))?;
        if header.is_force != Some(true) {
            *target = held.min(*target);
        }
    }
    if clients.consumer(&header.group, ConsumerGroup::members).unwrap_or_default().is_empty() {
        return Err(BrokerError::not_online(&header.group));
    }
    for (queue, offset) in &targets {
        // Java's client takes ten seconds to move, and commits its old offset meanwhile.
        offsets.redirect(&header.group, &header.topic, *queue, *offset);
    }
    notify(config, clients, header, &targets);
    Ok(targets)
}

fn notify(config: &BrokerConfig, clients: &Clients, header: &ResetOffset, targets: &ResetOffsetsByQueue) {
    let offsets = as_body(config, &header.topic, targets);
    for member in clients.consumer(&header.group, ConsumerGroup::members).unwrap_or_default() {
        let reset = BrokerToClientRequest::ResetOffsets {
            header: header.clone(),
            offsets: offsets.clone(),
            language: member.language,
        };
        if member.connection.send(reset).is_err() {
            tracing::warn!(
                group = %header.group,
                client = member.id,
                "a consumer did not get the reset: its connection is closed or full"
            );
        }
    }
}

/// Returns the new offsets of one queue or of all. The request has an offset, or a time whose first message counts. A
/// time below 0 is the end.
fn targets(log: &Log, header: &ResetOffset, topic: &TopicConfig) -> Result<LogRead<ResetOffsetsByQueue>, BrokerError> {
    let by_time = |queue| match header.timestamp {
        UnixMillis(..0) => Ok(LogRead::Local(log.store.queue_bounds(&header.topic, queue).max)),
        time => log.offset_by_time(&header.topic, queue, time, BoundaryType::Lower),
    };
    let queues = topic.read_queue_nums;
    let Some(queue) = single_queue(header) else {
        let reads = (0..queues).map(QueueId).map(by_time).collect::<Result<Vec<_>, BrokerError>>()?;
        return Ok(LogRead::all(reads).map(|offsets| (0..).map(QueueId).zip(offsets).collect()));
    };
    if queue >= queues {
        return Err(BrokerError::no_such_queue(&header.topic, i32::try_from(queue).unwrap_or(i32::MAX), queues));
    }
    let queue = QueueId(queue);
    let offset = match header.offset.filter(|offset| *offset != -1) {
        None => by_time(queue)?,
        Some(offset) => {
            let bounds = log.queue_bounds(&header.topic, queue)?;
            let within = |offset: &QueueOffset| (bounds.min..=bounds.max).contains(offset);
            let offset = u64::try_from(offset).ok().map(QueueOffset).filter(within);
            let outside = || BrokerError::outside_queue(header.offset.unwrap_or(-1), bounds.min, bounds.max);
            LogRead::Local(offset.ok_or_else(outside)?)
        }
    };
    Ok(offset.map(move |offset| ResetOffsetsByQueue::from([(queue, offset)])))
}

fn as_body(config: &BrokerConfig, topic: &str, targets: &ResetOffsetsByQueue) -> ResetOffsetBody {
    let broker_name = &config.broker_name;
    let entry = |(queue, offset): (&QueueId, &QueueOffset)| {
        (QueueKey::new(broker_name, topic, queue.0), i64::try_from(offset.0).unwrap_or(i64::MAX))
    };
    ResetOffsetBody { offset_table: targets.iter().map(entry).collect() }
}
