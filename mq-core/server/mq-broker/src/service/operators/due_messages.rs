//! The progress of timers and delay levels, and what they deliver next. It reads files, so it runs on the blocking
//! pool.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::time::Duration;

use mq_protocol::body::{
    DelayLevelBacklog, DelayOffsetTable, DueMessage, DueTimeBucket, ScheduledMessageSummary, TimerMetrics,
    TopicTimerCount,
};
use mq_protocol::ids::{LogOffset, QueueOffset};
use mq_protocol::message_id::offset_id;
use mq_protocol::properties::name;
use mq_protocol::topic;
use mq_store::timer::TimerCheckpoint;
use mq_store::{ReadError, Store};

use crate::broker::{Broker, PopAndDelayState};
use crate::config::BrokerConfig;
use crate::delivery::schedule_progress;
use crate::delivery::timers::{SharedTimerIndex, UpcomingTimerSlot};
use crate::error::{BrokerError, ErrorKind};
use crate::peers::connection::Connection;
use crate::service::completion::ready;
use crate::service::queries::is_deleted_copy;
use crate::service::{Operation, PendingResult, Service};

/// Limit of the messages and of the topics in one response.
const MAX_LISTED: usize = 50;

impl Service {
    /// Returns what timers and delay levels deliver next.
    pub fn due_messages(&self, from: &Connection) -> PendingResult<'_, ScheduledMessageSummary> {
        self.run_blocking(from, Operation::DescribeCluster, |broker| {
            let mut due = ScheduledMessageSummary::default();
            add_levels(&broker.settings.config, &broker.log.store, &broker.delivery, &mut due)?;
            if let Ok(timers) = broker.delivery.timers() {
                add_timers(broker, timers, &mut due)?;
            }
            due.next.retain(|message| !is_deleted_copy(&broker.log, &message.offset_id));
            due.next.sort_by_key(|message| message.due_at);
            due.next.truncate(MAX_LISTED);
            ready(due)
        })
    }

    /// Returns the last saved progress of each delay level, and the offset from which deliveries are not counted in it.
    pub fn delay_progress(&self, from: &Connection) -> PendingResult<'_, (DelayOffsetTable, Option<LogOffset>)> {
        self.run_blocking(from, Operation::DescribeCluster, |broker| {
            ready(schedule_progress::saved(&broker.settings.config.config_directory()))
        })
    }

    /// Returns the progress of the timers, and the offset from which deliveries are not counted in it.
    pub fn timer_checkpoint(&self, from: &Connection) -> PendingResult<'_, (TimerCheckpoint, LogOffset)> {
        self.run_blocking(from, Operation::DescribeCluster, |broker| ready(broker.delivery.timers()?.checkpoint()))
    }

    /// Returns the number of waiting messages by topic.
    pub fn timer_metrics(&self, from: &Connection) -> PendingResult<'_, TimerMetrics> {
        self.run_blocking(from, Operation::DescribeCluster, |broker| ready(broker.delivery.timers()?.metrics()))
    }
}

fn add_levels(
    config: &BrokerConfig,
    store: &Store,
    delivery: &PopAndDelayState,
    due: &mut ScheduledMessageSummary,
) -> Result<(), ReadError> {
    let levels = &config.delay_levels;
    let mut first = Vec::new();
    for ((level, queue), (_, next)) in levels.queues().zip(delivery.delivered.waiting(levels)) {
        let bounds = store.queue_bounds(topic::SCHEDULE, queue);
        let waiting = next.max(bounds.min).0..bounds.max.0;
        let mut next_due_at = None;
        for offset in waiting.clone().take(MAX_LISTED) {
            // The tags code of a delayed message is its delivery time.
            let Some(entry) = store.entry(topic::SCHEDULE, queue, QueueOffset(offset))? else { break };
            next_due_at.get_or_insert(entry.tags_code);
            first.push((entry.tags_code, entry.log_offset, level));
        }
        let delay_ms = levels.delay(level).as_millis() as u64;
        due.levels.push(DelayLevelBacklog {
            level,
            delay_ms,
            messages: waiting.end.saturating_sub(waiting.start),
            next_due_at,
        });
    }
    first.sort_unstable();
    for (due_at, at, level) in first.into_iter().take(MAX_LISTED) {
        due.next.extend(message_at(config, store, at)?.map(|message| DueMessage {
            due_at,
            level: Some(level),
            ..message
        }));
    }
    Ok(())
}

