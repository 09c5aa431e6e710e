//! All consume queues by topic and number, and the queues that wait to be written.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytestring::ByteString;
use foldhash::quality::RandomState;
use mq_protocol::ids::{QueueId, QueueOffset};
use parking_lot::{Mutex, RwLock};
use smallvec::SmallVec;

use super::consume_queue::ConsumeQueue;
use super::entry::QueueEntry;
use super::files::QueueFilePool;
use crate::backend::Backend;
use crate::error::{DiskError, IoResultPathExt};
use crate::options::{BUFFERED_ENTRIES, QUEUES_PER_WRITE_OUT};
use crate::skipped_ranges::SkippedRangeTally;

/// With more queues than this, syncing the whole file system is cheaper.
const MAX_INDIVIDUAL_SYNCS: usize = 64;

/// Which queues [`QueueTable::write_out`] writes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteOutScope {
    All,
    /// The queues that have waited longest: see [`QUEUES_PER_WRITE_OUT`].
    Oldest,
}

pub(crate) struct QueueTable {
    files: Arc<QueueFilePool>,
    /// The hasher has random keys, because clients choose the names.
    by_topic: RwLock<HashMap<ByteString, TopicQueues, RandomState>>,
    /// Queues with entries that are only in memory, in the order in which they began to wait.
    waiting: Mutex<VecDeque<Arc<ConsumeQueue>>>,
    waiting_entries: AtomicUsize,
    /// Queues with files that were written since the last sync.
    unsynced: Mutex<Vec<Arc<ConsumeQueue>>>,
}

/// The queues of one topic, by number. Most topics have all numbers from 0 on, so that the number is also the index.
#[derive(Default)]
struct TopicQueues(SmallVec<[Arc<ConsumeQueue>; 1]>);

impl TopicQueues {
    fn position(&self, id: QueueId) -> Result<usize, usize> {
        let guess = id.0 as usize;
        if self.0.get(guess).is_some_and(|queue| queue.id == id) {
            return Ok(guess);
        }
        self.0.binary_search_by_key(&id, |queue| queue.id)
    }

    fn get(&self, id: QueueId) -> Option<&Arc<ConsumeQueue>> {
        self.position(id).ok().map(|position| &self.0[position])
    }

    fn get_or_insert_with(&mut self, id: QueueId, make: impl FnOnce() -> Arc<ConsumeQueue>) -> &Arc<ConsumeQueue> {
        let position = self.position(id).unwrap_or_else(|free| {
            self.0.insert(free, make());
            free
        });
        &self.0[position]
    }
}

impl QueueTable {
    pub(crate) fn new(files: QueueFilePool) -> Self {
        Self {
            files: Arc::new(files),
            by_topic: RwLock::default(),
            waiting: Mutex::default(),
            waiting_entries: AtomicUsize::new(0),
            unsynced: Mutex::default(),
        }
    }

    pub(crate) fn backend(&self) -> &dyn Backend {
        self.files.backend()
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        self.files.file_bytes()
    }

    /// Finds the queues on disk. See [`ConsumeQueue::load`].
    pub(crate) fn load(&self, settled: u64, log_min: u64) -> Result<(), DiskError> {
        let backend = self.backend();
        let list = |directory: &str| backend.list(directory).at_path(backend, directory);
        for topic in list(super::DIRECTORY)?.into_iter().filter(|entry| entry.is_directory) {
            for queue in list(&format!("{}/{}", super::DIRECTORY, topic.name))? {
                let Ok(id) = queue.name.parse() else { continue };
                self.get_or_create(&topic.name.as_str().into(), id).load(settled, log_min)?;
            }
        }
        Ok(())
    }

    /// Damage that [`QueueTable::load`] found.
    pub(crate) fn damage(&self) -> Option<String> {
        self.files.damage()
    }

    pub(crate) fn get(&self, topic: &str, id: QueueId) -> Option<Arc<ConsumeQueue>> {
        self.by_topic.read().get(topic)?.get(id).cloned()
    }

    pub(crate) fn get_or_create(&self, topic: &ByteString, id: QueueId) -> Arc<ConsumeQueue> {
        if let Some(queue) = self.get(topic, id) {
            return queue;
        }
        // Copied, because a topic that is a slice of a frame would keep the whole frame in memory.
        let own_topic = ByteString::from(topic.to_string());
        let mut by_topic = self.by_topic.write();
        let queues = by_topic.entry(own_topic.clone()).or_default();
        let make = || Arc::new(ConsumeQueue::new(own_topic, id, self.files.clone()));
        queues.get_or_insert_with(id, make).clone()
    }

    pub(crate) fn for_topic(&self, topic: &str) -> Vec<Arc<ConsumeQueue>> {
        self.by_topic.read().get(topic).map(|queues| queues.0.to_vec()).unwrap_or_default()
    }

    pub(crate) fn topics(&self) -> Vec<ByteString> {
        self.by_topic.read().keys().cloned().collect()
    }

    pub(crate) fn all(&self) -> Vec<Arc<ConsumeQueue>> {
        self.by_topic.read().values().flat_map(|queues| queues.0.iter().cloned()).collect()
    }

    pub(crate) fn publish(&self, queue: &Arc<ConsumeQueue>, offset: QueueOffset, entry: QueueEntry) {
        // Counted first, because another thread may write the entry at once and subtract it.
        self.waiting_entries.fetch_add(1, Ordering::Relaxed);
        if queue.publish(offset, entry) {
            self.waiting.lock().push_back(queue.clone());
        }
    }

