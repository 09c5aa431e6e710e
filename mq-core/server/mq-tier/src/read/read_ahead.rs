//! Notices readers that go from one run of a queue to the next, and fetches the following blocks for them.

use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

use foldhash::HashMap;
use foldhash::fast::FixedState;
use futures_util::{StreamExt, future, stream};
use mq_protocol::ids::{QueueId, QueueOffset};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::{ArchiveView, OpenPart};
use crate::format::directory::Run;
use crate::options::ArchiveOptions;

/// A reader that takes longer for a block gains nothing from reading ahead.
const READER_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_READERS: usize = 4096;
const MAX_TASKS: usize = 64;
/// How many parts a task looks ahead, and how many of their directories and blocks it fetches at once.
const MAX_PARTS: usize = 32;
const CONCURRENT_DIRECTORIES: usize = 8;
const CONCURRENT_BLOCKS: usize = 16;

pub(crate) struct ReadAhead {
    reader_bytes: u64,
    /// All readers share this much, or they would evict each other's blocks before they are read.
    total_bytes: u64,
    /// The hash of a queue and the offset at which a reader would continue, with the time of its last read.
    readers: Mutex<HashMap<(u64, QueueOffset), Instant>>,
    tasks: Arc<Semaphore>,
}

impl ReadAhead {
    pub(crate) fn new(options: &ArchiveOptions) -> Self {
        Self {
            reader_bytes: options.read_ahead_bytes,
            total_bytes: options.cache_bytes / 4,
            readers: Mutex::default(),
            tasks: Arc::new(Semaphore::new(MAX_TASKS)),
        }
    }

    pub(super) fn on_read(&self, view: &Arc<ArchiveView>, topic: &str, queue: QueueId, open: &OpenPart, run: Run) {
        let bytes = self.window_bytes(FixedState::default().hash_one((topic, queue)), run);
        if bytes > 0
            && let Ok(permit) = self.tasks.clone().try_acquire_owned()
        {
            let task = Prefetch { view: view.clone(), topic: topic.to_owned(), queue, from: run.end(), bytes };
            let open = open.clone();
            mq_process::spawn(async move {
                task.run(open).await;
                drop(permit);
            });
        }
    }

    /// Returns how much to fetch behind `run`. It is 0 unless a reader has just come from the run before.
    fn window_bytes(&self, queue: u64, run: Run) -> u64 {
        let now = Instant::now();
        let mut readers = self.readers.lock();
        let is_sequential = readers.remove(&(queue, run.first)).is_some();
        if is_sequential || readers.len() >= MAX_READERS {
            readers.retain(|_, last_read| now - *last_read < READER_TIMEOUT);
        }
        if readers.len() < MAX_READERS {
            readers.insert((queue, run.end()), now);
        }
        if is_sequential { self.reader_bytes.min(self.total_bytes / readers.len() as u64) } else { 0 }
    }
}

struct Prefetch {
    view: Arc<ArchiveView>,
    topic: String,
    queue: QueueId,
    from: QueueOffset,
    bytes: u64,
}

impl Prefetch {
    /// Ignores errors, because the reader meets them itself.
    async fn run(&self, first: OpenPart) {
        let part_index = &self.view.part_index;
        let cache = &part_index.cache;
        let summary = self.view.newest.as_ref().and_then(|newest| newest.directory.queue(&self.topic, self.queue));
        let Some(until) = summary.map(|summary| summary.last_part.plus(1)) else { return };
        let next_part = |at| async move {
            let part = part_index.part_from(at, until).await.ok()??;
            Some((part, part.log.end))
        };
        let open = |part| async move { Some(OpenPart { part, directory: cache.directory(part).await.ok()? }) };
        let later = stream::unfold(first.part.log.end, next_part).take(MAX_PARTS).map(open);
        let later = later.buffered(CONCURRENT_DIRECTORIES).filter_map(future::ready).boxed();
        let mut left = self.bytes;
        let fits = move |(open, block): &(OpenPart, u32)| {
            let rest = left.checked_sub(open.directory.blocks[*block as usize].raw_bytes.into());
            left = rest.unwrap_or(0);
            future::ready(rest.is_some())
        };
        let blocks = stream::iter([first]).chain(later).flat_map(|open| stream::iter(self.blocks_in(&open)));
        let fetch = |(open, block): (OpenPart, u32)| async move {
            if !cache.has_block(open.part, &open.directory, block) {
                cache.block(open.part, &open.directory, block).await.ok();
            }
        };
        blocks.take_while(fits).boxed().for_each_concurrent(CONCURRENT_BLOCKS, fetch).await;
    }

    fn blocks_in(&self, open: &OpenPart) -> Vec<(OpenPart, u32)> {
        let runs = open.directory.runs(&self.topic, self.queue).iter().filter(|run| run.first >= self.from);
        runs.map(|run| (open.clone(), run.block)).collect()
    }
}
