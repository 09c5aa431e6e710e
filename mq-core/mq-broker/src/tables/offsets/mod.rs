//! Consumer offsets: how far each group has consumed each queue. They are in `config/consumerOffset.json`, with a
//! journal of changes.
//!
//! Commits only increase an offset, so that a late commit of a queue's former owner changes nothing. An operator's
//! reset may set any offset. Then commits are ignored until the consumer knows of the reset and pulls again. An
//! offset beyond its queue's end may decrease: a power cut lost messages that were consumed but not on disk, and the
//! group must not skip the ones that follow.

mod changes;
mod replicated;
mod table;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use mq_protocol::body::{ConsumerOffsetTable, DataVersion};
use mq_protocol::ids::{QueueId, QueueOffset, UnixMillis};
use mq_protocol::topic;
use mq_store::Backend;
use parking_lot::Mutex;
use serde::Deserialize;
use tracing::info;

use crate::config::BrokerConfig;
use crate::tables::config_file::{ConfigFile, Origin, SaveError};
use crate::tables::journal::Journal;
use crate::tables::topics::next_version;
use changes::Change;
use table::Table;

pub(crate) struct OffsetTable {
    file: ConfigFile,
    limit: usize,
    table: Mutex<Table>,
    /// The number of queues whose reset is under way. It is usually zero, and then pulls skip the lookup.
    resets_under_way: AtomicUsize,
    /// Held during the write, so that an older table never replaces a newer one.
    saving: Mutex<Saving>,
}

/// Limit of offsets in a broker, because all are written every few seconds.
const MAX_OFFSETS: usize = 2_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the broker keeps {limit} consumer offsets, its limit; delete groups or topics that are no longer used")]
pub(crate) struct TooManyOffsets {
    limit: usize,
}

struct Saving {
    journal: Journal,
    /// A reusable buffer for waiting changes.
    changes: Vec<u8>,
    /// True if the last save failed. Then the next one is not early.
    failed: bool,
}

/// The file's contents, and a master's answer to its slave. Negative offsets and keys of other forms are ignored.
#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct StoredOffsets {
    data_version: DataVersion,
    offset_table: BTreeMap<String, BTreeMap<String, i64>>,
}

impl StoredOffsets {
    /// Returns each offset with its group, topic and queue.
    pub(crate) fn offsets(&self) -> impl Iterator<Item = (&str, &str, QueueId, QueueOffset)> {
        self.offset_table.iter().flat_map(|(key, queues)| {
            queues.iter().filter_map(|(queue, offset)| {
                let (topic, group) = key.split_once('@')?;
                Some((group, topic, queue.parse().ok()?, QueueOffset(u64::try_from(*offset).ok()?)))
            })
        })
    }
}

impl OffsetTable {
    pub(crate) fn open(config: &BrokerConfig, backend: Arc<dyn Backend>, now: UnixMillis) -> io::Result<Self> {
        let file = ConfigFile::new(&config.config_directory(), "consumerOffset.json");
        let (stored, origin): (StoredOffsets, Origin) = file.load_stamped()?.unwrap_or_default();
        let first = DataVersion { timestamp: now.0, ..DataVersion::default() };
        let version = if stored.data_version == DataVersion::default() { first } else { stored.data_version };
        let mut table = Table { version, ..Table::default() };
        stored.offsets().for_each(|(group, topic, queue, offset)| table.insert(group, topic, queue, offset));
        let mut changes = 0;
        let journal = Journal::open(backend, &changes::JOURNAL, origin, |frame| {
            changes += changes::read(frame).map(|change| table.apply(change)).count();
        });
        if changes > 0 {
            info!(changes, "offsets that were committed since the last save are taken from their journal");
        }
        table.dirty = changes > 0;
        let saving = Mutex::new(Saving { journal, changes: Vec::new(), failed: false });
        Ok(Self { file, limit: MAX_OFFSETS, table: Mutex::new(table), resets_under_way: AtomicUsize::new(0), saving })
    }

    pub(crate) fn get(&self, group: &str, topic: &str, queue: QueueId) -> Option<QueueOffset> {
        self.table.lock().get(group, topic, queue)
    }

    /// Returns an error if there is no room for a new offset. Existing ones can always change.
    pub(crate) fn admit(&self, group: &str, topic: &str, queue: QueueId) -> Result<(), TooManyOffsets> {
        let table = self.table.lock();
        if table.count < self.limit || table.get(group, topic, queue).is_some() {
            return Ok(());
        }
        Err(TooManyOffsets { limit: self.limit })
    }

