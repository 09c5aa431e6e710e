//! Delivers messages with a delay level. They wait in `SCHEDULE_TOPIC_XXXX`, one queue for each level, and are appended
//! to their real topic when due.
//!
//! Runs on its own thread, because due messages may have to be read from disk. `schedule_progress` keeps the offsets
//! across crashes. A waiting message keeps its log file and all later ones. So the messages of long levels are passed
//! on to the timers, which roll them before their file expires. So are the messages of archived files that are due.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use mq_protocol::body::DelayOffsetTable;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::properties::{MAX_PROPERTIES_BYTES, name};
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::topic;
use mq_store::{AppendError, Clock, ReadError, Store};
use tracing::{error, warn};
use txn_coordinator::DelayedDeliveryPolicy;

use crate::config::BrokerConfig;
use crate::config::delay_levels::DelayLevels;
use crate::delivery::deadlines::DelayDeadlineQueue;
use crate::delivery::schedule_progress::{DelayProgress, DelayProgressFile, SharedDelayProgress};
use crate::delivery::scheduled_messages::{first_at, scheduled_at};
use crate::notifier::Notifier;

/// How often the clock is read while messages wait. It bounds the delay after a jump of the clock.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Pause after a failed append, for example on a full disk.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Limits of one append, in messages and in about how many bytes, because they are held in memory.
const MAX_BATCH_MESSAGES: usize = 128;
const MAX_BATCH_BYTES: usize = 1 << 20;
/// Limit of the new queue entries that are read between two deliveries of a level, because a start reads all that wait.
const MAX_NOTED_ARRIVALS: u64 = 16 << 10;
/// The messages of longer levels wait as timers. This is the longest of Apache's default levels.
const MAX_LEVEL_DELAY: Duration = Duration::from_secs(2 * 3600);
/// About how many bytes of properties the timers add to a message.
const TIMER_PROPERTIES_BYTES: usize = 160;

#[derive(Debug, thiserror::Error)]
enum DelayDeliveryError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Append(#[from] AppendError),
}

pub(crate) struct DelayScheduler {
    store: Store,
    clock: Arc<dyn Clock>,
    placement: Arc<dyn DelayedDeliveryPolicy>,
    levels: DelayLevels,
    has_timers: bool,
    timer_precision: Duration,
    /// The due time of each level's last message that became a timer.
    last_moved: HashMap<u32, UnixMillis>,
    deadlines: HashMap<u32, DelayDeadlineQueue>,
    progress: DelayProgress,
    file: DelayProgressFile,
    delivered: Arc<SharedDelayProgress>,
}

impl DelayScheduler {
    pub(crate) fn new(
        store: Store,
        clock: Arc<dyn Clock>,
        placement: Arc<dyn DelayedDeliveryPolicy>,
        config: &BrokerConfig,
    ) -> Result<Self, ReadError> {
        let mut schedule = Self {
            store,
            clock,
            placement,
            levels: config.delay_levels.clone(),
            has_timers: config.timer_wheel,
            timer_precision: config.timer_precision,
            last_moved: HashMap::new(),
            deadlines: HashMap::new(),
            progress: DelayProgress::default(),
            file: DelayProgressFile::in_directory(&config.config_directory()),
            delivered: Arc::default(),
        };
        schedule.recover()?;
        Ok(schedule)
    }

    /// Finds the progress in its file and in the visible log.
    pub(crate) fn recover(&mut self) -> Result<(), ReadError> {
        self.progress = self.file.recover(&self.store, &self.levels, &*self.placement)?;
        self.delivered.publish(&self.progress);
        Ok(())
    }

    /// Takes a master's offsets on its slave, which has the deliveries that they count. The others lie at or after
    /// `uncounted_from`, where a start finds them.
    pub(crate) fn follow(&mut self, master: &DelayOffsetTable, uncounted_from: LogOffset) {
        for (level, offset) in &master.offset_table {
            self.progress.advance(*level, QueueOffset(*offset).max(self.progress.offset(*level)));
        }
        self.file.save_copy(&self.progress, uncounted_from);
        self.delivered.publish(&self.progress);
    }

