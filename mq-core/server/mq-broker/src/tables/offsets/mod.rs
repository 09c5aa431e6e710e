//! Consumer offsets: how far each group has consumed each queue. They are in `config/consumerOffset.json`, with a
//! journal of changes.
//!
//! Only the explicit commit of a queue's owner lowers an offset (`consumers.rs`). An operator's reset may set any
//! offset. Then commits are rejected until a pull confirms the reset (`resets.rs`). Anybody may lower an offset that is
//! beyond its queue's end: a power cut lost messages that were consumed but not on disk, and the group must not skip
//! the ones that follow.

mod by_queue;
mod by_topic;
mod changes;
mod consumers;
mod lite;
mod replication;
mod resets;
mod table;

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::sync::Arc;

use mq_protocol::body::{ConsumerOffsetTable, DataVersion};
use mq_protocol::ids::{QueueId, QueueOffset, UnixMillis};
use mq_protocol::topic;
use mq_store::Backend;
use parking_lot::Mutex;
use serde::Deserialize;
use tracing::info;

use crate::config::BrokerConfig;
use crate::tables::config_file::{ConfigFile, ConfigSaveError, TableFileVersion};
use crate::tables::journal::Journal;
use crate::tables::topics::next_version;
use by_topic::OffsetsByTopic;
use changes::OffsetChange;
use consumers::RecentQueueConsumers;
pub(crate) use consumers::{ConsumerConnectionId, OffsetCommit, OffsetCommitError, OffsetCommitOutcome, RewindPolicy};
pub(crate) use lite::{LiteAnchor, LiteOffsets, parse_lite_key};
use resets::{PendingReset, PendingResets, ResetState, StoredResets};
use table::OffsetTableState;

pub(crate) struct OffsetTable {
    file: ConfigFile,
    limit: usize,
    table: Mutex<OffsetTableState>,
    resets_file: ConfigFile,
    /// The contents of `resets_file`. The lock is held during its write.
    saved_resets: Mutex<PendingResets>,
    /// Held during the write, so that an older table never replaces a newer one.
    save_state: Mutex<OffsetJournalState>,
}

/// Limit of offsets in a broker, because all are written every few seconds.
const MAX_OFFSETS: usize = 2_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the broker keeps {limit} consumer offsets, its limit; delete groups or topics that are no longer used")]
pub(crate) struct TooManyOffsets {
    limit: usize,
}

struct OffsetJournalState {
    journal: Journal,
    /// A reusable buffer for waiting changes.
    changes: Vec<u8>,
    /// True if the last save failed. Then the next one is not early.
    failed: bool,
}

