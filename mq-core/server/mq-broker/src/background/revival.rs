//! Delivers popped messages again that were not acknowledged in time: through the group's retry topic, or as dead
//! letters.
//!
//! Runs on its own thread, because the messages may have to be read from disk. `decide` decides what happens to a
//! message. The new copy and the record that closes the old one are appended as one group. So a crash leaves both or
//! neither, or at worst delivers the message twice.

use std::task::Poll;
use std::time::Duration;

use mq_protocol::body::{PopAckRecord, RetryPolicy, SubscriptionGroupConfig};
use mq_protocol::ids::{LogOffset, QueueOffset, UnixMillis};
use mq_protocol::pop::{PopTopicKind, normal_topic};
use mq_protocol::properties::name;
use mq_protocol::record::{Message, StoredMessage};
use mq_store::{AppendError, ReadError};
use tracing::warn;

use crate::broker::{Broker, PoppedMessageReads};
use crate::delivery::pop::{ExpiredPopCheckpoint, PopCheckpointId, retry_copy};
use crate::error::{BrokerError, ErrorKind};
use crate::notifier::Notifier;
use crate::tables::topics::TopicError;

/// How often the clock is read while messages are in flight. It bounds their delay after a jump of the clock.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Pause before the log's end is read again if it is about to become visible.
const MIN_PAUSE: Duration = Duration::from_millis(1);
/// Pause after a failure, for example on a full disk.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Limits of one round in messages, and of one append in bytes. A single message may exceed them.
const MAX_ROUND_MESSAGES: usize = 128;
const MAX_APPEND_BYTES: usize = 4 << 20;