    pub(crate) fn delivered(&self) -> Arc<SharedDelayProgress> {
        self.delivered.clone()
    }

    /// Delivers until `notifier` stops it.
    pub(crate) fn run(&mut self, notifier: &Notifier) {
        loop {
            let pause = match self.deliver_due() {
                Ok(next) => next.map(|wait| wait.min(CLOCK_POLL_INTERVAL)),
                Err(error) => {
                    warn!(%error, "delayed messages wait: {error}");
                    Some(RETRY_INTERVAL)
                }
            };
            self.delivered.publish(&self.progress);
            let unsaved = self.file.save_if_due(&self.progress, &self.store);
            if !notifier.wait(pause.or(unsaved)) {
                break;
            }
        }
        if !notifier.is_abandoned() {
            self.file.save(&self.progress, &self.store);
        }
    }

    /// Delivers all due messages. Returns the time until the next delivery, if any message waits. A failed level does
    /// not delay the others.
    fn deliver_due(&mut self) -> Result<Option<Duration>, DelayDeliveryError> {
        let mut next = None;
        let mut failed = None;
        for (level, queue_id) in self.levels.queues() {
            match self.deliver_level(level, queue_id) {
                Ok(wait) => next = next.into_iter().chain(wait).min(),
                Err(error) => failed = Some(error),
            }
        }
        failed.map_or(Ok(next), Err)
    }

    fn deliver_level(&mut self, level: u32, queue_id: QueueId) -> Result<Option<Duration>, DelayDeliveryError> {
        loop {
            let has_noted_all = self.note_arrivals(level, queue_id)?;
            let first = self.progress.offset(level);
            let wait = self.deliver_batch(level, queue_id)?;
            if self.progress.offset(level) == first {
                return Ok(if has_noted_all { wait } else { Some(Duration::ZERO) });
            }
        }
    }

    /// Notes the deadlines of new messages. Returns false if there are more.
    fn note_arrivals(&mut self, level: u32, queue_id: QueueId) -> Result<bool, ReadError> {
        let deadlines = self.deadlines.entry(level).or_default();
        deadlines.forget_below(self.progress.offset(level));
        let first = deadlines.next().max(self.progress.offset(level));
        for offset in (0..MAX_NOTED_ARRIVALS).map(|distance| first.plus(distance)) {
            let Some(entry) = self.store.entry(topic::SCHEDULE, queue_id, offset)? else { return Ok(true) };
            let due = UnixMillis(entry.tags_code);
            let wait = due.since(self.clock.now()).min(self.levels.delay(level));
            deadlines.note(offset, due, self.clock.uptime() + wait);
        }
        Ok(false)
    }

    /// Returns how long a message of a level still waits.
    fn wait_of(&self, level: u32, offset: QueueOffset, due: UnixMillis) -> Duration {
        let by_clock = due.since(self.clock.now());
        let deadline = self.deadlines.get(&level).and_then(|deadlines| deadlines.get(offset));
        deadline.map_or(by_clock, |deadline| by_clock.min(deadline.saturating_sub(self.clock.uptime())))
    }

