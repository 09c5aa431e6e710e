//! Turns a range of the log into a part, whose blocks have the records sorted by queue, and back.

use bytes::Bytes;
use mq_protocol::ids::{LogOffset, QueueOffset, UnixMillis};
use mq_protocol::topic;
use mq_store::has_entry;

use super::codec::{DecodeError, Decoder, TRUNCATED, ensure, put_numbers};
use super::directory::{self, BlockEntry, Directory, MAX_DIRECTORY_BYTES, Run};
use super::key_index::{KeyIndexBuilder, MAX_INDEX_BYTES};
use super::object_keys::{LogDigest, LogObject};
use super::queue_table::{QueueRecords, QueueTable};
use super::records::Records;
use super::seal::{EncryptionKeys, ObjectEncoder, SectionDecoder};
use crate::error::TierError;
use crate::options::LogRules;

/// A block ends once it has this many bytes of records.
const BLOCK_BYTES: usize = 256 << 10;
/// A queue with this much in a part has blocks of its own, so that its readers fetch nothing else.
const OWN_BLOCK_BYTES: usize = 8 << 10;
/// Smaller queues share blocks of this size.
const SHARED_BLOCK_BYTES: usize = 32 << 10;

pub(crate) struct EncodedPart {
    pub(crate) size: u64,
    pub(crate) chunks: Vec<Bytes>,
    pub(crate) directory: Directory,
    pub(crate) key_index: Vec<u8>,
}

/// Where a record is in the part's log.
struct RecordPlace {
    at: u32,
    bytes: u32,
    queue_offset: QueueOffset,
    time: UnixMillis,
}

/// Encodes `log`, which [`super::records::check_for_upload`] has accepted.
pub(crate) fn encode(
    part: &LogObject,
    log: &Bytes,
    mut table: QueueTable,
    rules: &dyn LogRules,
    keys: &EncryptionKeys,
) -> Result<EncodedPart, TierError> {
    let mut places = Vec::new();
    let mut unqueued = Vec::new();
    let mut key_index = KeyIndexBuilder::default();
    for (number, record) in (0..).zip(Records::new(log, 0)) {
        let time = record.view.store_timestamp;
        places.push(RecordPlace {
            at: record.at as u32,
            bytes: record.view.size,
            queue_offset: record.view.queue_offset,
            time,
        });
        record.view.each_key(|key| key_index.add(key, number));
        if has_entry(record.view.sys_flag) {
            table.add(number, &record);
        } else {
            unqueued.push(number);
        }
        if record.view.topic == topic::CONTROL {
            table.delete(&rules.deleted_queues(&record.decode(log)?));
        }
    }
    let mut packer = BlockPacker {
        log,
        places: &places,
        encoder: ObjectEncoder::new(keys, part.key()),
        directory: Directory::default(),
        block: Vec::new(),
        block_records: 0,
        record_blocks: vec![0; places.len()],
    };
    table.into_sorted().into_iter().for_each(|queue| packer.add_queue(queue));
    packer.add_unqueued(&unqueued);
    let BlockPacker { mut encoder, mut directory, record_blocks, .. } = packer;
    directory.oldest = places.first().map_or(part.newest, |first| first.time);
    directory.record_bytes = places.last().map_or(0, |last| last.at + last.bytes);
    directory.blank = encoder.section(without_zero_pages(&log[directory.record_bytes as usize..]));
    directory.positions = encoder.section(&encode_positions(&places, &record_blocks));
    let key_index = key_index.finish(&record_blocks);
    directory.key_index = encoder.section(&key_index);
    let section = encoder.section(&directory.encode(part));
    encoder.unsealed(directory::trailer(section));
    let (size, chunks) = encoder.finish();
    Ok(EncodedPart { size, chunks, directory, key_index })
}

/// Leaves out the pages of zeros at the end of a blank. A decoder begins with a log of zeros.
fn without_zero_pages(mut blank: &[u8]) -> &[u8] {
    while let Some(rest) = blank.strip_suffix(&[0u8; 4096]) {
        blank = rest;
    }
    blank
}

struct BlockPacker<'p> {
    log: &'p [u8],
    places: &'p [RecordPlace],
    encoder: ObjectEncoder<'p>,
    directory: Directory,
    block: Vec<u8>,
    block_records: u32,
    record_blocks: Vec<u32>,
}

