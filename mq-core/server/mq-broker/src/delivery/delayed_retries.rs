//! Counts the retries that wait in the delay levels, for the lag of their groups. A count first reads the messages that
//! have arrived since the last one. So sends and deliveries do no work for it, and a start has nothing to recover.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use mq_protocol::ids::{QueueId, QueueOffset};
use mq_protocol::properties::name;
use mq_protocol::topic;
use mq_store::{ReadError, Store};
use parking_lot::Mutex;
use tracing::debug;

/// Limit of the retries that are known of one level, at 8 bytes each. Later ones count once earlier ones are delivered.
const MAX_RETRIES: usize = 1 << 20;
/// Limit of the messages of one level that a refresh reads, because a tool waits for it. The next one goes on.
const MAX_READS: u64 = 16 << 10;
/// Listing all groups asks for one count per group. To bound that cost, counts use the cached result after a refresh,
/// for this many times the duration of that refresh.
const PAUSE_FACTOR: u32 = 10;
const MAX_PAUSE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct DelayedRetries(Mutex<RetryIndex>);

#[derive(Default)]
struct RetryIndex {
    levels: HashMap<QueueId, LevelRetries>,
    paused_until: Option<Instant>,
}

/// The retries between the offsets `first` and `next` of a level's queue.
#[derive(Default)]
struct LevelRetries {
    first: QueueOffset,
    next: QueueOffset,
    by_topic: HashMap<String, VecDeque<QueueOffset>>,
    count: usize,
}

impl DelayedRetries {
    /// `waiting` has the first undelivered message of each level. It may wait for the disk.
    pub(crate) fn count(&self, store: &Store, waiting: &[(QueueId, QueueOffset)], retry_topic: &str) -> u64 {
        let mut index = self.0.lock();
        let start = Instant::now();
        if index.paused_until.is_none_or(|until| until <= start) {
            index.refresh(store, waiting);
            index.paused_until = Some(Instant::now() + MAX_PAUSE.min(start.elapsed() * PAUSE_FACTOR));
        }
        index
            .levels
            .values()
            .filter_map(|level| level.by_topic.get(retry_topic))
            .map(|offsets| offsets.len() as u64)
            .sum()
    }
}

impl RetryIndex {
    fn refresh(&mut self, store: &Store, waiting: &[(QueueId, QueueOffset)]) {
        for &(queue, first) in waiting {
            let level = self.levels.entry(queue).or_default();
            level.forget_below(first.max(store.queue_bounds(topic::SCHEDULE, queue).min));
            if let Err(error) = level.read_arrivals(store, queue) {
                debug!(%error, "the newest retries of a delay level are not counted yet");
            }
        }
    }
}

impl LevelRetries {
    fn forget_below(&mut self, first: QueueOffset) {
        if first <= self.first {
            return;
        }
        self.first = first;
        self.next = self.next.max(first);
        self.by_topic.retain(|_, offsets| {
            let delivered = offsets.partition_point(|offset| *offset < first);
            offsets.drain(..delivered);
            !offsets.is_empty()
        });
        self.count = self.by_topic.values().map(VecDeque::len).sum();
    }

    fn read_arrivals(&mut self, store: &Store, queue: QueueId) -> Result<(), ReadError> {
        let end = self.next.plus(MAX_READS);
        while self.next < end
            && self.count < MAX_RETRIES
            && let Some(entry) = store.entry(topic::SCHEDULE, queue, self.next)?
        {
            let stored = match store.read(entry.log_offset) {
                // It will not be delivered either.
                Err(error) if error.damaged_at().is_some() => None,
                stored => stored?,
            };
            if let Some(stored) = &stored
                && let Some(real_topic) = stored.message.property(name::REAL_TOPIC)
                && topic::is_retry(real_topic)
            {
                self.by_topic.entry(real_topic.to_owned()).or_default().push_back(self.next);
                self.count += 1;
            }
            self.next = self.next.plus(1);
        }
        Ok(())
    }
}
