//! Keeps listings, directories and blocks in memory, up to a limit. Equal requests share one fetch.

use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use moka::future::Cache;
use moka::policy::EvictionPolicy;
use mq_protocol::ids::LogOffset;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::bucket::Bucket;
use crate::branch::{Span, without_overlaps};
use crate::error::TierError;
use crate::format::codec::DecodeError;
use crate::format::directory::Directory;
use crate::format::key_index::MAX_INDEX_BYTES;
use crate::format::object_keys::{BranchId, FOLDER_BYTES, LogObject};
use crate::format::records::Records;
use crate::format::seal::Section;
use crate::options::ArchivedRecord;

/// How many fetches run at once. A long section counts as several, which limits their memory.
const FETCH_SLOTS: u32 = 16;
const SLOT_BYTES: u64 = 384 << 10;
/// How long a fetch waits for its slot.
const SLOT_TIMEOUT: Duration = Duration::from_secs(10);
/// The memory of a cache's entry without its value.
const ENTRY_BYTES: usize = 384;
/// Without this much for listings and for directories, each step of a search would be a request.
const MIN_METADATA_BYTES: u64 = 1 << 20;

/// A decompressed section.
pub(crate) struct Block {
    pub(crate) bytes: Bytes,
    /// Its records share `bytes`.
    pub(crate) records: Vec<ArchivedRecord>,
}

impl Block {
    fn parse(raw: Vec<u8>) -> Result<Self, DecodeError> {
        let bytes = Bytes::from(raw);
        let mut found = Records::new(&bytes, 0);
        let records = found.by_ref().map(|record| ArchivedRecord {
            queue_offset: record.view.queue_offset,
            log_offset: record.view.log_offset,
            store_timestamp: record.view.store_timestamp,
            bytes: bytes.slice(record.at..record.end()),
        });
        let mut records: Vec<_> = records.collect();
        records.shrink_to_fit();
        found.finish()?;
        Ok(Self { bytes, records })
    }
}

pub(crate) struct CachedBucket {
    pub(crate) bucket: Bucket,
    /// The key is a branch, a folder, and the log offset up to which the listing is complete.
    listings: Cache<(BranchId, u64, LogOffset), Arc<[LogObject]>>,
    directories: Cache<LogObject, Arc<Directory>>,
    /// The key is a part and the position of a section.
    blocks: Cache<(LogObject, u64), Arc<Block>>,
    slots: Semaphore,
    pub(crate) hits: AtomicU64,
    pub(crate) misses: AtomicU64,
}

fn cache<K, V>(bytes: u64, weigh: fn(&V) -> usize) -> Cache<K, V>
where
    K: Hash + Eq + Send + Sync + 'static,
    V: Clone + Send + Sync + 'static,
{
    let weigher = move |_: &K, value: &V| u32::try_from(ENTRY_BYTES + weigh(value)).unwrap_or(u32::MAX);
    // The default policy would reject blocks that were read ahead, because nobody has asked for them yet.
    Cache::builder().max_capacity(bytes).weigher(weigher).eviction_policy(EvictionPolicy::lru()).build()
}

async fn get_or_fetch<K, V>(
    cache: &Cache<K, V>,
    key: K,
    fetch: impl Future<Output = Result<V, TierError>>,
) -> Result<V, TierError>
where
    K: Hash + Eq + Send + Sync + 'static,
    V: Clone + Send + Sync + 'static,
{
    let fetched = Box::pin(cache.try_get_with(key, fetch)).await;
    // The cache would otherwise evict only after dozens of insertions.
    Box::pin(cache.run_pending_tasks()).await;
    fetched.map_err(Arc::unwrap_or_clone)
}

impl CachedBucket {
    pub(crate) fn new(bucket: Bucket, bytes: u64) -> Self {
        Self {
            bucket,
            listings: cache((bytes / 16).max(MIN_METADATA_BYTES), |parts| size_of_val(&parts[..])),
            directories: cache((bytes / 16 * 3).max(MIN_METADATA_BYTES), |directory| directory.memory_bytes()),
            blocks: cache(bytes / 4 * 3, |block| block.bytes.len() + size_of_val(&block.records[..])),
            slots: Semaphore::new(FETCH_SLOTS as usize),
            hits: AtomicU64::new(0),
            misses: AtomicU64::new(0),
        }
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.listings.weighted_size() + self.directories.weighted_size() + self.blocks.weighted_size()
    }