/// The file's contents, and a master's response to its slave. Negative offsets and keys of other forms are ignored.
#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct StoredOffsets {
    data_version: DataVersion,
    offset_table: BTreeMap<String, BTreeMap<String, i64>>,
    /// True if the master has left out the entries of lite topics, because they do not fit into its response.
    pub(crate) omits_lite: bool,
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
        let (stored, origin): (StoredOffsets, TableFileVersion) = file.load_stamped()?.unwrap_or_default();
        let first = DataVersion { timestamp: now.0, ..DataVersion::default() };
        let version = if stored.data_version == DataVersion::default() { first } else { stored.data_version };
        let mut table = OffsetTableState { version, ..OffsetTableState::default() };
        stored.offsets().for_each(|(group, topic, queue, offset)| table.insert(group, topic, queue, offset));
        let mut changes = 0;
        let journal = Journal::open(backend, &changes::JOURNAL, origin, |frame| {
            changes += changes::read(frame).map(|change| table.apply(change)).count();
        });
        if changes > 0 {
            info!(changes, "offsets that were committed since the last save are taken from their journal");
        }
        table.dirty = changes > 0;
        let save_state = Mutex::new(OffsetJournalState { journal, changes: Vec::new(), failed: false });
        let resets_file = ConfigFile::new(&config.config_directory(), "offsetResets.json");
        let saved_resets = resets_file.load::<StoredResets>()?.unwrap_or_default().resets;
        for (group, topic, queue, reset) in saved_resets.iter() {
            // Another offset shows that the reset was confirmed after the file was written.
            if table.get(group, topic, queue) == Some(reset.to) {
                table.resets.insert(group, topic, queue, *reset);
            }
        }
        let saved_resets = Mutex::new(saved_resets);
        Ok(Self { file, limit: MAX_OFFSETS, table: Mutex::new(table), resets_file, saved_resets, save_state })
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

    /// Advances an offset for the broker itself, in a queue that ends at `end`. Ignores an offset lower than the
    /// current one, one during a reset, and one for which there is no room (see [`Self::admit`]).
    pub(crate) fn commit(&self, group: &str, topic: &str, queue: QueueId, offset: QueueOffset, end: QueueOffset) {
        let mut table = self.table.lock();
        let is_behind = table.get(group, topic, queue).is_some_and(|held| (offset..=end.max(offset)).contains(&held));
        if !is_behind && table.resets.get(group, topic, queue).is_none() {
            self.set(&mut table, group, topic, queue, offset);
        }
    }

    /// Applies a consumer's commit in a queue that ends at `end`.
    pub(crate) fn commit_for_consumer(
        &self,
        group: &str,
        topic: &str,
        queue: QueueId,
        commit: OffsetCommit,
        end: QueueOffset,
    ) -> Result<OffsetCommitOutcome, OffsetCommitError> {
        let mut table = self.table.lock();
        let held = table.get(group, topic, queue);
        if held == Some(commit.offset) {
            return Ok(OffsetCommitOutcome::Unchanged);
        }
        if table.resets.get(group, topic, queue).is_some() {
            return Err(OffsetCommitError::CrossesReset);
        }
        let is_lower = held.is_some_and(|held| commit.offset < held && held <= end);
        match table.consumers.queues.get_mut(group, topic, queue) {
            Some(consumers) => {
                consumers.check(commit, is_lower)?;
                consumers.set_owner(commit.consumer);
            }
            None => RecentQueueConsumers::default().check(commit, is_lower)?,
        }
        self.set(&mut table, group, topic, queue, commit.offset);
        Ok(if is_lower { OffsetCommitOutcome::Lowered } else { OffsetCommitOutcome::Stored })
    }

    fn set(&self, table: &mut OffsetTableState, group: &str, topic: &str, queue: QueueId, offset: QueueOffset) {
        let has_room = table.count < self.limit || !topic::is_writable_by_clients(topic);
        match table.get_mut(group, topic, queue) {
            Some(held) => *held = offset,
            None if has_room => table.insert(group, topic, queue, offset),
            None => return,
        }
        table.note(OffsetChange::Offset { group, topic, queue, offset });
    }

    /// Notes that a consumer takes a queue and asks where to start.
    pub(crate) fn note_query(&self, group: &str, topic: &str, queue: QueueId, consumer: ConsumerConnectionId) {
        self.table.lock().consumers.update(group, topic, queue, |consumers| consumers.queried(consumer));
    }

    /// Notes a pull at offset `from`. Returns the offset of a reset instead if the consumer has to continue there.
    pub(crate) fn note_pull(
        &self,
        group: &str,
        topic: &str,
        queue: QueueId,
        consumer: ConsumerConnectionId,
        from: i64,
    ) -> Option<QueueOffset> {
        let mut table = self.table.lock();
        let table = &mut *table;
        if let Some(reset) = table.resets.get_mut(group, topic, queue) {
            let has_pulled =
                table.consumers.queues.get(group, topic, queue).is_some_and(|all| all.has_pulled(consumer));
            if !reset.is_completed_by(consumer, from, has_pulled) {
                reset.state = ResetState::Redirected { consumer, from };
                return Some(reset.to);
            }
            table.resets.remove(group, topic, queue);
        }
        // Tools read any queue as this group, and none of them owns it.
        if let Ok(from) = u64::try_from(from)
            && group != topic::TOOLS_GROUP
        {
            table.consumers.update(group, topic, queue, |consumers| consumers.pulled(consumer, QueueOffset(from)));
        }
        None
    }

    pub(crate) fn has_pulled(&self, group: &str, topic: &str, queue: QueueId, consumer: ConsumerConnectionId) -> bool {
        let table = self.table.lock();
        table.consumers.queues.get(group, topic, queue).is_some_and(|consumers| consumers.has_pulled(consumer))
    }

    /// Returns the group's offset in this queue. If it has none, sets it to `start`.
    pub(crate) fn begin(&self, group: &str, topic: &str, queue: QueueId, start: QueueOffset) -> QueueOffset {
        let mut table = self.table.lock();
        table.get(group, topic, queue).unwrap_or_else(|| {
            table.change(OffsetChange::Offset { group, topic, queue, offset: start });
            start
        })
    }

    /// Sets an offset for an operator. If consumers do not know of an earlier reset yet, they learn of this one
    /// instead.
    pub(crate) fn reset(&self, group: &str, topic: &str, queue: QueueId, offset: QueueOffset) {
        self.table.lock().reset(group, topic, queue, offset);
    }

    /// Sets an offset and has the group's consumers continue there. They learn of it from their next pull of the
    /// queue.
    pub(crate) fn redirect(&self, group: &str, topic: &str, queue: QueueId, offset: QueueOffset) {
        let mut table = self.table.lock();
        table.reset(group, topic, queue, offset);
        table.resets.insert(group, topic, queue, PendingReset::pending(offset));
    }

    /// Returns the offset of a reset that no pull of the queue has met yet.
    pub(crate) fn redirection(&self, group: &str, topic: &str, queue: QueueId) -> Option<QueueOffset> {
        let reset = self.table.lock().resets.get(group, topic, queue).copied()?;
        (reset.state == ResetState::Pending).then_some(reset.to)
    }

    /// Completes a reset for a pop, whose position the broker keeps. Returns the new offset.
    pub(crate) fn take_redirection(&self, group: &str, topic: &str, queue: QueueId) -> Option<QueueOffset> {
        self.table.lock().resets.remove(group, topic, queue).map(|reset| reset.to)
    }

    /// After a crash: reduces offsets beyond their queue's end to this end. Returns how many it changed.
    pub(crate) fn clamp_to_queue_ends(&self, end_of: impl Fn(&str, QueueId) -> QueueOffset) -> usize {
        let mut table = self.table.lock();
        let OffsetTableState { offsets, waiting, dirty, .. } = &mut *table;
        let mut clamped = 0;
        for (group, topics) in offsets {
            for (topic, queues) in Arc::make_mut(topics).iter_mut() {
                for (queue, offset) in queues {
                    let end = end_of(topic, *queue);
                    if *offset > end {
                        *offset = end;
                        waiting.add(OffsetChange::Offset { group, topic, queue: *queue, offset: end });
                        clamped += 1;
                    }
                }
            }
        }
        *dirty |= clamped > 0;
        clamped
    }

    /// Returns the topics in which any group has an offset. Lite topics are not among them.
    pub(crate) fn topics(&self) -> HashSet<String> {
        self.table.lock().offsets.values().flat_map(|topics| real_topics(topics)).collect()
    }

    pub(crate) fn topics_of(&self, group: &str) -> Vec<String> {
        self.table.lock().offsets.get(group).map(|topics| real_topics(topics).collect()).unwrap_or_default()
    }

    pub(crate) fn groups_of(&self, topic: &str) -> Vec<String> {
        let table = self.table.lock();
        table.offsets.iter().filter(|(_, topics)| topics.get(topic).is_some()).map(|(group, _)| group.clone()).collect()
    }

    pub(crate) fn queue_offsets(&self, group: &str, topic: &str) -> BTreeMap<QueueId, QueueOffset> {
        self.table.lock().offsets.get(group).and_then(|topics| topics.get(topic)).cloned().unwrap_or_default()
    }

    /// Deletes one offset with its unconfirmed reset.
    pub(crate) fn forget(&self, group: &str, topic: &str, queue: QueueId) {
        let mut table = self.table.lock();
        table.change(OffsetChange::OffsetDeleted { group, topic, queue });
        table.resets.remove(group, topic, queue);
    }

    pub(crate) fn forget_topic(&self, topic: &str) {
        let mut table = self.table.lock();
        table.change(OffsetChange::TopicDeleted(topic));
        table.resets.remove_topic(topic);
        table.consumers.queues.remove_topic(topic);
    }

    pub(crate) fn forget_group(&self, group: &str) {
        let mut table = self.table.lock();
        table.change(OffsetChange::GroupDeleted(group));
        table.resets.remove_group(group);
        table.consumers.queues.remove_group(group);
    }

    /// Leaves out the entries of lite topics unless the JSON of the whole table fits into `max_bytes`.
    pub(crate) fn snapshot_within(&self, max_bytes: usize) -> ConsumerOffsetTable {
        let snapshot = self.table.lock().snapshot();
        if snapshot.fits_into(max_bytes) { snapshot.into_body() } else { snapshot.into_body_without_lite() }
    }

    pub(crate) fn snapshot_without_lite(&self) -> ConsumerOffsetTable {
        let snapshot = self.table.lock().snapshot();
        snapshot.into_body_without_lite()
    }

    /// Returns true if changes wait for the journal.
    pub(crate) fn has_changes(&self) -> bool {
        !self.table.lock().waiting.is_empty()
    }

    /// Writes new changes to the journal without waiting for the disk. Returns true if the table should be saved
    /// early, because the journal is too long or lacks changes. It returns false if the last save failed.
    pub(crate) fn write_journal(&self) -> bool {
        self.save_state.try_lock().is_some_and(|mut save_state| self.write_changes(&mut save_state))
    }

    /// Writes new changes to the journal. It waits for a running save, which may have begun before them.
    pub(crate) fn write_journal_blocking(&self) {
        self.write_changes(&mut self.save_state.lock());
    }

    fn write_changes(&self, OffsetJournalState { journal, changes, failed }: &mut OffsetJournalState) -> bool {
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

    /// Writes the offsets and the unconfirmed resets, if they have changed.
    pub(crate) fn save(&self, now: UnixMillis) -> Result<(), ConfigSaveError> {
        self.save_table(now).and(self.save_resets())
    }

    fn save_resets(&self) -> Result<(), ConfigSaveError> {
        let mut saved = self.saved_resets.lock();
        let stored = StoredResets { resets: self.resets() };
        if stored.resets != *saved {
            self.resets_file.save(&stored)?;
            *saved = stored.resets;
        }
        Ok(())
    }

    /// Writes the table if it changed. If that fails, syncs the journal.
    fn save_table(&self, now: UnixMillis) -> Result<(), ConfigSaveError> {
        let mut save_state = self.save_state.lock();
        let OffsetJournalState { journal, changes, failed } = &mut *save_state;
        let (snapshot, overflowed) = {
            let mut table = self.table.lock();
            if !table.dirty {
                return Ok(());
            }
            table.dirty = false;
            table.version = next_version(table.version, now);
            let overflowed = table.waiting.overflowed();
            table.waiting.swap(changes);
            (table.snapshot(), overflowed)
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

fn real_topics(topics: &OffsetsByTopic) -> impl Iterator<Item = String> {
    topics.real().map(|(topic, _)| topic.clone())
}

#[cfg(test)]
mod tests;