#[derive(Debug, thiserror::Error)]
enum ReviveError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Append(#[from] AppendError),
    #[error(transparent)]
    Topic(#[from] TopicError),
    #[error(transparent)]
    Broker(#[from] BrokerError),
}

pub(crate) fn run(broker: &Broker, notifier: &Notifier) {
    let mut reads = PoppedMessageReads::default();
    loop {
        reads.drop_unclaimed();
        let pause = match round(broker, &mut reads) {
            Ok(pause) => pause,
            Err(error) => {
                warn!(%error, "popped messages wait for their revival: {error}");
                Some(RETRY_INTERVAL)
            }
        };
        if !notifier.wait(pause) {
            return;
        }
    }
}

/// Revives expired messages. Returns the pause before the next round.
fn round(broker: &Broker, reads: &mut PoppedMessageReads) -> Result<Option<Duration>, ReviveError> {
    let pops = &broker.delivery.pops;
    let opened = pops.orders().expired(broker.clock.now());
    for group_queue in opened {
        broker.peers.held.pops.wake(&group_queue.topic, &group_queue.group, Some(group_queue.queue_id));
    }
    pops.catch_up(&broker.metadata.offsets)?;
    pops.adjust_to_clock(&*broker.clock);
    // A time that was read before the adjustment could be ahead of the corrected clock, and make every pop due.
    let now = broker.clock.now();
    let next = pops.next_due();
    if next.is_some_and(|due| due <= now) {
        let Some(expired) = pops.expired(&*broker.clock, MAX_ROUND_MESSAGES, &broker.metadata.offsets)? else {
            // Without enough replicas, the end of the log stays hidden.
            return Ok(Some(if broker.replication.check_replicas().is_ok() { MIN_PAUSE } else { CLOCK_POLL_INTERVAL }));
        };
        revive_all(broker, reads, &expired, now);
        return Ok(Some(Duration::ZERO));
    }
    let next = next.into_iter().chain(pops.orders().next_expiry()).min();
    Ok(next.map(|due| due.since(now).clamp(MIN_PAUSE, CLOCK_POLL_INTERVAL)))
}

/// Revives messages. A failed one is retried a little later and does not block the others.
fn revive_all(broker: &Broker, reads: &mut PoppedMessageReads, expired: &[ExpiredPopCheckpoint], now: UnixMillis) {
    let mut batch =
        ReviveBatch { broker, now, groups: Vec::new(), bytes: 0, checkpoints: Vec::new(), needed_from: None };
    for checkpoint in expired {
        match batch.add(reads, checkpoint) {
            Ok(None) => {}
            Ok(Some(later)) => broker.delivery.pops.postpone(&checkpoint.id, later),
            Err(error) => {
                warn!(
                    %error,
                    topic = %checkpoint.id.group_queue.topic,
                    group = %checkpoint.id.group_queue.group,
                    "not revived yet"
                );
                broker.delivery.pops.postpone(&checkpoint.id, now.plus(RETRY_INTERVAL));
            }
        }
        if batch.bytes >= MAX_APPEND_BYTES {
            batch.append();
        }
    }
    batch.append();
}

/// Copies with their closing records, to be appended together.
struct ReviveBatch<'b> {
    broker: &'b Broker,
    now: UnixMillis,
    groups: Vec<Vec<Message>>,
    bytes: usize,
    checkpoints: Vec<PopCheckpointId>,
    /// Where the oldest of the popped messages lies. The record of a pop lies behind its messages.
    needed_from: Option<LogOffset>,
}

impl ReviveBatch<'_> {
    /// Adds an expired checkpoint. Returns the earliest time of a delayed retry.
    fn add(
        &mut self,
        reads: &mut PoppedMessageReads,
        expired: &ExpiredPopCheckpoint,
    ) -> Result<Option<UnixMillis>, ReviveError> {
        let group_queue = &expired.id.group_queue;
        let topic = normal_topic(&group_queue.topic, &group_queue.group);
        let group = self
            .broker
            .metadata
            .groups
            .get(&group_queue.group)
            .filter(|_| self.broker.metadata.topics.get(topic).is_some());
        let broker = self.broker;
        let accepts_dead_letters = || match broker.dead_letter_topic(&group_queue.group) {
            Ok(_) => true,
            // Any other error occurs again when the copy is made, and postpones the revival.
            Err(error) => error.kind() != ErrorKind::PermissionDenied,
        };
        let mut later: Option<UnixMillis> = None;
        for offset in &expired.open {
            let read = match &group {
                Some(_) => reads.poll(&self.broker.log, &expired.id, *offset)?,
                None => Poll::Ready(None),
            };
            let Poll::Ready(message) = read else {
                later = later.into_iter().chain([self.now.plus(CLOCK_POLL_INTERVAL)]).min();
                continue;
            };
            let action = match (&group, &message) {
                (Some(group), Some(stored)) => decide(group, stored, expired, self.now, accepts_dead_letters),
                _ => ReviveAction::Discard,
            };
            if let ReviveAction::Postpone(until) = action {
                later = Some(later.map_or(until, |earlier| earlier.min(until)));
                continue;
            }
            let at = message.as_ref().map_or(LogOffset::ZERO, |stored| stored.log_offset);
            self.needed_from = Some(self.needed_from.map_or(at, |oldest| oldest.min(at)));
            let copy = message.map(|stored| self.copy(stored, action, expired)).transpose()?.flatten();
            let mut records: Vec<Message> = copy.into_iter().collect();
            records.push(self.closing_record(expired, *offset));
            self.bytes += records.iter().map(Message::record_bytes).sum::<usize>();
            self.groups.push(records);
            self.checkpoints.push(expired.id.clone());
        }
        Ok(later)
    }

    fn copy(
        &self,
        stored: StoredMessage,
        action: ReviveAction,
        expired: &ExpiredPopCheckpoint,
    ) -> Result<Option<Message>, ReviveError> {
        let Self { broker, now, .. } = *self;
        let group_queue = &expired.id.group_queue;
        let pop_time = expired.id.pop_time;
        let error = last_error(&stored, expired);
        match action {
            ReviveAction::Retry => {}
            ReviveAction::DeadLetter => {
                return Ok(Some(broker.popped_dead_letter(&group_queue.group, &stored, pop_time, error.as_deref())?));
            }
            ReviveAction::Discard | ReviveAction::Postpone(_) => return Ok(None),
        }
        let topic = if PopTopicKind::from_topic(&group_queue.topic) == PopTopicKind::Normal {
            let name = broker.delivery.pops.config.retry_topic_kind().topic(&group_queue.topic, &group_queue.group);
            broker.metadata.topics.pop_retry(name, now)?.topic_name.clone()
        } else {
            group_queue.topic.to_string()
        };
        let copy = retry_copy(broker.log.store_host, stored, &topic, pop_time, error.as_deref());
        Ok(Some(Message { reconsume_times: copy.reconsume_times - i32::from(expired.is_suspended), ..copy }))
    }

    fn closing_record(&self, expired: &ExpiredPopCheckpoint, offset: QueueOffset) -> Message {
        let PopCheckpointId { group_queue, start, pop_time } = &expired.id;
        let record = PopAckRecord {
            ack_offset: i64::try_from(offset.0).unwrap_or(i64::MAX),
            start_offset: *start,
            consumer_group: group_queue.group.to_string(),
            topic: group_queue.topic.to_string(),
            queue_id: group_queue.queue_id,
            pop_time: *pop_time,
            broker_name: Some(self.broker.settings.config.broker_name.clone()),
            ack_offsets: Vec::new(),
        };
        self.broker.delivery.pops.closing_record(&record, expired.revive_queue, self.now)
    }

    fn append(&mut self) {
        let groups = std::mem::take(&mut self.groups);
        let checkpoints = std::mem::take(&mut self.checkpoints);
        let needed_from = self.needed_from.take();
        self.bytes = 0;
        if groups.is_empty() {
            return;
        }
        // Each group has a copy and its closing record, or only the closing record if no copy is made.
        let copies: Vec<usize> = groups.iter().map(|records| records.len() - 1).collect();
        if let Err(error) = self.broker.log.store.append_deliveries(&groups, || needed_from) {
            warn!(%error, messages = groups.len(), "not revived yet");
            checkpoints.iter().for_each(|id| self.broker.delivery.pops.postpone(id, self.now.plus(RETRY_INTERVAL)));
            return;
        }
        for (id, _) in checkpoints.iter().zip(copies).filter(|(_, copies)| *copies > 0) {
            self.broker.delivery.pops.count_revived(&id.group_queue);
        }
    }
}