impl BlockPacker<'_> {
    fn add_queue(&mut self, QueueRecords { mut summary, records, bytes }: QueueRecords) {
        let has_own_blocks = bytes >= OWN_BLOCK_BYTES;
        if has_own_blocks {
            self.end_block();
        }
        let first_run = self.directory.runs.len();
        for number in records {
            let RecordPlace { queue_offset, time, .. } = self.places[number as usize];
            let block = self.directory.blocks.len() as u32;
            match self.directory.runs[first_run..].last_mut() {
                Some(run) if run.block == block && run.end() == queue_offset => {
                    run.count += 1;
                    run.newest = run.newest.max(time);
                }
                _ => {
                    let run = Run { block, skip: self.block_records, count: 1, first: queue_offset, newest: time };
                    self.directory.runs.push(run);
                }
            }
            self.add_record(number);
        }
        if has_own_blocks || self.block.len() >= SHARED_BLOCK_BYTES {
            self.end_block();
        }
        summary.runs = first_run as u32..self.directory.runs.len() as u32;
        self.directory.queues.push(summary);
    }

    fn add_unqueued(&mut self, records: &[u32]) {
        self.end_block();
        self.directory.queue_blocks = self.directory.blocks.len() as u32;
        records.iter().for_each(|number| self.add_record(*number));
        self.end_block();
    }

    fn add_record(&mut self, number: u32) {
        let place = &self.places[number as usize];
        self.block.extend_from_slice(&self.log[place.at as usize..][..place.bytes as usize]);
        self.block_records += 1;
        self.record_blocks[number as usize] = self.directory.blocks.len() as u32;
        if self.block.len() >= BLOCK_BYTES {
            self.end_block();
        }
    }

    fn end_block(&mut self) {
        if !self.block.is_empty() {
            let section = self.encoder.section(&self.block);
            self.directory.blocks.push(BlockEntry { section, raw_bytes: self.block.len() as u32 });
            self.block.clear();
            self.block_records = 0;
        }
    }
}

/// The size and the block of each record, in log order.
fn encode_positions(places: &[RecordPlace], blocks: &[u32]) -> Vec<u8> {
    let mut out = Vec::with_capacity(places.len() * 4);
    places.iter().zip(blocks).for_each(|(place, block)| put_numbers(&mut out, [place.bytes, *block].map(u64::from)));
    out
}

/// Returns the block of the record that begins at `at`, in a part that starts at `start`.
pub(crate) fn block_at(positions: &[u8], mut start: LogOffset, at: LogOffset) -> Result<Option<u32>, DecodeError> {
    let mut input = Decoder(positions);
    while start <= at && !input.0.is_empty() {
        let bytes = input.number()?;
        let block = input.small()?;
        if start == at {
            return Ok(Some(block));
        }
        start = start.plus(bytes);
    }
    Ok(None)
}

/// Returns the log of a whole part. It checks every section.
pub(crate) fn decode(part: &LogObject, object: &[u8], keys: &EncryptionKeys) -> Result<Vec<u8>, DecodeError> {
    let mut sections = SectionDecoder::new(keys, part.key());
    let section = directory::locate(object, object.len() as u64)?;
    let directory = Directory::decode(part, &sections.open_in(object, section, MAX_DIRECTORY_BYTES)?)?;
    let mut log = vec![0; part.log.bytes() as usize];
    for entry in &directory.blocks {
        let block = sections.open_in(object, entry.section, entry.raw_bytes.into())?;
        let mut records = Records::new(&block, 0);
        for record in &mut records {
            let at = record.view.log_offset.0.checked_sub(part.log.start.0).ok_or(TRUNCATED)? as usize;
            let place = log.get_mut(at..).and_then(|rest| rest.get_mut(..record.bytes.len()));
            place.ok_or(TRUNCATED)?.copy_from_slice(record.bytes);
        }
        records.finish()?;
    }
    let rest = &mut log[directory.record_bytes as usize..];
    let blank = sections.open_in(object, directory.blank, rest.len() as u64)?;
    rest[..blank.len()].copy_from_slice(&blank);
    sections.open_in(object, directory.positions, part.log.bytes())?;
    sections.open_in(object, directory.key_index, MAX_INDEX_BYTES)?;
    ensure(LogDigest::of(part.log.start, &log) == part.log, "its log differs from the checksum in its name")?;
    Ok(log)
}