    pub(crate) fn restore(
        &self,
        queue: &Arc<ConsumeQueue>,
        offset: QueueOffset,
        entry: QueueEntry,
    ) -> Result<(), DiskError> {
        let next = queue.next();
        let first = queue.restore(offset, entry)?;
        self.waiting_entries.fetch_add(usize::from(queue.next() != next), Ordering::Relaxed);
        if first {
            self.waiting.lock().push_back(queue.clone());
        }
        Ok(())
    }

    /// Adds entries for `lost` messages, up to `offset`, to a queue that has entries.
    pub(crate) fn fill(
        &self,
        queue: &Arc<ConsumeQueue>,
        offset: QueueOffset,
        lost: SkippedRangeTally,
    ) -> Result<(), DiskError> {
        let next = queue.next();
        let fits = offset.0.saturating_sub(next.0) <= lost.max_messages();
        let missing = if next > QueueOffset::ZERO && fits { next.0..offset.0 } else { 0..0 };
        missing.map(QueueOffset).try_for_each(|offset| self.restore(queue, offset, lost.entry))
    }

    /// See [`ConsumeQueue::number_from`].
    pub(crate) fn number_from(&self, queue: Arc<ConsumeQueue>, offset: QueueOffset) -> Result<(), DiskError> {
        queue.number_from(offset)?;
        self.unsynced.lock().push(queue);
        Ok(())
    }

    pub(crate) fn waiting_entries(&self) -> usize {
        self.waiting_entries.load(Ordering::Relaxed)
    }

    /// Writes waiting entries to their files. Entries that cannot be written keep waiting. Calls must not overlap.
    pub(crate) fn write_out(&self, scope: WriteOutScope) -> Result<(), DiskError> {
        // Queues that begin to wait during this call are left to the next one.
        let count = self.waiting.lock().len();
        for done in 0..count {
            let is_enough = done >= QUEUES_PER_WRITE_OUT && self.waiting_entries() <= BUFFERED_ENTRIES;
            if is_enough && scope == WriteOutScope::Oldest {
                break;
            }
            let Some(queue) = self.waiting.lock().pop_front() else { break };
            match queue.write_out() {
                Ok(written) => {
                    self.waiting_entries.fetch_sub(written, Ordering::Relaxed);
                    self.unsynced.lock().push(queue);
                }
                Err(error) => {
                    self.waiting.lock().push_front(queue);
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// Syncs every file that was written. After an error the state of the files is unknown until the next start.
    pub(crate) fn sync(&self) -> Result<(), DiskError> {
        let unsynced = std::mem::take(&mut *self.unsynced.lock());
        if unsynced.len() > MAX_INDIVIDUAL_SYNCS {
            // Cleared first: files written from now on wait for the next sync.
            unsynced.iter().for_each(|queue| queue.forget_unsynced());
            let backend = self.files.backend();
            return backend.sync_all().at_path(backend, super::DIRECTORY);
        }
        unsynced.iter().try_for_each(|queue| queue.sync())
    }

    pub(crate) fn cut_all(&self) -> Result<(), DiskError> {
        for queue in self.all() {
            queue.cut()?;
            self.unsynced.lock().push(queue);
        }
        Ok(())
    }

    /// See [`ConsumeQueue::clear`].
    pub(crate) fn clear(&self, queue: &ConsumeQueue) -> Result<(), DiskError> {
        let dropped = queue.clear()?;
        self.waiting_entries.fetch_sub(dropped, Ordering::Relaxed);
        Ok(())
    }

    /// Removes the entries of all records from `settled` on, which may not have been synced.
    #[cfg(feature = "failpoints")]
    pub(crate) fn drop_from(&self, settled: u64, log_min: u64) {
        for queue in self.all() {
            queue.load(settled, log_min).expect("the failpoint can read the queues");
            queue.cut().expect("the failpoint can cut the queues");
        }
    }
}

#[cfg(test)]
mod tests {
    use mq_protocol::ids::LogOffset;

    use super::*;
    use crate::backend::MemoryBackend;

    fn publish(queues: &QueueTable, id: usize) {
        let queue = queues.get_or_create(&"T".into(), QueueId(id as u32));
        queues.publish(&queue, queue.assign(), QueueEntry { log_offset: LogOffset::ZERO, size: 100, tags_code: 0 });
    }

    /// Returns a table in which `count` queues wait with one entry each.
    fn waiting_queues(count: usize) -> QueueTable {
        let queues = QueueTable::new(QueueFilePool::new(Arc::new(MemoryBackend::new()), 10, false));
        (0..count).for_each(|id| publish(&queues, id));
        queues
    }

    #[test]
    fn busy_queues_do_not_keep_another_one_waiting() {
        let queues = waiting_queues(QUEUES_PER_WRITE_OUT + 1);
        let last_files = || queues.backend().list(&format!("consumequeue/T/{QUEUES_PER_WRITE_OUT}")).unwrap().len();
        queues.write_out(WriteOutScope::Oldest).unwrap();
        assert_eq!((queues.waiting_entries(), last_files()), (1, 0));
        (0..QUEUES_PER_WRITE_OUT).for_each(|id| publish(&queues, id));
        queues.write_out(WriteOutScope::Oldest).unwrap();
        assert_eq!((queues.waiting_entries(), last_files()), (1, 1));
    }

    #[test]
    fn full_write_out_leaves_no_entry_in_memory() {
        let queues = waiting_queues(QUEUES_PER_WRITE_OUT + 1);
        queues.write_out(WriteOutScope::All).unwrap();
        assert_eq!(queues.waiting_entries(), 0);
    }
}