    /// Delivers one batch. Returns how long the next message still waits, if the batch ends because it is not due.
    fn deliver_batch(&mut self, level: u32, queue_id: QueueId) -> Result<Option<Duration>, DelayDeliveryError> {
        let is_long = self.has_timers && self.levels.delay(level) > MAX_LEVEL_DELAY;
        let move_below = *self.delivered.move_below.lock();
        let mut groups: Vec<[Message; 1]> = Vec::new();
        let mut next = self.progress.offset(level);
        let mut bytes = 0;
        let wait = loop {
            let entry = self.store.entry(topic::SCHEDULE, queue_id, next)?;
            let Some(entry) = entry.filter(|_| groups.len() < MAX_BATCH_MESSAGES && bytes < MAX_BATCH_BYTES) else {
                break None;
            };
            let due = UnixMillis(entry.tags_code);
            let wait = self.wait_of(level, next, due);
            // A timer fires up to one slot late, so the next messages of its level could overtake it. They become
            // timers too, until there is a gap between their due times.
            let follows_timer =
                self.last_moved.get(&level).is_some_and(|last| due <= last.plus(2 * self.timer_precision));
            let moves = is_long || follows_timer || self.has_timers && entry.log_offset < move_below && !wait.is_zero();
            if !wait.is_zero() && !moves {
                break Some(wait);
            }
            if let Some(scheduled) = scheduled_at(&self.store, entry.log_offset)?
                && !self.placement.is_deleted(&scheduled)
            {
                let since = scheduled.store_timestamp;
                let copy = match real_message(scheduled) {
                    Some(real) if moves && real.properties.len() + TIMER_PROPERTIES_BYTES <= MAX_PROPERTIES_BYTES => {
                        self.last_moved.insert(level, due);
                        let due = due.min(self.clock.now().plus(wait.min(self.levels.delay(level))));
                        Some(self.placement.delayed(for_timers(real, since), due))
                    }
                    Some(_) if !wait.is_zero() => break Some(wait),
                    real => real.map(|real| self.placement.immediate(real)),
                };
                if copy.is_none() {
                    error!(delay_level = level, at = %entry.log_offset, "a delayed message without its real topic is dropped");
                }
                bytes += copy.as_ref().map_or(0, Message::record_bytes);
                groups.extend(copy.map(|copy| [copy]));
            }
            next = next.plus(1);
        };
        self.append(level, queue_id, groups)?;
        self.progress.advance(level, next);
        Ok(wait)
    }

    fn append(&mut self, level: u32, queue_id: QueueId, mut groups: Vec<[Message; 1]>) -> Result<(), AppendError> {
        while !groups.is_empty() {
            let needed_from = || first_at(&self.store, topic::SCHEDULE, queue_id, self.progress.offset(level)).ok()?;
            match self.store.append_deliveries(&groups, needed_from) {
                Ok(appended) => {
                    self.progress.delivered_up_to(appended.last().expect("not empty").end);
                    break;
                }
                // This message can never be delivered, and must not block the ones after it.
                Err(error) if let Some(group) = error.invalid_group() => {
                    let [message] = groups.remove(group);
                    error!(delay_level = level, topic = %message.topic, %error, "a delayed message is dropped");
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Returns the message with its real topic and queue. Like Apache it keeps DELAY, REAL_TOPIC and REAL_QID, which
/// identify the copy.
fn real_message(scheduled: StoredMessage) -> Option<Message> {
    let message = scheduled.message;
    let properties = message.parsed_properties();
    let real_topic = properties.get(name::REAL_TOPIC).filter(|real| *real != topic::HALF)?;
    let queue_id = QueueId(properties.get(name::REAL_QUEUE_ID)?.parse().ok()?);
    Some(Message { topic: real_topic.clone(), queue_id, prepared_transaction_offset: LogOffset::ZERO, ..message })
}

/// Prepares a message of a long level for the timers. It loses DELAY, because Apache's timers would delay it again.
fn for_timers(message: Message, since: UnixMillis) -> Message {
    let mut properties = message.parsed_properties();
    if let Some(level) = properties.get(name::DELAY).cloned() {
        properties.set(name::DELAYED_LEVEL, level);
    }
    for name in [name::DELAY, name::TIMER_ROLL_TIMES, name::TIMER_DELETE_KEY] {
        properties.remove(name);
    }
    properties.set(name::DELAYED_SINCE_MS, since.to_string());
    Message { properties: properties.encode(), ..message }
}
