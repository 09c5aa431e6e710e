//! A store with its archive, and ways to look at the bucket.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::topic;
use mq_store::{
    Clock, DispatchRules, FlushMode, ManualClock, MemoryBackend, QueueEnd, Store, StoreOptions, TimeWindow,
};
use mq_tier::object_store::path::Path;
use mq_tier::object_store::{ObjectStore, ObjectStoreExt};
use mq_tier::testing::FaultyStore;
use mq_tier::{Archive, ArchiveOptions, ArchiveRole, Backup, Bucket, EncryptionKeys, LogRules, TierError};

pub(crate) const START: UnixMillis = UnixMillis(1_700_000_000_000);
pub(crate) const SEGMENT_BYTES: u64 = 8192;
pub(crate) const ALWAYS: TimeWindow = TimeWindow { from: UnixMillis(0), to: UnixMillis(i64::MAX) };
pub(crate) const PREFIX: &str = "cluster/broker-a";

/// A control record's body is `secret …`, or `delete {topic}`. A message's flag counts the followers in its group.
struct Rules;

impl LogRules for Rules {
    fn deleted_queues(&self, record: &StoredMessage) -> Vec<QueueEnd> {
        let topic = record.message.body.strip_prefix(b"delete ").map(String::from_utf8_lossy);
        topic.map(|topic| (topic.into_owned(), QueueId(0), QueueOffset(1))).into_iter().collect()
    }

    fn is_secret(&self, record: &StoredMessage) -> bool {
        record.message.body.starts_with(b"secret")
    }
}

impl DispatchRules for Rules {
    fn followers(&self, record: &StoredMessage) -> usize {
        record.message.flag as usize
    }
}

pub(crate) fn message(topic: &str, queue: u32, key: &str, body: impl Into<Bytes>) -> Message {
    Message {
        topic: topic.into(),
        queue_id: QueueId(queue),
        flag: 0,
        sys_flag: 0,
        born_timestamp: START,
        born_host: ([127, 0, 0, 1], 1).into(),
        store_host: ([127, 0, 0, 1], 2).into(),
        reconsume_times: 0,
        prepared_transaction_offset: LogOffset(0),
        properties: format!("UNIQ_KEY\u{1}u-{key}\u{2}KEYS\u{1}{key} all\u{2}").into(),
        body: body.into(),
    }
}

pub(crate) fn control(body: &'static str) -> Message {
    message(topic::CONTROL, 0, "control", body)
}

pub(crate) fn noise(bytes: usize) -> Vec<u8> {
    let mut noise = vec![0; bytes];
    fastrand::fill(&mut noise);
    noise
}

pub(crate) fn bucket(objects: &Arc<FaultyStore>) -> Bucket {
    Bucket::with_store(objects.clone(), PREFIX, EncryptionKeys::default())
}

pub(crate) struct Node {
    pub(crate) store: Store,
    pub(crate) archive: Archive,
    pub(crate) backend: Arc<MemoryBackend>,
    pub(crate) clock: Arc<ManualClock>,
    options: ArchiveOptions,
}

impl Node {
    pub(crate) fn new(objects: &Arc<FaultyStore>) -> Self {
        Self::with(bucket(objects), SEGMENT_BYTES, 2048)
    }

    pub(crate) fn with(bucket: Bucket, segment_bytes: u64, part_bytes: u64) -> Self {
        let backend = Arc::new(MemoryBackend::default());
        let clock = Arc::new(ManualClock::at(START));
        let rules = Arc::new(Rules);
        let options = StoreOptions { segment_bytes, flush: FlushMode::Manual, rules, ..StoreOptions::default() };
        let (store, _) = Store::open(backend.clone(), options, clock.clone()).expect("an empty store opens");
        let options = ArchiveOptions { part_bytes, ..ArchiveOptions::default() };
        let archive =
            Archive::open(bucket, store.clone(), backend.clone(), options.clone(), Arc::new(Rules), clock.clone());
        Self { store, archive: archive.expect("the archive opens"), backend, clock, options }
    }

    /// Opens the archive again, with empty caches in memory.
    pub(crate) fn restart_on(&mut self, bucket: Bucket) {
        let store = self.store.clone();
        let options = self.options.clone();
        let archive = Archive::open(bucket, store, self.backend.clone(), options, Arc::new(Rules), self.clock.clone());
        self.archive = archive.expect("the archive opens");
    }

    pub(crate) fn restart(&mut self) {
        self.restart_on(self.archive.bucket().clone());
    }

    /// Appends one group durably, a millisecond after the previous one.
    pub(crate) fn append(&self, group: Vec<Message>) -> LogOffset {
        self.clock.advance(Duration::from_millis(1));
        self.store.append(&[group]).expect("the store has room");
        self.store.flush().expect("the store syncs");
        self.store.end()
    }

    /// Sends message `n` to queue `n % 2` of the topic `T`, with the key `k{n}`.
    pub(crate) fn send(&self, numbers: Range<u32>) {
        for n in numbers {
            self.append(vec![message("T", n % 2, &format!("k{n}"), format!("{n:0100}"))]);
        }
    }

