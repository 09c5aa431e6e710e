//! The directory of a part: its queues, and where its sections are. Every reader fetches it, so it is small.
//!
//! ```text
//! block … │ blank │ positions │ key index │ directory │ directory's length u32, "CBP1"
//! ```
//! The sections follow each other without space, so the directory has only their lengths.

use std::ops::Range;
use std::sync::Arc;

use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};

use super::codec::{DecodeError, Decoder, TRUNCATED, ensure, put_numbers, u32_at};
use super::object_keys::LogObject;
use super::seal::Section;

const MAGIC: &[u8; 4] = b"CBP1";
pub(crate) const TRAILER_BYTES: u64 = 8;
/// Enough for a million queues.
pub(crate) const MAX_DIRECTORY_BYTES: u64 = 64 << 20;

/// What a part and all parts before it have of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct QueueSummary {
    pub(crate) topic: Arc<str>,
    pub(crate) id: QueueId,
    /// The first offset that was archived and not deleted. It may have expired.
    pub(crate) first: QueueOffset,
    pub(crate) end: QueueOffset,
    /// The store time of the last record.
    pub(crate) newest: UnixMillis,
    /// The start of the part that has set `first`.
    pub(crate) first_part: LogOffset,
    /// The start of the last part that has changed the queue.
    pub(crate) last_part: LogOffset,
    /// Indexes into [`Directory::runs`]: the queue's records in this part.
    pub(crate) runs: Range<u32>,
}

/// Consecutive records of one queue in one block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) block: u32,
    /// How many records the block has before these.
    pub(crate) skip: u32,
    pub(crate) count: u32,
    pub(crate) first: QueueOffset,
    pub(crate) newest: UnixMillis,
}