/// Returns the handler's error in the message's last attempt. A suspended delivery is no attempt, so it keeps the
/// error of the one before.
fn last_error(stored: &StoredMessage, expired: &ExpiredPopCheckpoint) -> Option<String> {
    match expired.error.as_deref() {
        Some(error) => Some(error.to_owned()),
        None if expired.is_suspended => stored.message.property(name::HANDLER_ERROR).map(str::to_owned),
        None => None,
    }
}

/// What happens to a message that was not acknowledged in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReviveAction {
    Retry,
    DeadLetter,
    /// Its group's retry policy delays it.
    Postpone(UnixMillis),
    Discard,
}

/// Decides what happens to a message. A group's retry policy sets the shortest time between two pops of a message,
/// unless a consumer chose the time. It also applies to a message that cannot become a dead letter.
fn decide(
    group: &SubscriptionGroupConfig,
    stored: &StoredMessage,
    expired: &ExpiredPopCheckpoint,
    now: UnixMillis,
    accepts_dead_letters: impl FnOnce() -> bool,
) -> ReviveAction {
    let times = stored.message.reconsume_times;
    if times >= group.retry_max_times && !expired.is_suspended && accepts_dead_letters() {
        return ReviveAction::DeadLetter;
    }
    let policy = if expired.by_consumer { None } else { RetryPolicy::from_json(&group.group_retry_policy) };
    match policy.map(|policy| expired.popped_at.plus(policy.next_delay(times))) {
        Some(until) if until > now => ReviveAction::Postpone(until),
        _ => ReviveAction::Retry,
    }
}