    pub(crate) fn receive(&self, mut at: LogOffset, mut log: Bytes) {
        while !log.is_empty() {
            let taken = self.store.receive(at, &log).expect("the bytes continue the log");
            assert!(taken > 0, "the log ends within a group");
            at = at.plus(taken as u64);
            log = log.slice(taken..);
        }
        self.store.flush().expect("the store syncs");
    }

    /// Copies what `master` has of the log below `until`.
    pub(crate) fn copy(&self, master: &Self, until: LogOffset) {
        let from = self.store.end().max(master.store.min_local());
        self.receive(from, master.log(from..until).into());
        self.clock.set(master.clock.now());
    }

    pub(crate) fn log(&self, range: Range<LogOffset>) -> Vec<u8> {
        let mut log = Vec::new();
        while let at = range.start.plus(log.len() as u64)
            && at < range.end
        {
            log.extend(self.store.log_bytes(at..range.end).expect("the log is local"));
        }
        log
    }

    pub(crate) fn whole_log(&self) -> Vec<u8> {
        self.log(LogOffset::ZERO..self.store.end())
    }

    pub(crate) async fn settle(&self, role: ArchiveRole) -> Result<(), TierError> {
        for _ in 0..10_000 {
            if !self.archive.sync(role).await? {
                return Ok(());
            }
        }
        panic!("the archive never comes to rest");
    }

    /// Settles after the time for a tail and a listing has passed.
    pub(crate) async fn poll(&self, role: ArchiveRole) -> Result<(), TierError> {
        self.clock.advance(self.options.tail_interval);
        self.settle(role).await
    }

    pub(crate) fn remove_below(&self, end: LogOffset) {
        while let Some(segment) = self.store.oldest_segment().expect("the log is readable").filter(|it| it.end <= end) {
            self.store.remove_segment(segment).expect("the file is removed");
        }
        self.store.sweep().expect("the queues are swept");
    }

    /// Uploads everything, and removes the local files that may go.
    pub(crate) async fn archive_all(&self) {
        self.archive.flush().await.expect("the bucket works");
        self.remove_below(self.archive.removable_until());
        self.settle(ArchiveRole::Leader).await.expect("the bucket works");
    }

    /// Returns the archived offsets of a queue from `from` on.
    pub(crate) async fn offsets(&self, topic: &str, queue: u32, mut from: u64) -> Result<Vec<u64>, TierError> {
        let mut offsets = Vec::new();
        while let records = self.archive.read_queue(topic, QueueId(queue), QueueOffset(from)).await?
            && let Some(last) = records.last()
        {
            from = last.queue_offset.0 + 1;
            offsets.extend(records.iter().map(|record| record.queue_offset.0));
        }
        Ok(offsets)
    }

    /// Asserts that queue 0 of `T` is readable from its start up to the local log.
    pub(crate) async fn assert_readable(&self) {
        let offsets = self.offsets("T", 0, 0).await.expect("the queue is readable");
        assert!(offsets.iter().copied().eq(0..offsets.len() as u64), "{offsets:?}");
        assert!(offsets.len() as u64 >= self.store.queue_bounds("T", QueueId(0)).min.0, "{offsets:?}");
    }
}

/// A leader with 120 messages, of which only the last segment is local.
pub(crate) async fn archived_node(objects: &Arc<FaultyStore>) -> Node {
    let node = Node::new(objects);
    node.send(0..120);
    node.archive_all().await;
    assert_eq!(node.store.min_local(), LogOffset(3 * SEGMENT_BYTES));
    node
}

pub(crate) async fn backup(objects: &Arc<FaultyStore>) -> Backup {
    Backup::open(bucket(&objects.share()), None).await.expect("the bucket has a branch")
}

pub(crate) async fn download(backup: &Backup, range: Range<LogOffset>) -> Result<Vec<u8>, TierError> {
    let mut log = Vec::new();
    let mut chunks = backup.log(range.clone());
    while let Some((at, bytes)) = chunks.try_next().await? {
        assert_eq!(at, range.start.plus(log.len() as u64));
        log.extend(bytes);
    }
    Ok(log)
}

/// The log that a restore of the newest branch gets.
pub(crate) async fn restored_log(objects: &Arc<FaultyStore>) -> Vec<u8> {
    let backup = backup(objects).await;
    download(&backup, backup.range()).await.expect("the branch is intact")
}

/// The sorted keys that contain `word`.
pub(crate) async fn keys(objects: &FaultyStore, word: &str) -> Vec<Path> {
    let all = objects.objects().list(None).map(|meta| meta.expect("memory is listed").location);
    all.filter(|key| std::future::ready(key.as_ref().contains(word))).collect().await
}

pub(crate) async fn get(objects: &FaultyStore, key: &Path) -> Vec<u8> {
    objects.objects().get(key).await.expect("it exists").bytes().await.expect("memory is read").into()
}

pub(crate) async fn put(objects: &FaultyStore, key: &Path, bytes: Vec<u8>) {
    objects.objects().put(key, bytes.into()).await.expect("memory is written");
}

pub(crate) async fn delete(objects: &FaultyStore, key: &Path) {
    objects.objects().delete(key).await.expect("memory is written");
}

/// The log range in the name of a part or a tail.
pub(crate) fn range_of(key: &Path) -> Range<LogOffset> {
    let name = key.filename().expect("a key has a name");
    name[..20].parse().expect("a start")..name[21..41].parse().expect("an end")
}