impl Run {
    pub(crate) fn end(&self) -> QueueOffset {
        self.first.plus(self.count.into())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BlockEntry {
    pub(crate) section: Section,
    pub(crate) raw_bytes: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Directory {
    /// The store time of the first record.
    pub(crate) oldest: UnixMillis,
    /// The bytes of all records. The rest of the part's log is a blank.
    pub(crate) record_bytes: u32,
    /// The blocks from this one on have the records that belong to no queue.
    pub(crate) queue_blocks: u32,
    pub(crate) blocks: Vec<BlockEntry>,
    pub(crate) blank: Section,
    pub(crate) positions: Section,
    pub(crate) key_index: Section,
    /// Sorted by topic and id.
    pub(crate) queues: Vec<QueueSummary>,
    pub(crate) runs: Vec<Run>,
}

impl Directory {
    pub(crate) fn queue(&self, topic: &str, id: QueueId) -> Option<&QueueSummary> {
        let found = self.queues.binary_search_by(|queue| (&*queue.topic, queue.id).cmp(&(topic, id)));
        found.ok().map(|index| &self.queues[index])
    }

    pub(crate) fn runs_of(&self, queue: &QueueSummary) -> &[Run] {
        &self.runs[queue.runs.start as usize..queue.runs.end as usize]
    }

    /// The runs of a queue in this part.
    pub(crate) fn runs(&self, topic: &str, id: QueueId) -> &[Run] {
        self.queue(topic, id).map_or(&[], |queue| self.runs_of(queue))
    }

    /// The blocks that may have records of a topic, ascending.
    pub(crate) fn blocks_of(&self, topic: &str) -> Vec<u32> {
        let first = self.queues.partition_point(|queue| &*queue.topic < topic);
        let queues = self.queues[first..].iter().take_while(|queue| &*queue.topic == topic);
        let mut blocks: Vec<u32> = queues.flat_map(|queue| self.runs_of(queue)).map(|run| run.block).collect();
        blocks.dedup();
        blocks.extend(self.queue_blocks..self.blocks.len() as u32);
        blocks
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let topics: usize = self.by_topic().map(|queues| 16 + queues[0].topic.len()).sum();
        let lists = size_of_val(&self.queues[..]) + size_of_val(&self.runs[..]) + size_of_val(&self.blocks[..]);
        size_of::<Self>() + topics + lists
    }

    fn by_topic(&self) -> impl Iterator<Item = &[QueueSummary]> {
        self.queues.chunk_by(|one, next| one.topic == next.topic)
    }

    /// Times and part starts are written as distances from those in the part's name, which is shorter.
    pub(crate) fn encode(&self, part: &LogObject) -> Vec<u8> {
        let age = |time: UnixMillis| part.newest.0.wrapping_sub(time.0).cast_unsigned();
        let distance = |start: LogOffset| part.log.start.0.wrapping_sub(start.0);
        let mut out = Vec::new();
        put_numbers(&mut out, [age(self.oldest), self.record_bytes.into(), self.queue_blocks.into()]);
        put_numbers(&mut out, [self.blocks.len() as u64]);
        for block in &self.blocks {
            put_numbers(&mut out, [block.section.bytes, block.raw_bytes].map(u64::from));
        }
        put_numbers(&mut out, [self.blank, self.positions, self.key_index].map(|section| section.bytes.into()));
        put_numbers(&mut out, [self.by_topic().count() as u64]);
        for queues in self.by_topic() {
            put_numbers(&mut out, [queues[0].topic.len() as u64]);
            out.extend_from_slice(queues[0].topic.as_bytes());
            put_numbers(&mut out, [queues.len() as u64]);
            for queue in queues {
                put_numbers(&mut out, [queue.id.0.into(), queue.first.0, queue.end.0, age(queue.newest)]);
                put_numbers(&mut out, [distance(queue.first_part), distance(queue.last_part), queue.runs.len() as u64]);
                for run in self.runs_of(queue) {
                    put_numbers(&mut out, [run.block, run.skip, run.count].map(u64::from));
                    put_numbers(&mut out, [queue.end.0.wrapping_sub(run.first.0), age(run.newest)]);
                }
            }
        }
        out
    }

    pub(crate) fn decode(part: &LogObject, bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut input = Decoder(bytes);
        let oldest = time(part, input.number()?);
        let mut directory =
            Self { oldest, record_bytes: input.small()?, queue_blocks: input.small()?, ..Self::default() };
        let mut at = 0;
        let mut section = |bytes: u32| {
            let section = Section { at, bytes };
            at = section.end();
            section
        };
        for _ in 0..input.count(2)? {
            directory.blocks.push(BlockEntry { section: section(input.small()?), raw_bytes: input.small()? });
        }
        directory.blank = section(input.small()?);
        directory.positions = section(input.small()?);
        directory.key_index = section(input.small()?);
        for _ in 0..input.count(2)? {
            let length = input.count(1)?;
            let topic: Arc<str> = str::from_utf8(input.bytes(length)?).map_err(|_| TRUNCATED)?.into();
            for _ in 0..input.count(7)? {
                directory.decode_queue(part, topic.clone(), &mut input)?;
            }
        }
        let raw_bytes: u64 = directory.blocks.iter().map(|block| u64::from(block.raw_bytes)).sum();
        let fits = at <= part.size && raw_bytes == u64::from(directory.record_bytes) && raw_bytes <= part.log.bytes();
        let has_blocks = directory.queue_blocks as usize <= directory.blocks.len()
            && directory.runs.iter().all(|run| run.block < directory.queue_blocks && run.count > 0);
        ensure(fits && has_blocks, "its directory does not describe it")?;
        directory.queues.shrink_to_fit();
        directory.runs.shrink_to_fit();
        Ok(directory)
    }

    fn decode_queue(&mut self, part: &LogObject, topic: Arc<str>, input: &mut Decoder<'_>) -> Result<(), DecodeError> {
        let start = |distance: u64| LogOffset(part.log.start.0.wrapping_sub(distance));
        let mut queue = QueueSummary {
            topic,
            id: QueueId(input.small()?),
            first: QueueOffset(input.number()?),
            end: QueueOffset(input.number()?),
            newest: time(part, input.number()?),
            first_part: start(input.number()?),
            last_part: start(input.number()?),
            runs: self.runs.len() as u32..0,
        };
        for _ in 0..input.count(5)? {
            self.runs.push(Run {
                block: input.small()?,
                skip: input.small()?,
                count: input.small()?,
                first: QueueOffset(queue.end.0.wrapping_sub(input.number()?)),
                newest: time(part, input.number()?),
            });
        }
        queue.runs.end = self.runs.len() as u32;
        self.queues.push(queue);
        Ok(())
    }
}

fn time(part: &LogObject, age: u64) -> UnixMillis {
    UnixMillis(part.newest.0.wrapping_sub(age.cast_signed()))
}

pub(crate) fn trailer(directory: Section) -> Vec<u8> {
    [&directory.bytes.to_be_bytes()[..], MAGIC].concat()
}

/// Returns the directory's section. `suffix` is the end of an object of `size` bytes.
pub(crate) fn locate(suffix: &[u8], size: u64) -> Result<Section, DecodeError> {
    let trailer: &[u8; TRAILER_BYTES as usize] = suffix.last_chunk().ok_or(TRUNCATED)?;
    ensure(trailer.ends_with(MAGIC), "it is truncated, or has an unknown format")?;
    let bytes = u32_at(trailer, 0)?;
    ensure(u64::from(bytes) <= MAX_DIRECTORY_BYTES, "its directory is longer than the limit")?;
    Ok(Section { at: size.checked_sub(TRAILER_BYTES + u64::from(bytes)).ok_or(TRUNCATED)?, bytes })
}

#[cfg(test)]
mod tests {
    use super::super::object_keys::{BranchId, ObjectKind};
    use super::*;

    #[test]
    fn arbitrary_bytes_never_make_a_directory_with_wrong_indexes() {
        let part = LogObject::parse(BranchId { generation: 1, tag: 1 }, ObjectKind::Part, "0-99-0-5", 500).unwrap();
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..50_000 {
            let mut byte = || if random.u8(..) < 16 { random.u8(..) } else { random.u8(..3) };
            let bytes: Vec<u8> = (0..40).map(|_| byte()).collect();
            if let Ok(directory) = Directory::decode(&part, &bytes) {
                let runs = directory.queues.iter().flat_map(|queue| directory.runs_of(queue));
                assert!(runs.into_iter().all(|run| directory.blocks[run.block as usize].section.end() <= 500));
            }
        }
    }
}
