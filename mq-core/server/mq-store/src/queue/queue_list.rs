//! `checkback/queues` lists the queues of the store and their offsets. Without it, a queue whose files
//! somebody removed would look new, and would number its messages from 0 again.
//!
//! ```text
//! 0 magic "CBQUEUE1"    queues, sorted: min u64, next u64, number u32, length u16, topic    CRC-32 of all above u32
//! ```
//!
//! The highest bit of `length` marks a retired queue, which needs no files.
//!
//! It is written at the end of each start, at a clean end, and whenever the log alone would no longer show where a
//! queue ends. The entries that it counts are durable by then. In between, offsets only grow. A start trusts it
//! together with the durable mark.

use std::ops::Range;

use bytes::{Buf, BufMut};
use bytestring::ByteString;
use mq_protocol::ids::{QueueId, QueueOffset};

use super::{ConsumeQueue, QueueTable};
use crate::backend::{self, Backend};
use crate::error::{DiskError, IoResultPathExt};
use crate::skipped_ranges::SkippedRangeTally;

pub(crate) const QUEUE_LIST: &str = "checkback/queues";
const MAGIC: &[u8; 8] = b"CBQUEUE1";
/// Room for 100,000 topics with eight queues each. A start reads no more, so no longer list is written.
const MAX_BYTES: u64 = 64 << 20;
/// A topic is the name of a directory, so its length never has this bit.
const RETIRED: u16 = 1 << 15;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QueueListEntry {
    topic: ByteString,
    id: QueueId,
    min: QueueOffset,
    next: QueueOffset,
    is_retired: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SavedQueueList {
    Missing,
    Unreadable,
    Intact(Vec<QueueListEntry>),
}

impl SavedQueueList {
    /// Loads the list for a start.
    pub(crate) fn load_or_warn(backend: &dyn Backend) -> Self {
        const LOSS: &str = "this start does not notice removed queue files, and loses the offsets of deleted topics whose \
                            deletion has left the log";
        match Self::load(backend) {
            Ok(Self::Unreadable) => tracing::warn!("the list of queues is damaged; {LOSS}"),
            Err(error) => tracing::warn!(%error, "the list of queues cannot be read; {LOSS}"),
            Ok(list) => return list,
        }
        Self::Unreadable
    }

    pub(crate) fn load(backend: &dyn Backend) -> Result<Self, DiskError> {
        let Some(file) = backend::open_if_exists(backend, QUEUE_LIST).at_path(backend, QUEUE_LIST)? else {
            return Ok(Self::Missing);
        };
        let mut bytes = vec![0; file.bytes().at_path(backend, QUEUE_LIST)?.min(MAX_BYTES) as usize];
        file.read_at(0, &mut bytes).at_path(backend, QUEUE_LIST)?;
        Ok(decode(&bytes).map_or(Self::Unreadable, Self::Intact))
    }

    /// Lists the visible offsets of all queues.
    pub(crate) fn from_queues(queues: &QueueTable) -> Self {
        let mut entries: Vec<QueueListEntry> =
            queues.all().iter().map(|queue| QueueListEntry::from_queue(queue)).collect();
        entries.retain(|entry| entry.next > QueueOffset::ZERO);
        entries.sort_unstable();
        Self::Intact(entries)
    }

    /// Saves the list, whose entries must all be durable. Returns false if the list is too long or the write fails.
    /// Without a clean end, an older list or none only protects less.
    pub(crate) fn save(&self, backend: &dyn Backend) -> bool {
        let bytes = encode(self.entries());
        if bytes.len() as u64 > MAX_BYTES {
            tracing::warn!(
                bytes = bytes.len(),
                limit = MAX_BYTES,
                "the list of queues is too long to be written; the queues of deleted topics keep their files"
            );
            return false;
        }
        let saved = backend::replace_file(backend, QUEUE_LIST, &bytes).at_path(backend, QUEUE_LIST);
        if let Err(error) = &saved {
            tracing::warn!(%error, "the list of queues was not written; the next start may miss removed queue files");
        }
        saved.is_ok()
    }

    /// The topic and the number of each retired queue.
    pub(crate) fn retired(&self) -> impl Iterator<Item = (&str, QueueId)> {
        self.entries().iter().filter(|entry| entry.is_retired).map(|entry| (&*entry.topic, entry.id))
    }

    /// Continues the numbering of the retired queues, before the log is read.
    pub(crate) fn resume_retired(&self, queues: &QueueTable) -> Result<(), DiskError> {
        for entry in self.entries().iter().filter(|entry| entry.is_retired) {
            let has_directory = queues.get(&entry.topic, entry.id).is_some();
            let queue = queues.get_or_create(&entry.topic, entry.id);
            if !queue.has_files() {
                queue.resume_retired(entry.next);
                if has_directory {
                    queue.remove_retired_files()?;
                }
            } else if queue.next() < entry.next {
                // The queue was used again, and a crash has torn its fillers.
                queues.number_from(queue, entry.next)?;
            }
        }
        Ok(())
    }

    /// The listed queues that need files, and have none any more.
    pub(crate) fn missing(&self, queues: &QueueTable) -> Vec<&QueueListEntry> {
        let is_there =
            |entry: &&QueueListEntry| queues.get(&entry.topic, entry.id).is_some_and(|queue| queue.has_files());
        self.entries().iter().filter(|entry| !entry.is_retired && !is_there(entry)).collect()
    }

    /// Adds entries for lost messages at the end of each queue, because their offsets stay used.
    pub(crate) fn fill(&self, queues: &QueueTable, lost: SkippedRangeTally) -> Result<(), DiskError> {
        self.entries().iter().try_for_each(|entry| {
            let queue = queues.get(&entry.topic, entry.id);
            queue.map_or(Ok(()), |queue| queues.fill(&queue, entry.next, lost))
        })
    }

    /// Describes a queue whose files lost entries at their end. With `since_clean_end`, any other change of its first
    /// or last offset counts too. While the store runs, the start moves with the age of the log, and the end with each
    /// message.
    pub(crate) fn changed(&self, queues: &QueueTable, since_clean_end: bool) -> Option<String> {
        self.entries().iter().find_map(|entry| {
            let queue = queues.get(&entry.topic, entry.id)?;
            let min = queue.bounds().0;
            let next = queue.next();
            let is_changed = next < entry.next || since_clean_end && (min, next) != (entry.min, entry.next);
            is_changed
                .then(|| format!("{entry} has offsets {min} to {next} instead of {} to {}", entry.min, entry.next))
        })
    }

    /// Sets the start of each queue before the whole log is read, so that deleted and expired messages do not return.
    pub(crate) fn begin(&self, queues: &QueueTable) -> Result<(), DiskError> {
        self.entries().iter().try_for_each(|entry| {
            let queue = queues.get_or_create(&entry.topic, entry.id);
            if queue.next() < entry.min { queues.number_from(queue, entry.min) } else { Ok(()) }
        })
    }

    /// Continues the numbering of queues without messages, after the whole log has been read.
    pub(crate) fn finish(&self, queues: &QueueTable) -> Result<(), DiskError> {
        self.entries().iter().try_for_each(|entry| {
            let queue = queues.get_or_create(&entry.topic, entry.id);
            let is_empty = queue.next() <= entry.min && queue.next() < entry.next;
            if is_empty { queues.number_from(queue, entry.next) } else { Ok(()) }
        })
    }

    fn entries(&self) -> &[QueueListEntry] {
        if let Self::Intact(entries) = self { entries } else { &[] }
    }
}

/// Returns a queue's offsets without opening the store. They are exact after a clean end, and may be older otherwise.
/// `None`: no intact list has the queue.
pub fn saved_queue_offsets(
    backend: &dyn Backend,
    topic: &str,
    id: QueueId,
) -> Result<Option<Range<QueueOffset>>, DiskError> {
    let list = SavedQueueList::load(backend)?;
    Ok(list.entries().iter().find(|entry| &*entry.topic == topic && entry.id == id).map(|entry| entry.min..entry.next))
}

impl QueueListEntry {
    fn from_queue(queue: &ConsumeQueue) -> Self {
        let (min, next) = queue.bounds();
        Self { topic: queue.topic.clone(), id: queue.id, min, next, is_retired: queue.retired_at() == Some(min) }
    }
}

impl std::fmt::Display for QueueListEntry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "topic {} queue {}", self.topic, self.id)
    }
}

