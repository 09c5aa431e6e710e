//! Statistics of pops for metrics: how far the journal is read, and its records by group and topic.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use bytestring::ByteString;
use mq_protocol::ids::{QueueId, UnixMillis};
use parking_lot::Mutex;

use super::PopState;

/// Limit of the pairs of topic and group with counters of their own.
const MAX_COUNTED_PAIRS: usize = 20_000;

/// Counters for each pair. A pop or acknowledgement costs one addition, which is little beside its record.
#[derive(Default)]
pub(super) struct PopCounterTable(Mutex<HashMap<(ByteString, ByteString), PopCounters>>);

/// The number of records of one topic and group since the start.
#[derive(Clone, Debug, Default)]
pub(crate) struct PopCounters {
    pub(crate) checkpoints_written: u64,
    pub(crate) acks_written: u64,
    /// The number of checkpoints and acknowledgements by revive queue.
    pub(crate) read: BTreeMap<u32, [u64; 2]>,
    pub(crate) revived: u64,
}

pub(crate) struct ReviveQueueLag {
    pub(crate) queue_id: QueueId,
    pub(crate) unread: u64,
    /// How long the first unread record has waited.
    pub(crate) late: Duration,
}

pub(crate) struct PopStats {
    pub(crate) queues: Vec<ReviveQueueLag>,
    pub(crate) cursors: u64,
    pub(crate) checkpoints: u64,
    pub(crate) counters: Vec<((ByteString, ByteString), PopCounters)>,
}

impl PopCounterTable {
    pub(super) fn wrote(&self, topic: &str, group: &str, checkpoints: u64, acks: u64) {
        self.with(topic, group, |entry| {
            entry.checkpoints_written += checkpoints;
            entry.acks_written += acks;
        });
    }

    pub(super) fn read(&self, topic: &str, group: &str, queue_id: QueueId, is_ack: bool) {
        self.with(topic, group, |entry| entry.read.entry(queue_id.0).or_default()[usize::from(is_ack)] += 1);
    }

    pub(super) fn revived(&self, topic: &str, group: &str) {
        self.with(topic, group, |entry| entry.revived += 1);
    }

    fn with(&self, topic: &str, group: &str, add: impl FnOnce(&mut PopCounters)) {
        let key = (topic.into(), group.into());
        let mut counters = self.0.lock();
        if counters.len() < MAX_COUNTED_PAIRS || counters.contains_key(&key) {
            add(counters.entry(key).or_default());
        }
    }
}

impl PopState {
    /// Keeps the counters for whose topic and group `is_kept` returns true.
    pub(crate) fn retain_counters(&self, is_kept: impl Fn(&str, &str) -> bool) {
        // Pops do not wait for the look-ups.
        let mut pairs: Vec<(ByteString, ByteString)> = self.counters.0.lock().keys().cloned().collect();
        pairs.retain(|(topic, group)| !is_kept(topic, group));
        for pair in &pairs {
            self.counters.0.lock().remove(pair);
        }
    }

    /// Reads the first unread record of each revive queue.
    pub(crate) fn stats(&self, now: UnixMillis) -> PopStats {
        let (next, checkpoints) = {
            let journal = self.journal.lock();
            (journal.next.clone(), journal.engine.open_checkpoints())
        };
        let queues = next.into_iter().zip(0..).map(|(next, queue)| {
            let queue_id = QueueId(queue);
            let end = self.store.queue_bounds(&self.writer.topic, queue_id).max;
            let entry = self.store.entry(&self.writer.topic, queue_id, next).ok().flatten();
            let first = entry.and_then(|entry| self.store.read(entry.log_offset).ok().flatten());
            let late = first.map_or(Duration::ZERO, |first| now.since(first.store_timestamp));
            ReviveQueueLag { queue_id, unread: end.0.saturating_sub(next.0), late }
        });
        let counters = self.counters.0.lock().iter().map(|(key, entry)| (key.clone(), entry.clone())).collect();
        let cursors = self.cursors.lock().len() as u64;
        PopStats { queues: queues.collect(), cursors, checkpoints: checkpoints as u64, counters }
    }
}
