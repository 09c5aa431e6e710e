//! Finds records by key, newest first. The key indexes return candidate blocks, and the records decide.

use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use mq_process::run_blocking;
use mq_protocol::ids::LogOffset;
use mq_store::{QueryKeyKind, TimeWindow, has_entry};

use super::{ArchiveView, detached};
use crate::error::TierError;
use crate::format::key_index::{self, CandidateBlocks, KeyHash};
use crate::format::object_keys::LogObject;
use crate::format::records::Records;
use crate::options::ArchivedRecord;
use crate::remote::key_files::KeyIndexFiles;

/// How many parts are looked up with one call to the blocking pool.
const BATCH_PARTS: usize = 64;
const CONCURRENT_FETCHES: usize = 16;
/// One search may fetch this many key indexes, with this many bytes. They stay cached, so a repeated search gets further.
const MAX_FETCHED_INDEXES: usize = 2048;
const MAX_FETCHED_BYTES: u64 = 1 << 30;

pub(crate) struct KeyQuery<'q> {
    pub(crate) topic: &'q str,
    pub(crate) key: &'q str,
    pub(crate) kind: QueryKeyKind,
    pub(crate) window: TimeWindow,
    pub(crate) below: LogOffset,
    pub(crate) max: usize,
}

/// The key indexes that a search has fetched.
#[derive(Default)]
struct FetchTotals {
    indexes: usize,
    bytes: u64,
}

impl ArchiveView {
    pub(crate) async fn query(
        &self,
        query: &KeyQuery<'_>,
        files: &Arc<KeyIndexFiles>,
    ) -> Result<Vec<ArchivedRecord>, TierError> {
        let mut end = self.search_end(query).await?;
        let mut fetched = FetchTotals::default();
        let mut found = Vec::new();
        while found.len() < query.max {
            let parts = self.batch_before(end, query.window).await?;
            let Some(oldest) = parts.last() else { break };
            end = oldest.log.start;
            for (part, candidates) in self.candidates(parts, KeyHash::of(query.key), files, &mut fetched).await? {
                if !candidates.is_empty() && found.len() < query.max {
                    found.extend(self.matches_in(part, &candidates, query).await?);
                }
            }
        }
        found.truncate(query.max);
        found.reverse();
        Ok(found)
    }

    /// Returns the end of the last part that may have a match.
    async fn search_end(&self, query: &KeyQuery<'_>) -> Result<LogOffset, TierError> {
        let part_index = &self.part_index;
        let below = query.below.min(part_index.end());
        let is_newer = |part: LogObject| std::future::ready(Ok(part.newest > query.window.to));
        let last = match part_index.search(part_index.start()..below, is_newer).await?.found {
            Some(newer) => Some(newer),
            None => part_index.part_from(LogOffset(below.0.saturating_sub(1)), below).await?,
        };
        Ok(last.map_or(below, |last| last.log.end))
    }

    /// Returns the next parts of the window below `end`, newest first. It fails at a missing part once the newer ones
    /// have been returned.
    async fn batch_before(&self, mut end: LogOffset, window: TimeWindow) -> Result<Vec<LogObject>, TierError> {
        let mut parts = Vec::new();
        while parts.len() < BATCH_PARTS {
            let part = self.part_index.part_before(end).await?;
            if let Some(missing) = self.part_index.missing(part.map_or(LogOffset::ZERO, |part| part.log.end)..end) {
                let is_in_window = match self.part_index.part_from(end, end.plus(1)).await? {
                    Some(next) => self.part_index.cache.directory(next).await?.oldest >= window.from,
                    None => true,
                };
                return if parts.is_empty() && is_in_window { Err(missing) } else { Ok(parts) };
            }
            let Some(part) = part.filter(|part| part.newest >= window.from) else { break };
            end = part.log.start;
            parts.push(part);
        }
        Ok(parts)
    }

    async fn candidates(
        &self,
        parts: Vec<LogObject>,
        hash: KeyHash,
        files: &Arc<KeyIndexFiles>,
        fetched: &mut FetchTotals,
    ) -> Result<Vec<(LogObject, CandidateBlocks)>, TierError> {
        let cache = &self.part_index.cache;
        let local = files.clone();
        let look_up = move || parts.into_iter().map(|part| (part, local.lookup(part.log, hash))).collect::<Vec<_>>();
        let cached = run_blocking(look_up).await;
        let absent = cached.iter().filter(|(_, candidates)| candidates.is_none()).count();
        fetched.indexes += absent;
        if absent > 0 && (fetched.indexes > MAX_FETCHED_INDEXES || fetched.bytes > MAX_FETCHED_BYTES) {
            return Err(TierError::WindowTooLong { bucket: cache.bucket.to_string() });
        }
        let complete = |(part, candidates): (LogObject, Option<CandidateBlocks>)| async move {
            if let Some(candidates) = candidates {
                return Ok((part, candidates, 0));
            }
            let index = cache.key_index(part).await?;
            let bytes = index.len() as u64;
            let files = files.clone();
            let found =
                run_blocking(move || key_index::lookup_in(hash, &index).inspect(|_| files.insert(part.log, &index)));
            let candidates = found.await.map_err(|error| cache.bucket.undecodable(&part.key(), error))?;
            Ok::<_, TierError>((part, candidates, bytes))
        };
        let all: Vec<_> = stream::iter(cached).map(complete).buffered(CONCURRENT_FETCHES).boxed().try_collect().await?;
        fetched.bytes += all.iter().map(|(_, _, bytes)| bytes).sum::<u64>();
        Ok(all.into_iter().map(|(part, candidates, _)| (part, candidates)).collect())
    }

    /// Returns the newest matches in a part, newest first.
    async fn matches_in(
        &self,
        part: LogObject,
        candidates: &CandidateBlocks,
        query: &KeyQuery<'_>,
    ) -> Result<Vec<ArchivedRecord>, TierError> {
        let cache = &self.part_index.cache;
        let directory = &cache.directory(part).await?;
        let mut blocks = directory.blocks_of(query.topic);
        blocks.retain(|block| candidates.contains(*block));
        let fetch = |block| cache.block(part, directory, block);
        let mut blocks = stream::iter(blocks).map(fetch).buffered(CONCURRENT_FETCHES).boxed();
        let mut found: Vec<ArchivedRecord> = Vec::new();
        while let Some(block) = blocks.try_next().await? {
            found.extend(block.records.iter().filter(|record| self.is_match(record, query)).map(detached));
            found.sort_unstable_by_key(|record| std::cmp::Reverse(record.log_offset));
            found.truncate(query.max);
        }
        Ok(found)
    }

    fn is_match(&self, archived: &ArchivedRecord, query: &KeyQuery<'_>) -> bool {
        let Some(record) = Records::new(&archived.bytes, 0).next() else { return false };
        let view = record.view;
        let is_in_range = (query.window.from..=query.window.to).contains(&view.store_timestamp);
        if view.topic != query.topic || view.log_offset >= query.below || !is_in_range {
            return false;
        }
        let is_deleted = || {
            let bounds = self.queue_bounds(view.topic, record.view.queue_id);
            has_entry(view.sys_flag) && bounds.is_none_or(|bounds| archived.queue_offset < bounds.min)
        };
        query.kind.matches(&view, query.key) && !is_deleted()
    }
}