fn add_timers(
    broker: &Broker,
    timers: &SharedTimerIndex,
    due: &mut ScheduledMessageSummary,
) -> Result<(), BrokerError> {
    let config = &broker.settings.config;
    let store = &broker.log.store;
    let now = broker.clock.now();
    // Timers that a drain has moved to another broker stay in the local wheel until due, but must not be listed.
    let moved_from = broker.timer_export().and_then(|export| export.moved_from(store));
    due.late_seconds = timers.behind(now).late.as_secs();
    let range = |(within, messages): (Duration, u64)| DueTimeBucket {
        within_seconds: (within != Duration::MAX).then_some(within.as_secs()),
        messages,
    };
    due.ranges = timers.pending_before(now, moved_from)?.into_iter().map(range).collect();
    let counts = timers.metrics().timing_count.into_iter().filter(|(_, counted)| counted.count > 0);
    due.topics =
        counts.map(|(topic, counted)| TopicTimerCount { topic, messages: counted.count.unsigned_abs() }).collect();
    due.topics.sort_by_key(|topic| Reverse(topic.messages));
    due.topics.truncate(MAX_LISTED);
    if moved_from.is_some() {
        // The counts by topic have no times, so the moved timers cannot be subtracted.
        due.topics.clear();
    }
    let is_local =
        |message: &DueMessage| moved_from.is_none_or(|slot| message.due_at < slot.plus(config.timer_precision).0);
    let unreadable = |error| BrokerError::new(ErrorKind::Internal, format!("the timers cannot be read: {error}"));
    for slot in timers.next_slots(MAX_LISTED as u64).map_err(unreadable)? {
        due.next.extend(messages_of(config, store, &slot)?.into_iter().filter(is_local));
    }
    Ok(())
}

/// Returns the first messages of a slot, without those that their producers have recalled.
fn messages_of(config: &BrokerConfig, store: &Store, slot: &UpcomingTimerSlot) -> Result<Vec<DueMessage>, ReadError> {
    if slot.entries.is_empty() {
        return Ok(vec![DueMessage { due_at: slot.due.0, messages: slot.messages, ..DueMessage::default() }]);
    }
    let mut recalled = HashSet::new();
    for recall in slot.entries.iter().filter(|entry| entry.deletes) {
        recalled.extend(message_at(config, store, recall.log_offset)?.map(|recall| recall.id));
    }
    let waiting = slot.entries.iter().filter(|entry| !entry.deletes);
    let messages = waiting.filter_map(|entry| message_at(config, store, entry.log_offset).transpose());
    messages
        .filter(|message| !message.as_ref().is_ok_and(|message| recalled.contains(&message.id)))
        .take(MAX_LISTED)
        .collect()
}

/// Reads a waiting message. Only a timer has its delivery time in the record.
fn message_at(config: &BrokerConfig, store: &Store, at: LogOffset) -> Result<Option<DueMessage>, ReadError> {
    let Some(stored) = store.read(at)? else { return Ok(None) };
    let property = |name| stored.message.property(name).unwrap_or_default().to_owned();
    let slot = property(name::TIMER_OUT_MS).parse::<i64>().unwrap_or_default();
    Ok(Some(DueMessage {
        due_at: slot.saturating_add(config.timer_precision.as_millis() as i64),
        messages: 1,
        topic: property(name::REAL_TOPIC),
        id: property(name::UNIQ_KEY),
        keys: property(name::KEYS),
        offset_id: offset_id(stored.message.store_host, at),
        level: None,
    }))
}
