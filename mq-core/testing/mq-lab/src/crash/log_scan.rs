//! Reads the half messages and their outcomes from the commit log's bytes, without mq-store.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use bytes::Bytes;
use mq_protocol::record::StoredMessage;
use mq_protocol::{sys_flag, topic};

use super::plan::{MessageId, SeededMessageGenerator, TOPIC};

#[derive(Clone, Debug, Default)]
pub struct LogTransactionSummary {
    /// Keyed by their offset in the half queue.
    pub half_messages: BTreeMap<u64, MessageId>,
    /// Half-queue offsets that an OP record ends.
    pub ended: BTreeSet<u64>,
    /// How often each transaction's real message is in the log.
    pub committed: BTreeMap<MessageId, u32>,
    pub parked: BTreeMap<MessageId, u32>,
    pub records: u64,
}

impl LogTransactionSummary {
    /// Reads the segment files of a store directory.
    pub fn from_directory(store: &Path) -> io::Result<Self> {
        let mut facts = Self::default();
        segments(store)?.iter().for_each(|segment| facts.read_segment(segment));
        Ok(facts)
    }

    /// Reads one segment. The caller passes the segments in order.
    pub fn read_segment(&mut self, segment: &Bytes) {
        records(segment).for_each(|record| self.note(&record));
    }

    fn note(&mut self, record: &StoredMessage) {
        self.records += 1;
        let message = &record.message;
        let id = SeededMessageGenerator::id_of(&message.body);
        match (&*message.topic, id) {
            (topic::HALF, Some(id)) => drop(self.half_messages.insert(record.queue_offset.0, id)),
            (topic::OP_HALF, _) => self.ended.extend(op_offsets(&message.body)),
            (topic::CHECK_MAX_TIME, Some(id)) => *self.parked.entry(id).or_default() += 1,
            (TOPIC, Some(id)) if sys_flag::transaction_bits(message.sys_flag) == sys_flag::TRANSACTION_COMMIT => {
                *self.committed.entry(id).or_default() += 1;
            }
            _ => {}
        }
    }

    /// Half messages without an OP record.
    #[must_use]
    pub fn open_half_messages(&self) -> Vec<MessageId> {
        self.half_messages.iter().filter(|(offset, _)| !self.ended.contains(offset)).map(|(_, id)| *id).collect()
    }
}

/// Reads the files of a store's commit log, in their order.
pub fn segments(store: &Path) -> io::Result<Vec<Bytes>> {
    let mut paths: Vec<_> =
        std::fs::read_dir(store.join("commitlog"))?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
    paths.sort();
    paths.iter().map(|path| Ok(std::fs::read(path)?.into())).collect()
}

/// Returns the records of a segment, up to the first bytes that are none.
pub fn records(segment: &Bytes) -> impl Iterator<Item = StoredMessage> {
    let mut rest = segment.clone();
    std::iter::from_fn(move || {
        StoredMessage::decode(&rest).ok().inspect(|record| rest = rest.slice(record.size as usize..))
    })
}

fn op_offsets(body: &[u8]) -> impl Iterator<Item = u64> {
    std::str::from_utf8(body).unwrap_or_default().split(',').filter_map(|offset| offset.parse().ok())
}
