//! Appends due messages to their real topics, each once and in the order in which they arrived.

use std::collections::HashMap;

use mq_protocol::ByteString;
use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::topic;
use mq_store::timer::{TimerEntry, TimerError, TimerSlotChain};
use tracing::error;

use super::{TimerDriver, TimerDriverError, weight};
use crate::delivery::scheduled_messages::scheduled_at;
use crate::delivery::timers::copies::MessageFingerprint;
use crate::delivery::timers::message::{self, TimerCopyTimestamps, TimerProperties};

/// The recalled messages of a slot, each with the first offset of its latest recall.
type RecalledMessages = HashMap<MessageFingerprint, LogOffset>;

/// Limits of one append, in messages and in about how many bytes.
const MAX_BATCH_MESSAGES: usize = 128;
const MAX_BATCH_BYTES: usize = 1 << 20;

/// What happens to a due entry.
enum TimerFireOutcome {
    Nothing,
    Discarded { real_topic: ByteString },
    Copy { real_topic: ByteString, copy: Message },
}

/// The entries of one append.
#[derive(Default)]
struct TimerFireBatch {
    copies: Vec<[Message; 1]>,
    bytes: usize,
    counts: Vec<(ByteString, i64)>,
    /// The number of the slot's entries up to the end of this batch.
    position: u64,
}

impl TimerDriver {
    pub(super) fn deliver_late(&mut self, stored: &StoredMessage) -> Result<(), TimerDriverError> {
        let times = TimerCopyTimestamps { linked_at: None, now: self.clock.now() };
        if self.was_rolled(stored, times) || self.placement.is_deleted(stored) {
            return Ok(());
        }
        match message::delivered(&stored.message, times) {
            Some(copy) if !self.copies.take(&copy, false) => {
                let copy = self.placement.immediate(copy);
                self.append(vec![[copy]])
            }
            _ => Ok(()),
        }
    }

    /// Delivers a slot's messages in the order in which they arrived.
    pub(super) fn fire(&mut self, slot: UnixMillis) -> Result<(), TimerDriverError> {
        if self.progress.read_time != slot {
            (self.progress.read_time, self.progress.fired) = (slot, 0);
        }
        match self.fire_entries(slot) {
            Err(TimerDriverError::Index(TimerError::Damaged { path, at })) => self.rebuild_wheel(&path, at),
            Err(error) => Err(error),
            Ok(()) => {
                let mut index = self.timers.index.lock();
                index.clear(slot);
                self.timers.congestion.set_count(slot, 0);
                self.progress.read_time = UnixMillis(slot.0 + index.precision_ms());
                self.progress.fired = 0;
                drop(index);
                self.unsaved = true;
                self.save_if_many();
                Ok(())
            }
        }
    }

    fn fire_entries(&mut self, slot: UnixMillis) -> Result<(), TimerDriverError> {
        let Some((chain, deleted)) = self.open_slot(slot)? else { return Ok(()) };
        let mut batch = TimerFireBatch { position: self.progress.fired, ..TimerFireBatch::default() };
        let done = self.progress.fired;
        let mut position = 0;
        for chunk in 0..chain.chunk_count() {
            let entries = self.timers.index.lock().chunk(&chain, chunk)?;
            for entry in entries {
                position += 1;
                if position > done {
                    self.fire_entry(&entry, &deleted, &mut batch)?;
                }
            }
        }
        self.finish(&mut batch)
    }

    fn fire_entry(
        &mut self,
        entry: &TimerEntry,
        deleted: &RecalledMessages,
        batch: &mut TimerFireBatch,
    ) -> Result<(), TimerDriverError> {
        let fired = self.fire_outcome(entry, deleted)?;
        // Entries without an append are finished after those before them, so that they are done once even if the
        // append fails.
        match fired {
            TimerFireOutcome::Copy { real_topic, copy } => {
                if self.copies.has(&copy, entry.rolls) {
                    self.finish(batch)?;
                    self.copies.take(&copy, entry.rolls);
                } else {
                    batch.bytes += copy.record_bytes();
                    batch.copies.push([copy]);
                }
                batch.counts.push((real_topic, -weight(entry)));
            }
            TimerFireOutcome::Discarded { real_topic } => {
                self.finish(batch)?;
                batch.counts.push((real_topic, -weight(entry)));
            }
            TimerFireOutcome::Nothing => self.finish(batch)?,
        }
        batch.position += 1;
        if batch.copies.is_empty() || batch.copies.len() >= MAX_BATCH_MESSAGES || batch.bytes >= MAX_BATCH_BYTES {
            self.finish(batch)?;
        }
        Ok(())
    }

    /// Appends the messages of a batch and marks its entries as fired.
    fn finish(&mut self, batch: &mut TimerFireBatch) -> Result<(), TimerDriverError> {
        if batch.position == self.progress.fired {
            return Ok(());
        }
        let appends = !batch.copies.is_empty();
        self.append(std::mem::take(&mut batch.copies))?;
        self.progress.fired = batch.position;
        self.unsaved = true;
        let now = self.clock.now();
        self.timers.stats.timers_fired(batch.counts.len() as u64);
        for (topic, messages) in batch.counts.drain(..) {
            self.timers.counts.lock().fired(&topic, messages, now);
        }
        batch.bytes = 0;
        if appends {
            self.save_if_many();
        }
        Ok(())
    }

