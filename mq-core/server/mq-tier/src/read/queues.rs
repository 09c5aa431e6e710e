//! Finds the records of a queue by offset and by time: a binary search over parts, and then a run in the directory.

use std::sync::Arc;

use mq_protocol::ids::{QueueId, QueueOffset, UnixMillis};

use super::{ArchiveView, OpenPart, ReadAhead};
use crate::error::TierError;
use crate::format::codec::DecodeError;
use crate::format::directory::Run;
use crate::options::ArchivedRecord;

/// The first record of a queue that has at least this offset and this store time.
#[derive(Clone, Copy)]
struct Position<'t> {
    topic: &'t str,
    queue: QueueId,
    offset: QueueOffset,
    time: UnixMillis,
}

impl ArchiveView {
    pub(crate) async fn read_queue(
        self: &Arc<Self>,
        topic: &str,
        queue: QueueId,
        from: QueueOffset,
        read_ahead: &ReadAhead,
    ) -> Result<Vec<ArchivedRecord>, TierError> {
        let Some(bounds) = self.queue_bounds(topic, queue).filter(|bounds| from < bounds.max) else {
            return Ok(Vec::new());
        };
        let position = Position { topic, queue, offset: from.max(bounds.min), time: UnixMillis(i64::MIN) };
        let Some((open, run)) = self.find_run(position).await? else { return Ok(Vec::new()) };
        read_ahead.on_read(self, topic, queue, &open, run);
        self.records(&open, run, position.offset).await
    }

    pub(crate) async fn offset_by_time(
        &self,
        topic: &str,
        queue: QueueId,
        time: UnixMillis,
    ) -> Result<Option<QueueOffset>, TierError> {
        let Some(bounds) = self.queue_bounds(topic, queue) else { return Ok(None) };
        let Some((open, run)) = self.find_run(Position { topic, queue, offset: bounds.min, time }).await? else {
            return Ok(None);
        };
        let records = self.records(&open, run, bounds.min).await?;
        Ok(Some(records.iter().find(|record| record.store_timestamp >= time).map_or(run.end(), |it| it.queue_offset)))
    }

    async fn find_run(&self, position: Position<'_>) -> Result<Option<(OpenPart, Run)>, TierError> {
        let Position { topic, queue, offset, time } = position;
        let summary = self.newest.as_ref().and_then(|newest| newest.directory.queue(topic, queue));
        let Some(summary) = summary.filter(|summary| summary.newest >= time) else { return Ok(None) };
        let cache = &self.part_index.cache;
        let has_reached = |part| async move {
            let directory = cache.directory(part).await?;
            Ok(directory.queue(topic, queue).is_some_and(|then| then.end > offset && then.newest >= time))
        };
        let search = self.part_index.search(summary.first_part..summary.last_part.plus(1), has_reached).await?;
        let Some(part) = search.found else { return search.damage.map_or(Ok(None), Err) };
        let directory = cache.directory(part).await?;
        let runs = directory.runs(topic, queue);
        let run = runs.iter().find(|run| run.end() > offset && run.newest >= time).copied();
        // Damage before this part does not matter if the part has the wanted record or an earlier one.
        let is_certain = runs.first().is_some_and(|first| first.first <= offset || directory.oldest < time);
        match search.damage {
            Some(damage) if !is_certain => Err(damage),
            _ => Ok(run.map(|run| (OpenPart { part, directory }, run))),
        }
    }

    /// Returns the records of a run from `from` on.
    async fn records(&self, open: &OpenPart, run: Run, from: QueueOffset) -> Result<Vec<ArchivedRecord>, TierError> {
        let cache = &self.part_index.cache;
        let block = cache.block(open.part, &open.directory, run.block).await?;
        let records = block.records.get(run.skip as usize..run.skip as usize + run.count as usize);
        let wrong = || cache.bucket.undecodable(&open.part.key(), DecodeError::Corrupt("a block lacks its records"));
        let records = records.filter(|records| records[0].queue_offset == run.first).ok_or_else(wrong)?;
        Ok(records[from.0.saturating_sub(run.first.0) as usize..].to_vec())
    }
}