    /// Commits a consumer's progress in a queue that ends at `end`. Ignores an offset lower than the current one, and
    /// one for which there is no room (see [`Self::admit`]).
    pub(crate) fn commit(&self, group: &str, topic: &str, queue: QueueId, offset: QueueOffset, end: QueueOffset) {
        let mut table = self.table.lock();
        if table.is_being_reset(group, topic, queue) {
            return;
        }
        let has_room = table.count < self.limit || !topic::is_writable_by_clients(topic);
        match table.get_mut(group, topic, queue) {
            Some(held) if (offset..=end.max(offset)).contains(held) => return,
            Some(held) => *held = offset,
            None if has_room => table.insert(group, topic, queue, offset),
            None => return,
        }
        table.note(Change::Offset { group, topic, queue, offset });
    }

    /// Returns the group's offset in this queue. If it has none, sets it to `start`.
    pub(crate) fn begin(&self, group: &str, topic: &str, queue: QueueId, start: QueueOffset) -> QueueOffset {
        let mut table = self.table.lock();
        table.get(group, topic, queue).unwrap_or_else(|| {
            table.change(Change::Offset { group, topic, queue, offset: start });
            start
        })
    }

    /// Sets an offset for an operator. If consumers do not know of an earlier reset yet, they learn of this one
    /// instead.
    pub(crate) fn reset(&self, group: &str, topic: &str, queue: QueueId, offset: QueueOffset) {
        let mut table = self.table.lock();
        if let Some(unheard) = table.resets.get_mut(group).and_then(|topics| topics.get_mut(topic)?.get_mut(&queue)) {
            *unheard = offset;
        }
        table.change(Change::Offset { group, topic, queue, offset });
    }

