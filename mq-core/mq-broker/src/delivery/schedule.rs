//! Delivers messages with a delay level. They wait in `SCHEDULE_TOPIC_XXXX`, one queue for each level, and are appended
//! to their real topic when due.
//!
//! Runs on its own thread, because due messages may have to be read from disk. `schedule_progress` keeps the offsets
//! across crashes.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::body::DelayOffsetTable;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::properties::name;
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::topic;
use mq_store::{AppendError, Clock, ReadError, Store};
use tracing::{error, warn};

use crate::bell::Bell;
use crate::config::delay_levels::DelayLevels;
use crate::delivery::schedule_progress::{Delivered, Progress, ProgressFile};
use crate::delivery::scheduled::scheduled_at;

/// How often the clock is read while messages wait. It bounds the delay after a jump of the clock.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Pause after a failed append, for example on a full disk.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Limits of one append, in messages and in about how many bytes, because they are held in memory.
const BATCH: usize = 128;
const BATCH_BYTES: usize = 1 << 20;

#[derive(Debug, thiserror::Error)]
enum DeliveryError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Append(#[from] AppendError),
}

pub(crate) struct Schedule {
    store: Store,
    clock: Arc<dyn Clock>,
    levels: DelayLevels,
    progress: Progress,
    file: ProgressFile,
    delivered: Arc<Delivered>,
}

impl Schedule {
    pub(crate) fn new(
        store: Store,
        clock: Arc<dyn Clock>,
        levels: DelayLevels,
        file: ProgressFile,
    ) -> Result<Self, ReadError> {
        let mut schedule =
            Self { store, clock, levels, progress: Progress::default(), file, delivered: Arc::default() };
        schedule.recover()?;
        Ok(schedule)
    }

    /// Finds the progress in its file and in the visible log.
    pub(crate) fn recover(&mut self) -> Result<(), ReadError> {
        self.progress = self.file.recover(&self.store, &self.levels)?;
        self.delivered.show(&self.progress);
        Ok(())
    }

    /// Takes a master's offsets on its slave, which has the deliveries that they count. The others lie at or behind
    /// `uncounted_from`, where a start finds them.
    pub(crate) fn follow(&mut self, master: &DelayOffsetTable, uncounted_from: LogOffset) {
        for (level, offset) in &master.offset_table {
            self.progress.advance(*level, QueueOffset(*offset).max(self.progress.offset(*level)));
        }
        self.file.save_copy(&self.progress, uncounted_from);
        self.delivered.show(&self.progress);
    }

    pub(crate) fn delivered(&self) -> Arc<Delivered> {
        self.delivered.clone()
    }

    /// Delivers until `bell` stops it.
    pub(crate) fn run(&mut self, bell: &Bell) {
        loop {
            let pause = match self.deliver_due() {
                Ok(next) => next.map(|due| due.since(self.clock.now()).min(LOOK_EVERY)),
                Err(error) => {
                    warn!(%error, "delayed messages wait: {error}");
                    Some(RETRY_AFTER)
                }
            };
            self.delivered.show(&self.progress);
            let unsaved = self.file.save_if_due(&self.progress, &self.store);
            if !bell.wait(pause.or(unsaved)) {
                break;
            }
        }
        self.file.save(&self.progress, &self.store);
    }

    /// Delivers all due messages. Returns the time of the next delivery, if any message waits. A failed level does not
    /// delay the others.
    fn deliver_due(&mut self) -> Result<Option<UnixMillis>, DeliveryError> {
        let mut next = None;
        let mut failed = None;
        for (level, queue_id) in self.levels.queues() {
            match self.deliver_level(level, queue_id) {
                Ok(due) => next = next.into_iter().chain(due).min(),
                Err(error) => failed = Some(error),
            }
        }
        failed.map_or(Ok(next), Err)
    }

    fn deliver_level(&mut self, level: u32, queue_id: QueueId) -> Result<Option<UnixMillis>, DeliveryError> {
        while let Some(due) = self.due_of(level, queue_id)? {
            if due > self.clock.now() {
                return Ok(Some(due));
            }
            self.deliver_some(level, queue_id)?;
        }
        Ok(None)
    }

    /// Returns when the first message of a level is due.
    fn due_of(&self, level: u32, queue_id: QueueId) -> Result<Option<UnixMillis>, ReadError> {
        let entry = self.store.entry(topic::SCHEDULE, queue_id, self.progress.offset(level))?;
        Ok(entry.map(|entry| self.due(level, entry.tags_code)))
    }

    /// Returns the due time. One beyond the level's delay comes from another configuration or clock and counts as due.
    fn due(&self, level: u32, tags_code: i64) -> UnixMillis {
        let now = self.clock.now();
        let latest = now.plus(self.levels.delay(level));
        if tags_code > latest.0 { now } else { UnixMillis(tags_code) }
    }

    fn deliver_some(&mut self, level: u32, queue_id: QueueId) -> Result<(), DeliveryError> {
        let now = self.clock.now();
        let first = self.progress.offset(level);
        let mut groups: Vec<[Message; 1]> = Vec::new();
        let mut next = first;
        let mut bytes = 0;
        while groups.len() < BATCH
            && bytes < BATCH_BYTES
            && let Some(entry) = self.store.entry(topic::SCHEDULE, queue_id, next)?
            && self.due(level, entry.tags_code) <= now
        {
            next = next.plus(1);
            match scheduled_at(&self.store, entry.log_offset)?.map(real_message) {
                Some(Some(message)) => {
                    bytes += message.record_bytes();
                    groups.push([message]);
                }
                Some(None) => {
                    error!(level, at = %entry.log_offset, "a delayed message without its real topic is dropped")
                }
                None => {}
            }
        }
        while !groups.is_empty() {
            match self.store.append(&groups) {
                Ok(appended) => {
                    self.progress.delivered_up_to(appended.last().expect("not empty").end);
                    break;
                }
                // This message can never be delivered, and must not block the ones after it.
                Err(error) if let Some(group) = error.culprit() => {
                    let [message] = groups.remove(group);
                    error!(level, topic = %message.topic, %error, "a delayed message is dropped");
                }
                Err(error) => return Err(error.into()),
            }
        }
        self.progress.advance(level, next);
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
