//! Changes the states of dead letters on a master. There is one writer at a time, so a state that it has seen holds
//! until it appends.

use std::ops::Range;

use mq_protocol::dead_letter::DeadLetterState;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_protocol::record::Message;
use mq_protocol::topic;
use mq_store::{AppendError, QueueBounds, ReadError};
use parking_lot::MutexGuard;
use rangemap::RangeSet;
use tracing::warn;

use super::states::{RANGE_BYTES, closed, count, split};
use crate::broker::Broker;
use crate::control::{ClosedDeadLetters, DeadLetterRecord};

/// A group of records goes whole into one file, so a large one could leave much of the previous file unused.
const RESEND_GROUPS_PER_FILE: u64 = 16;
const MAX_RESEND_GROUP_BYTES: u64 = 256 << 10;

pub(crate) struct DeadLetterWriter<'b> {
    broker: &'b Broker,
    _turn: MutexGuard<'b, ()>,
}

pub(crate) struct ResentLetter {
    pub(crate) offset: QueueOffset,
    pub(crate) at: LogOffset,
    /// `None`: an earlier dead letter of the same message has the copy.
    pub(crate) copy: Option<Message>,
}

/// Resent dead letters whose copies are appended with one record.
#[derive(Default)]
struct ResendGroup {
    offsets: RangeSet<QueueOffset>,
    copies: Vec<Message>,
    bytes: u64,
}

impl Broker {
    /// Waits for the other writers, who may wait for the disk.
    pub(crate) fn dead_letter_writer(&self) -> DeadLetterWriter<'_> {
        DeadLetterWriter { broker: self, _turn: self.dead_letters.turn.lock() }
    }

    /// Reads all states before this broker leads. It may wait for the disk.
    pub(crate) fn lead_dead_letters(&self) -> Result<(), ReadError> {
        let states = &self.dead_letters;
        states.catch_up(&self.log)?;
        // A queue without messages begins at 0 again if its files are removed. Its next dead letters must be open.
        let mut is_truncated = false;
        for (group, queue, closed_until) in states.closed_ends() {
            let end = self.log.store.queue_end(&topic::dead_letter_topic(&group), queue);
            if end < closed_until {
                states.table.write().queue_mut(&group, queue).truncate(end);
                is_truncated = true;
            }
        }
        if is_truncated && let Err(error) = self.dead_letter_writer().renew() {
            warn!(%error, "the log still has states of dead letters that no longer exist");
        }
        Ok(())
    }
}

impl DeadLetterWriter<'_> {
    /// Dismisses the open dead letters in these ranges, and returns their number. It may use all of the disk reserve.
    pub(crate) fn dismiss(
        &self,
        group: &str,
        queue: QueueId,
        ranges: &[Range<QueueOffset>],
    ) -> Result<u64, AppendError> {
        let open_in = |range: &Range<QueueOffset>| {
            self.broker.dead_letters.open_ranges(group, queue, QueueBounds { min: range.start, max: range.end })
        };
        let open = Vec::from_iter(ranges.iter().flat_map(open_in).collect::<RangeSet<_>>());
        let parts = split(group, queue, DeadLetterState::Dismissed, &open);
        let records: Vec<_> = parts.into_iter().map(|part| self.record(Some(part))).collect();
        self.append(&records)?;
        Ok(count(&open))
    }

    /// Appends the copies of dead letters together with their new state.
    pub(crate) fn resend(&self, group: &str, queue: QueueId, letters: Vec<ResentLetter>) -> Result<(), AppendError> {
        let store = &self.broker.log.store;
        let Some(oldest) = letters.first().map(|letter| letter.at) else { return Ok(()) };
        let limit = MAX_RESEND_GROUP_BYTES.min(store.segment_bytes() / RESEND_GROUPS_PER_FILE);
        let mut parts: Vec<ResendGroup> = Vec::new();
        for ResentLetter { offset, copy, .. } in letters {
            let bytes = RANGE_BYTES + copy.as_ref().map_or(0, Message::record_bytes) as u64;
            if parts.last().is_none_or(|part| part.bytes + bytes > limit) {
                parts.push(ResendGroup::default());
            }
            let part = parts.last_mut().expect("pushed above if there was none");
            part.offsets.insert(offset..offset.plus(1));
            part.copies.extend(copy);
            part.bytes += bytes;
        }
        let mut records = Vec::new();
        let mut groups = Vec::new();
        for ResendGroup { offsets, mut copies, .. } in parts {
            let resent = closed(group, queue, DeadLetterState::Resent, &Vec::from_iter(offsets));
            let record = DeadLetterRecord { copies: copies.len(), ..self.record(Some(resent)) };
            copies.insert(0, self.message(&record));
            groups.push(copies);
            records.push(record);
        }
        store.append_deliveries(&groups, || Some(oldest))?;
        self.apply(&records);
        Ok(())
    }

    /// Appends all states again, so that the records before them are no longer needed once these are committed. Only a
    /// broker that leads knows all states.
    pub(crate) fn renew(&self) -> Result<(), AppendError> {
        self.renew_as(self.broker.dead_letters.is_imported(&self.broker.log.store))
    }

    /// Adds the states that tools have kept, and notes in the log that this was done. `None`: there is no dead letter,
    /// so the note can wait for the first change.
    pub(crate) fn import(&self, found: Option<Vec<ClosedDeadLetters>>) -> Result<(), AppendError> {
        let Some(found) = found else {
            self.broker.dead_letters.table.write().is_imported = true;
            return Ok(());
        };
        let records: Vec<_> = found.into_iter().map(|part| self.record(Some(part))).collect();
        self.apply(&records);
        self.renew_as(true)
    }

    /// Only the last record names the new base, because a crash may keep just the first ones.
    fn renew_as(&self, is_imported: bool) -> Result<(), AppendError> {
        let Broker { log, dead_letters, .. } = self.broker;
        dead_letters.join_expired(log);
        let base = log.store.queue_end(topic::CONTROL, DeadLetterRecord::QUEUE);
        let parts = dead_letters.table.read().parts();
        let mut records: Vec<_> = parts.into_iter().map(|part| self.record(Some(part))).collect();
        records.push(DeadLetterRecord { closed: None, copies: 0, base, is_imported });
        self.append(&records)
    }

    fn record(&self, closed: Option<ClosedDeadLetters>) -> DeadLetterRecord {
        let Broker { log, dead_letters, .. } = self.broker;
        let base = dead_letters.table.read().base;
        DeadLetterRecord { closed, copies: 0, base, is_imported: dead_letters.is_imported(&log.store) }
    }

    fn message(&self, record: &DeadLetterRecord) -> Message {
        record.message(self.broker.log.store_host, self.broker.clock.now())
    }

    fn append(&self, records: &[DeadLetterRecord]) -> Result<(), AppendError> {
        if !records.is_empty() {
            let groups: Vec<_> = records.iter().map(|record| [self.message(record)]).collect();
            self.broker.log.store.append(&groups)?;
            self.apply(records);
        }
        Ok(())
    }

    fn apply(&self, records: &[DeadLetterRecord]) {
        let mut table = self.broker.dead_letters.table.write();
        records.iter().for_each(|record| table.apply(record));
    }
}