fn encode(entries: &[QueueListEntry]) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    for QueueListEntry { topic, id, min, next, is_retired } in entries {
        bytes.put_u64(min.0);
        bytes.put_u64(next.0);
        bytes.put_u32(id.0);
        let mark = if *is_retired { RETIRED } else { 0 };
        bytes.put_u16(topic.len() as u16 | mark);
        bytes.put_slice(topic.as_bytes());
    }
    let crc = crc32fast::hash(&bytes);
    bytes.put_u32(crc);
    bytes
}

fn decode(bytes: &[u8]) -> Option<Vec<QueueListEntry>> {
    let (content, crc) = bytes.split_last_chunk::<4>()?;
    if crc32fast::hash(content) != u32::from_be_bytes(*crc) {
        return None;
    }
    let mut rest = content.strip_prefix(MAGIC)?;
    let mut entries = Vec::new();
    while !rest.is_empty() {
        let min = QueueOffset(rest.try_get_u64().ok()?);
        let next = QueueOffset(rest.try_get_u64().ok()?);
        let id = QueueId(rest.try_get_u32().ok()?);
        let length = rest.try_get_u16().ok()?;
        let (topic, behind) = rest.split_at_checked(usize::from(length & !RETIRED))?;
        let is_retired = length & RETIRED != 0;
        entries.push(QueueListEntry { topic: std::str::from_utf8(topic).ok()?.into(), id, min, next, is_retired });
        rest = behind;
    }
    Some(entries)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::MemoryBackend;

    #[test]
    fn list_that_is_too_long_to_load_does_not_replace_the_saved_one() {
        const TOPIC_BYTES: usize = 32_000;
        let entry = QueueListEntry {
            topic: "T".repeat(TOPIC_BYTES).into(),
            id: QueueId(0),
            min: QueueOffset(1),
            next: QueueOffset(1),
            is_retired: true,
        };
        let backend = MemoryBackend::default();
        let short = SavedQueueList::Intact(vec![entry.clone()]);
        assert!(short.save(&backend));
        let long = SavedQueueList::Intact(vec![entry; MAX_BYTES as usize / TOPIC_BYTES + 1]);
        assert!(!long.save(&backend));
        assert_eq!(SavedQueueList::load(&backend).unwrap(), short);
    }
}
