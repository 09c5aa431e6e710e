//! Selects the timers that move to the successor of a drained broker. The drain sends them.
//!
//! The log offset of a timer's first record identifies it through all rolls. Timers move in that order, so one offset
//! says which have moved.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use mq_protocol::ids::{LogOffset, QueueOffset, UnixMillis};
use mq_protocol::record::StoredMessage;
use mq_protocol::topic;
use mq_store::{DiskError, ReadError, Store};
use serde::{Deserialize, Serialize};

use super::SharedTimerIndex;
use super::copies::MessageFingerprint;
use super::message::{self, QUEUE, TimerProperties};
use crate::delivery::scheduled_messages::scheduled_at;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TimerExportProgress {
    /// The successor delivers the timers of this slot and of later ones.
    pub(crate) cutoff: UnixMillis,
    /// This broker delivers nothing from this slot on. It is after the cutoff if a timer cannot move.
    local_until: UnixMillis,
    /// The records of the timer topic below this offset need no export any more.
    pub(crate) next_record: QueueOffset,
    /// The timers whose first record lies below this offset have moved.
    cursor: LogOffset,
}

/// A timer or a recall that moves.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExportedTimer {
    pub(crate) first_offset: LogOffset,
    /// The offset of one of its records that is still in the log.
    pub(crate) log_offset: LogOffset,
    recall_key: Option<RecallKey>,
}

/// A recall applies to the messages of its slot that have its fingerprint.
type RecallKey = (MessageFingerprint, UnixMillis);

impl SharedTimerIndex {
    /// Returns the start of an export that leaves the timers of the next `horizon` to this broker.
    pub(crate) fn plan_export(
        &self,
        store: &Store,
        now: UnixMillis,
        horizon: Duration,
    ) -> Result<TimerExportProgress, ReadError> {
        // A timer that is being rolled may have only a record that is not visible yet.
        let visible = store.visible();
        let oldest = self.needed_from(store)?.map_or(visible, |needed| needed.min(visible));
        let first = store.queue_bounds(topic::TIMER, QUEUE).min;
        let next_record = first.plus(store.count_below(topic::TIMER, QUEUE, first, oldest)?);
        // If the clock was set back, the timers have already been read beyond `now`.
        let cutoff = now.max(self.progress.lock().read_time).plus(horizon);
        Ok(TimerExportProgress { cutoff, local_until: cutoff, next_record, cursor: LogOffset::ZERO })
    }

    pub(crate) fn set_cutoff(&self, cutoff: Option<UnixMillis>) {
        self.cutoff.store(cutoff.map_or(i64::MAX, |cutoff| cutoff.0), SeqCst);
    }

    /// Returns true if the successor delivers this timer, so that the driver has to discard it.
    pub(super) fn is_exported(&self, stored: &StoredMessage, due: UnixMillis) -> bool {
        due.0 >= self.cutoff.load(SeqCst) && message::lasting_first_offset(stored).is_some()
    }

    /// Returns about how many timers are neither delivered nor moved. It is zero only if none is left.
    pub(crate) fn remaining(&self, store: &Store, export: Option<TimerExportProgress>) -> Result<u64, DiskError> {
        let progress = *self.progress.lock();
        let next = export.map_or(progress.queue_offset, |export| export.next_record.min(progress.queue_offset));
        let until = export.map_or(UnixMillis(i64::MAX), |export| export.local_until);
        let index = self.index.lock();
        let mut local = 0;
        if index.next_slot(progress.read_time).is_some_and(|slot| slot < until) {
            index.counts(|count| local += if count.slot < until { count.messages } else { 0 })?;
            // A recall lowers the count of its slot even if it matches no message.
            local = u64::max(local, 1);
        }
        Ok(local + store.queue_end(topic::TIMER, QUEUE).0.saturating_sub(next.0))
    }
}

impl TimerExportProgress {
    /// Returns the slot from which the successor has all timers, or `None` while the export is behind.
    pub(crate) fn moved_from(self, store: &Store) -> Option<UnixMillis> {
        (self.next_record >= store.queue_bounds(topic::TIMER, QUEUE).max).then_some(self.local_until)
    }

    /// Returns the next timers, at most `limit`, and the progress once they have moved. It reads the timer topic up to
    /// `end`, which must be visible.
    pub(crate) fn select(
        mut self,
        store: &Store,
        end: QueueOffset,
        limit: usize,
    ) -> Result<(Vec<ExportedTimer>, Self), ReadError> {
        let records = self.next_record.0..end.0;
        let mut selected = BTreeMap::new();
        let mut has_recalls = false;
        self.next_record = end;
        scan(store, records.clone(), self.cutoff, |stored, timer| {
            has_recalls |= timer.deletes;
            let Some(first_offset) = message::lasting_first_offset(stored) else {
                self.local_until = self.local_until.max(UnixMillis(timer.due.0 + 1));
                return;
            };
            if first_offset < self.cursor {
                return;
            }
            let recall_key = message::deletable_as(&stored.message).map(|key| (key, timer.due));
            let exported = ExportedTimer { first_offset, log_offset: stored.log_offset, recall_key };
            selected.insert(first_offset, (stored.queue_offset, exported));
            if selected.len() > limit
                && let Some((_, (postponed, _))) = selected.pop_last()
            {
                self.next_record = self.next_record.min(postponed);
            }
        })?;
        let mut timers: Vec<ExportedTimer> = selected.into_values().map(|(_, timer)| timer).collect();
        if let Some(last) = timers.last() {
            self.cursor = last.first_offset.plus(1);
        }
        if has_recalls {
            drop_recalled(store, records, self.cutoff, &mut timers)?;
        }
        Ok((timers, self))
    }
}

/// Removes recalled timers, because the successor would deliver one that is due before its recall has arrived.
fn drop_recalled(
    store: &Store,
    records: Range<u64>,
    cutoff: UnixMillis,
    timers: &mut Vec<ExportedTimer>,
) -> Result<(), ReadError> {
    let mut latest_recalls: HashMap<RecallKey, LogOffset> =
        timers.iter().filter_map(|timer| Some((timer.recall_key?, LogOffset::ZERO))).collect();
    scan(store, records, cutoff, |stored, timer| {
        if let Some(recalled) = message::deleted_by(&stored.message)
            && let Some(latest) = latest_recalls.get_mut(&(recalled, timer.due))
        {
            *latest = message::first_offset(stored).unwrap_or(stored.log_offset).max(*latest);
        }
    })?;
    timers.retain(|timer| timer.recall_key.is_none_or(|key| timer.first_offset >= latest_recalls[&key]));
    Ok(())
}

/// Visits the timers and recalls among these records whose slot is not before the cutoff.
fn scan(
    store: &Store,
    records: Range<u64>,
    cutoff: UnixMillis,
    mut visit: impl FnMut(&StoredMessage, &TimerProperties),
) -> Result<(), ReadError> {
    for offset in records.map(QueueOffset) {
        if let Some(entry) = store.entry(topic::TIMER, QUEUE, offset)?
            && let Some(stored) = scheduled_at(store, entry.log_offset)?
            && let Some(timer) = message::timer_properties(&stored.message)
            && timer.due >= cutoff
        {
            visit(&stored, &timer);
        }
    }
    Ok(())
}