    async fn slot(&self, part: &LogObject, bytes: u64) -> Result<SemaphorePermit<'_>, TierError> {
        let slots = bytes.div_ceil(SLOT_BYTES).clamp(1, FETCH_SLOTS.into()) as u32;
        let permit = tokio::time::timeout(SLOT_TIMEOUT, self.slots.acquire_many(slots)).await;
        permit.ok().and_then(Result::ok).ok_or_else(|| TierError::Request {
            object: self.bucket.locate(&part.key()),
            reason: "too many reads are waiting for the bucket".into(),
        })
    }

    /// Returns the parts of a span in a folder. The bucket has all parts below `complete`, and later ones are left out.
    pub(crate) async fn listing(
        &self,
        span: Span,
        folder: u64,
        complete: LogOffset,
    ) -> Result<Arc<[LogObject]>, TierError> {
        let complete = complete.min(span.end).min(LogOffset((folder + 1).saturating_mul(FOLDER_BYTES)));
        let key = (span.branch, folder, complete);
        if let Some(parts) = self.listings.get(&key).await {
            return Ok(parts);
        }
        let fetch = async {
            let mut parts = self.bucket.parts(span.branch, folder).await?;
            parts.retain(|part| span.contains(part) && part.log.start < complete);
            Ok(without_overlaps(&parts).into())
        };
        get_or_fetch(&self.listings, key, fetch).await
    }

    pub(crate) fn forget_listings(&self) {
        self.listings.invalidate_all();
    }

    pub(crate) async fn directory(&self, part: LogObject) -> Result<Arc<Directory>, TierError> {
        if let Some(directory) = self.directories.get(&part).await {
            return Ok(directory);
        }
        let fetch = async {
            let _slot = self.slot(&part, 0).await?;
            self.bucket.directory(part).await.map(Arc::new)
        };
        get_or_fetch(&self.directories, part, fetch).await
    }

    /// Fetches a directory even if it is cached, which proves that the part is in the bucket up to its end.
    pub(crate) async fn check_directory(&self, part: LogObject) -> Result<(), TierError> {
        let directory = self.bucket.directory(part).await?;
        Box::pin(self.directories.insert(part, Arc::new(directory))).await;
        Ok(())
    }

    pub(crate) fn has_block(&self, part: LogObject, directory: &Directory, block: u32) -> bool {
        self.blocks.contains_key(&(part, directory.blocks[block as usize].section.at))
    }

    pub(crate) async fn block(
        &self,
        part: LogObject,
        directory: &Directory,
        block: u32,
    ) -> Result<Arc<Block>, TierError> {
        let missing = || self.bucket.undecodable(&part.key(), DecodeError::Corrupt("it lacks a block"));
        let entry = *directory.blocks.get(block as usize).ok_or_else(missing)?;
        self.section(part, entry.section, entry.raw_bytes.into(), Block::parse).await
    }

    pub(crate) async fn positions(&self, part: LogObject, directory: &Directory) -> Result<Bytes, TierError> {
        let decode = |raw: Vec<u8>| Ok(Block { bytes: raw.into(), records: Vec::new() });
        Ok(self.section(part, directory.positions, part.log.bytes() / 16 + 16, decode).await?.bytes.clone())
    }

    /// Fetches a key index. Its cache is on disk.
    pub(crate) async fn key_index(&self, part: LogObject) -> Result<Vec<u8>, TierError> {
        let section = self.directory(part).await?.key_index;
        let _slot = self.slot(&part, 2 * u64::from(section.bytes)).await?;
        self.bucket.section(part, section, MAX_INDEX_BYTES, Ok).await
    }

    async fn section(
        &self,
        part: LogObject,
        section: Section,
        max_bytes: u64,
        decode: fn(Vec<u8>) -> Result<Block, DecodeError>,
    ) -> Result<Arc<Block>, TierError> {
        let key = (part, section.at);
        if let Some(block) = self.blocks.get(&key).await {
            self.hits.fetch_add(1, Ordering::Relaxed);
            return Ok(block);
        }
        let fetch = async {
            self.misses.fetch_add(1, Ordering::Relaxed);
            let _slot = self.slot(&part, max_bytes).await?;
            self.bucket.section(part, section, max_bytes, decode).await.map(Arc::new)
        };
        get_or_fetch(&self.blocks, key, fetch).await
    }
}