    /// Returns a slot's entries, and the messages that some of them recall.
    fn open_slot(&self, slot: UnixMillis) -> Result<Option<(TimerSlotChain, RecalledMessages)>, TimerDriverError> {
        let mut deleting = Vec::new();
        let chain = self.timers.index.lock().walk(slot, |entry| {
            if entry.deletes && !entry.rolls {
                deleting.push(entry.log_offset);
            }
        })?;
        let mut deleted = RecalledMessages::new();
        for at in deleting {
            if let Some(stored) = scheduled_at(&self.store, at)? {
                let Some(recalled) = message::deleted_by(&stored.message) else { continue };
                let first = message::first_offset(&stored).unwrap_or(at);
                let latest = deleted.entry(recalled).or_insert(first);
                *latest = first.max(*latest);
            }
        }
        Ok(chain.map(|chain| (chain, deleted)))
    }

    fn fire_outcome(
        &self,
        entry: &TimerEntry,
        deleted: &RecalledMessages,
    ) -> Result<TimerFireOutcome, TimerDriverError> {
        let Some(stored) = scheduled_at(&self.store, entry.log_offset)? else { return Ok(TimerFireOutcome::Nothing) };
        let waiting = &stored.message;
        let Some(TimerProperties { real_topic, due, .. }) =
            message::timer_properties(waiting).filter(|_| waiting.topic == topic::TIMER)
        else {
            error!(at = %entry.log_offset, "the record of a timer entry is another message; the entry is dropped");
            return Ok(TimerFireOutcome::Nothing);
        };
        if self.placement.is_deleted(&stored) {
            return Ok(TimerFireOutcome::Discarded { real_topic });
        }
        let times = TimerCopyTimestamps { linked_at: Some(entry.written_at), now: self.now() };
        if entry.rolls {
            return Ok(TimerFireOutcome::Copy {
                real_topic,
                copy: message::rolled(&stored, times, &self.timers.window),
            });
        }
        if self.was_rolled(&stored, times) || self.timers.is_exported(&stored, due) {
            return Ok(TimerFireOutcome::Discarded { real_topic });
        }
        // A producer may send a message again after it recalled it. If the order is unknown, the recall applies.
        let was_sent_before = |recall: &LogOffset| message::first_offset(&stored).is_none_or(|first| first < *recall);
        let is_recalled = message::deletable_as(waiting).and_then(|key| deleted.get(&key)).is_some_and(was_sent_before);
        Ok(match message::delivered(waiting, times).filter(|_| !entry.deletes && !is_recalled) {
            Some(copy) => TimerFireOutcome::Copy { real_topic, copy: self.placement.immediate(copy) },
            None => TimerFireOutcome::Discarded { real_topic },
        })
    }

    /// Returns true if the message was rolled before the start. Its new record is delivered instead.
    fn was_rolled(&self, waiting: &StoredMessage, times: TimerCopyTimestamps) -> bool {
        !self.copies.is_empty() && self.copies.has(&message::rolled(waiting, times, &self.timers.window), true)
    }

    /// Appends messages. A message that the store can never accept is dropped, so that it does not block the others.
    pub(super) fn append(&mut self, mut batch: Vec<[Message; 1]>) -> Result<(), TimerDriverError> {
        // A slave has got these messages with its master's log.
        while !batch.is_empty() && self.master.is_none() {
            // Timers fire in order, so the oldest record also waits for all timers that are due before it.
            match self.store.append_deliveries(&batch, || self.timers.needed_from(&self.store).ok()?) {
                Ok(appended) => {
                    let end = appended.last().expect("a group each").end;
                    self.counted_until = self.counted_until.max(end);
                    if batch.iter().any(|[message]| message.topic == topic::TIMER) {
                        self.rolled_until = end;
                    }
                    self.copies_unsaved += batch.len() as u64;
                    self.unsaved = true;
                    return Ok(());
                }
                Err(error) => match error.invalid_group() {
                    Some(group) => {
                        let [message] = batch.remove(group);
                        error!(
                            %error,
                            topic = %message.topic,
                            "a message that was due cannot be stored and is dropped"
                        );
                    }
                    None => return Err(error.into()),
                },
            }
        }
        Ok(())
    }

    /// Links everything again from the topic, because the timer log is damaged.
    pub(super) fn rebuild_wheel(&mut self, path: &str, at: u64) -> Result<(), TimerDriverError> {
        error!(path, at, "the timer log is damaged; the timer wheel is rebuilt from its topic");
        self.progress = self.timers.index.lock().reset(self.progress, self.clock.now())?;
        self.timers.counts.lock().clear();
        self.timers.congestion.forget_all();
        if self.master.is_none() {
            self.find_copies();
        }
        self.unsaved = true;
        Ok(())
    }
}