    /// Sets an offset and has the group's consumers continue there. They learn of it from their next pull of the
    /// queue.
    pub(crate) fn redirect(&self, group: &str, topic: &str, queue: QueueId, offset: QueueOffset) {
        let mut table = self.table.lock();
        table.change(Change::Offset { group, topic, queue, offset });
        let resets = table.resets.entry(group.to_owned()).or_default().entry(topic.to_owned()).or_default();
        if resets.insert(queue, offset).is_none() {
            self.resets_under_way.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the offset of a reset that no pull of the queue has met yet.
    pub(crate) fn redirection(&self, group: &str, topic: &str, queue: QueueId) -> Option<QueueOffset> {
        self.table.lock().reset_of(group, topic, queue)
    }

    /// For a pop: returns the offset of a reset that the queue's consumers do not know of yet. Each reset is returned
    /// once.
    pub(crate) fn take_redirection(&self, group: &str, topic: &str, queue: QueueId) -> Option<QueueOffset> {
        self.take_reset(group, topic, queue, |_| false)
    }

    /// For a pull: returns where its consumer has to go after a reset, unless it is there already. Commits are ignored
    /// until the next pull, because the consumer may send one before it reads the answer. That would undo the reset.
    pub(crate) fn redirect_pull(&self, group: &str, topic: &str, queue: QueueId, from: i64) -> Option<QueueOffset> {
        let is_elsewhere = |to: QueueOffset| u64::try_from(from) != Ok(to.0);
        self.take_reset(group, topic, queue, is_elsewhere).filter(|to| is_elsewhere(*to))
    }

    fn take_reset(
        &self,
        group: &str,
        topic: &str,
        queue: QueueId,
        awaits_pull: impl Fn(QueueOffset) -> bool,
    ) -> Option<QueueOffset> {
        if self.resets_under_way.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let mut table = self.table.lock();
        if table::remove(&mut table.awaiting_pull, group, topic, queue).is_some() {
            self.resets_under_way.fetch_sub(1, Ordering::Relaxed);
        }
        let offset = table::remove(&mut table.resets, group, topic, queue)?;
        if awaits_pull(offset) {
            table
                .awaiting_pull
                .entry(group.to_owned())
                .or_default()
                .entry(topic.to_owned())
                .or_default()
                .insert(queue, offset);
        } else {
            self.resets_under_way.fetch_sub(1, Ordering::Relaxed);
        }
        Some(offset)
    }

    /// After a crash: reduces offsets beyond their queue's end to this end. Returns how many it changed.
    pub(crate) fn take_back(&self, end_of: impl Fn(&str, QueueId) -> QueueOffset) -> usize {
        let mut table = self.table.lock();
        let Table { offsets, waiting, dirty, .. } = &mut *table;
        let mut taken_back = 0;
        for (group, topics) in offsets {
            for (topic, queues) in Arc::make_mut(topics) {
                for (queue, offset) in queues {
                    let end = end_of(topic, *queue);
                    if *offset > end {
                        *offset = end;
                        waiting.add(Change::Offset { group, topic, queue: *queue, offset: end });
                        taken_back += 1;
                    }
                }
            }
        }
        *dirty |= taken_back > 0;
        taken_back
    }

    pub(crate) fn topics_of(&self, group: &str) -> Vec<String> {
        self.table.lock().offsets.get(group).map(|topics| topics.keys().cloned().collect()).unwrap_or_default()
    }

    pub(crate) fn groups_of(&self, topic: &str) -> Vec<String> {
        let table = self.table.lock();
        table.offsets.iter().filter(|(_, topics)| topics.contains_key(topic)).map(|(group, _)| group.clone()).collect()
    }

    pub(crate) fn of(&self, group: &str, topic: &str) -> BTreeMap<QueueId, QueueOffset> {
        self.table.lock().offsets.get(group).and_then(|topics| topics.get(topic)).cloned().unwrap_or_default()
    }

    pub(crate) fn copy(&self, source: &str, target: &str, topic: &str) -> Result<(), TooManyOffsets> {
        let mut table = self.table.lock();
        let queues = table.offsets.get(source).and_then(|topics| topics.get(topic)).cloned().unwrap_or_default();
        if table.count + queues.len() > self.limit {
            return Err(TooManyOffsets { limit: self.limit });
        }
        for (queue, offset) in queues {
            table.change(Change::Offset { group: target, topic, queue, offset });
        }
        Ok(())
    }

    /// Deletes one offset on a slave, whose master no longer has it.
    pub(crate) fn forget(&self, group: &str, topic: &str, queue: QueueId) {
        self.table.lock().change(Change::OffsetGone { group, topic, queue });
    }

    pub(crate) fn forget_topic(&self, topic: &str) {
        let mut table = self.table.lock();
        table.change(Change::TopicGone(topic));
        table.resets.values_mut().for_each(|topics| drop(topics.remove(topic)));
        table.awaiting_pull.values_mut().for_each(|topics| drop(topics.remove(topic)));
        self.recount(&table);
    }

    pub(crate) fn forget_group(&self, group: &str) {
        let mut table = self.table.lock();
        table.change(Change::GroupGone(group));
        table.resets.remove(group);
        table.awaiting_pull.remove(group);
        self.recount(&table);
    }

    fn recount(&self, table: &Table) {
        let count = table
            .resets
            .values()
            .chain(table.awaiting_pull.values())
            .flat_map(HashMap::values)
            .map(BTreeMap::len)
            .sum();
        self.resets_under_way.store(count, Ordering::Relaxed);
    }

    pub(crate) fn snapshot(&self) -> ConsumerOffsetTable {
        let snapshot = self.table.lock().as_it_is();
        snapshot.into_body()
    }

    /// Returns true if changes wait for the journal.
    pub(crate) fn has_changes(&self) -> bool {
        !self.table.lock().waiting.is_empty()
    }

    /// Writes new changes to the journal without waiting for the disk. Returns true if the table should be saved
    /// early, because the journal is too long or lacks changes. It returns false if the last save failed.
    pub(crate) fn write_journal(&self) -> bool {
        let Some(mut saving) = self.saving.try_lock() else { return false };
        let Saving { journal, changes, failed } = &mut *saving;
        {
            let mut table = self.table.lock();
            if table.waiting.overflowed() {
                return !*failed;
            }
            table.waiting.swap(changes);
        }
        journal.add(changes);
        journal.is_very_long() && !*failed
    }

    /// Writes the table if it changed. If that fails, syncs the journal.
    pub(crate) fn save(&self, now: UnixMillis) -> Result<(), SaveError> {
        let mut saving = self.saving.lock();
        let Saving { journal, changes, failed } = &mut *saving;
        let (snapshot, overflowed) = {
            let mut table = self.table.lock();
            if !table.dirty {
                return Ok(());
            }
            table.dirty = false;
            table.version = next_version(table.version, now);
            let overflowed = table.waiting.overflowed();
            table.waiting.swap(changes);
            (table.as_it_is(), overflowed)
        };
        // The table has these changes too. The journal needs them in case the table cannot be written.
        journal.add(changes);
        let saved = self.file.render(&snapshot.into_body()).and_then(|rendered| {
            journal.note_table(rendered.stamp());
            self.file.write(&rendered)?;
            journal.table_is_written(rendered.stamp());
            Ok(())
        });
        *failed = saved.is_err();
        saved.inspect_err(|_| {
            journal.sync();
            let mut table = self.table.lock();
            table.dirty = true;
            if overflowed {
                table.waiting.overflow();
            }
        })
    }
}

#[cfg(test)]
mod tests;
