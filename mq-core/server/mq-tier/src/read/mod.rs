//! Reads archived records. Each read uses one [`ArchiveView`], which the writer replaces as the archive changes.

mod key_search;
mod queues;
mod read_ahead;

use std::ops::Range;
use std::sync::Arc;

pub(crate) use key_search::KeyQuery;
use mq_protocol::ids::{LogOffset, QueueId, UnixMillis};
use mq_protocol::record_view::RecordView;
use mq_store::{QueueBounds, QueueEnd, has_entry};
pub(crate) use read_ahead::ReadAhead;

use crate::error::TierError;
use crate::format::directory::Directory;
use crate::format::object_keys::LogObject;
use crate::format::part::block_at;
use crate::options::{ArchivedRecord, ArchivedRun, PartContents};
use crate::remote::part_index::PartIndex;

/// A part with its directory.
#[derive(Clone)]
pub(crate) struct OpenPart {
    pub(crate) part: LogObject,
    pub(crate) directory: Arc<Directory>,
}

/// The parts that a node has accepted as those of its log.
pub(crate) struct ArchiveView {
    pub(crate) part_index: PartIndex,
    /// `None` if there is no part, or the oldest one is missing or damaged.
    pub(crate) oldest: Option<OpenPart>,
    pub(crate) newest: Option<OpenPart>,
}

impl ArchiveView {
    pub(crate) fn queue_bounds(&self, topic: &str, id: QueueId) -> Option<QueueBounds> {
        let queue =
            self.newest.as_ref()?.directory.queue(topic, id).filter(|it| it.last_part >= self.part_index.expired)?;
        let oldest = self.oldest.as_ref().filter(|oldest| queue.first_part < oldest.part.log.start);
        let unexpired = oldest.and_then(|OpenPart { directory, .. }| {
            let then = directory.queue(topic, id)?;
            Some(directory.runs_of(then).first().map_or(then.end, |run| run.first))
        });
        let min = queue.first.max(unexpired.unwrap_or_default());
        (min < queue.end).then_some(QueueBounds { min, max: queue.end })
    }

    pub(crate) async fn read_at(&self, at: LogOffset) -> Result<Option<ArchivedRecord>, TierError> {
        let PartIndex { cache, .. } = &self.part_index;
        if !(self.part_index.start()..self.part_index.end()).contains(&at) {
            return Ok(None);
        }
        let Some(part) = self.part_index.part_from(at, at.plus(1)).await? else {
            let from = self.part_index.part_before(at).await?.map_or(self.part_index.start(), |before| before.log.end);
            let is_gap = self.part_index.manifest.skip_gap(at) > at;
            return if is_gap { Ok(None) } else { self.part_index.missing(from..at.plus(1)).map_or(Ok(None), Err) };
        };
        let directory = cache.directory(part).await?;
        let block = block_at(&cache.positions(part, &directory).await?, part.log.start, at);
        let Some(block) = block.map_err(|error| cache.bucket.undecodable(&part.key(), error))? else { return Ok(None) };
        let block = cache.block(part, &directory, block).await?;
        let is_queued =
            |record: &&ArchivedRecord| RecordView::read(&record.bytes).is_ok_and(|it| has_entry(it.sys_flag));
        Ok(block.records.iter().find(|record| record.log_offset == at).filter(is_queued).map(detached))
    }

    pub(crate) async fn part_contents(&self, log: Range<LogOffset>) -> Result<Option<PartContents>, TierError> {
        let Some(part) = self.part_index.part_from(log.start, log.end).await? else { return Ok(None) };
        let runs = match self.part_index.cache.directory(part).await {
            Ok(directory) => Some(sized_runs(&directory)),
            Err(error) if error.is_damage() => None,
            Err(error) => return Err(error),
        };
        Ok(Some(PartContents { end: part.log.end, runs }))
    }

    pub(crate) async fn queue_ends_before(&self, time: UnixMillis) -> Result<Vec<QueueEnd>, TierError> {
        let part_index = &self.part_index;
        let is_newer = |part: LogObject| std::future::ready(Ok(part.newest >= time));
        let newer = part_index.search(part_index.start()..part_index.end(), is_newer).await?.found;
        let Some(part) = part_index.part_before(newer.map_or(part_index.end(), |newer| newer.log.start)).await? else {
            return Ok(Vec::new());
        };
        let directory = part_index.cache.directory(part).await?;
        Ok(directory.queues.iter().map(|queue| (queue.topic.to_string(), queue.id, queue.end)).collect())
    }
}

fn sized_runs(directory: &Directory) -> Vec<ArchivedRun> {
    let mut block_records = vec![0; directory.blocks.len()];
    for run in &directory.runs {
        block_records[run.block as usize] += u64::from(run.count);
    }
    let mut runs = Vec::with_capacity(directory.runs.len());
    for queue in &directory.queues {
        for run in directory.runs_of(queue) {
            let block = run.block as usize;
            let bytes =
                u64::from(directory.blocks[block].raw_bytes) * u64::from(run.count) / block_records[block].max(1);
            runs.push(ArchivedRun {
                topic: queue.topic.clone(),
                queue: queue.id,
                offsets: run.first..run.end(),
                bytes,
            });
        }
    }
    runs
}

/// Copies a record, so that it does not keep its whole block in memory.
fn detached(record: &ArchivedRecord) -> ArchivedRecord {
    ArchivedRecord { bytes: record.bytes.to_vec().into(), ..*record }
}
