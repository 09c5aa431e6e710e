//! Tests with slow syncs of the disk: waiting clients stay connected, and a client whose wait would be too long gets a
//! rejection.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mq_broker::ErrorKind;
use mq_protocol::codes::response;
use mq_protocol::ids::QueueOffset;
use mq_store::backend::{DirEntry, DiskUsage, File, FileAllocationMode, LockGuard};
use mq_store::{Backend, MemoryBackend};
use mq_test_support::TIMEOUT;
use parking_lot::{Condvar, Mutex};

use crate::harness::{BrokerEnv, SendBuilder};

/// Longer than a busy machine takes between two requests.
const IDLE: Duration = Duration::from_secs(20);

/// True while syncs are blocked.
#[derive(Clone, Default)]
pub(crate) struct SyncGate(Arc<(Mutex<bool>, Condvar)>);

impl SyncGate {
    pub(crate) fn set(&self, stalls: bool) {
        *self.0.0.lock() = stalls;
        self.0.1.notify_all();
    }

    /// A stall ends by itself, or the broker of a failed test could never close its store.
    fn wait(&self) {
        let mut stalls = self.0.0.lock();
        if self.0.1.wait_while_for(&mut stalls, |stalls| *stalls, TIMEOUT).timed_out() {
            *stalls = false;
        }
    }
}

pub(crate) struct StalledDisk<B = MemoryBackend> {
    pub(crate) files: B,
    pub(crate) stall: SyncGate,
}

struct StalledFile {
    file: Arc<dyn File>,
    stall: SyncGate,
}

impl Default for StalledDisk {
    fn default() -> Self {
        Self { files: MemoryBackend::default(), stall: SyncGate::default() }
    }
}

impl<B> StalledDisk<B> {
    fn file(&self, file: Arc<dyn File>) -> Arc<dyn File> {
        Arc::new(StalledFile { file, stall: self.stall.clone() })
    }
}

impl<B: Backend> Backend for StalledDisk<B> {
    fn open(&self, path: &str) -> io::Result<Arc<dyn File>> {
        self.files.open(path).map(|file| self.file(file))
    }

    fn create(&self, path: &str, bytes: u64, space: FileAllocationMode) -> io::Result<Arc<dyn File>> {
        self.files.create(path, bytes, space).map(|file| self.file(file))
    }

    fn list(&self, directory: &str) -> io::Result<Vec<DirEntry>> {
        self.files.list(directory)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.files.rename(from, to)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.files.remove(path)
    }

    fn sync_directory(&self, directory: &str) -> io::Result<()> {
        self.files.sync_directory(directory)
    }

    fn sync_all(&self) -> io::Result<()> {
        self.files.sync_all()
    }

    fn lock(&self, path: &str) -> io::Result<LockGuard> {
        self.files.lock(path)
    }

    fn usage(&self) -> io::Result<DiskUsage> {
        self.files.usage()
    }

    fn locate(&self, path: &str) -> String {
        self.files.locate(path)
    }
}

impl File for StalledFile {
    fn bytes(&self) -> io::Result<u64> {
        self.file.bytes()
    }

    fn resize(&self, bytes: u64, space: FileAllocationMode) -> io::Result<()> {
        self.file.resize(bytes, space)
    }

    fn read_at(&self, at: u64, into: &mut [u8]) -> io::Result<()> {
        self.file.read_at(at, into)
    }

    fn write_at(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(at, bytes)
    }

    fn zero(&self, at: u64, bytes: u64, space: FileAllocationMode) -> io::Result<()> {
        self.file.zero(at, bytes, space)
    }

    fn sync(&self) -> io::Result<()> {
        self.stall.wait();
        self.file.sync()
    }

    fn map(&self) -> io::Result<Option<Bytes>> {
        self.file.map()
    }
}

#[tokio::test]
async fn idle_connection_is_closed_unless_it_waits_for_the_broker() {
    let disk = Arc::new(StalledDisk::default());
    let broker = BrokerEnv::on(disk.clone()).start_with(|config| config.live.max_idle = IDLE).await;
    let (mut silent, mut speaking, mut waiting) =
        (broker.connect().await, broker.connect().await, broker.connect().await);
    waiting.send(SendBuilder::to("T")).await;
    disk.stall.set(true);
    let sent = waiting.post(SendBuilder::to("T").command()).await;
    waiting.max_offset("T", 0).await;
    silent.max_offset("T", 0).await;
    let speak = async {
        loop {
            speaking.max_offset("T", 0).await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        end = silent.read() => assert!(end.is_none()),
        () = speak => unreachable!("it speaks until the other is closed"),
    }
    speaking.max_offset("T", 0).await;
    disk.stall.set(false);
    assert_eq!(waiting.response(sent).await.code, response::SUCCESS, "it said nothing for longer than the other");
    waiting.send(SendBuilder::to("T")).await;
}

#[tokio::test]
async fn sends_behind_a_stalled_sync_are_rejected_with_a_retry_hint() {
    let disk = Arc::new(StalledDisk::default());
    let broker = BrokerEnv::on(disk.clone()).start_with(|config| config.disk_busy_after = Duration::ZERO).await;
    let mut client = broker.connect().await;
    let mut other = broker.connect().await;
    client.send(SendBuilder::to("T")).await;
    disk.stall.set(true);
    let first = client.post(SendBuilder::to("T").command()).await;
    client.max_offset("T", 0).await;
    let rejected = client.call(SendBuilder::to("T").command()).await;
    let remark = rejected.remark.unwrap();
    assert_eq!(rejected.code, response::SYSTEM_BUSY, "{remark}");
    assert!(remark.contains("osPageCacheBusyTimeOutMills") && remark.contains("retry after"), "{remark}");
    let others = other.post(SendBuilder::to("T").command()).await;
    other.max_offset("T", 0).await;
    disk.stall.set(false);
    for (client, opaque) in [(&mut client, first), (&mut other, others)] {
        assert_eq!(client.response(opaque).await.code, response::SUCCESS, "what was taken is kept");
    }
    assert_eq!(client.send(SendBuilder::to("T")).await.queue_offset.0, 3, "and what was rejected was not");
}

#[tokio::test]
async fn awaited_send_is_rejected_behind_a_stalled_one_whose_caller_has_given_up() {
    let disk = Arc::new(StalledDisk::default());
    let broker = BrokerEnv::on(disk.clone()).start_with(|config| config.disk_busy_after = Duration::ZERO).await;
    let permit = broker.node.acquire().await;
    let service = permit.service();
    let [client, other] = [4711, 4712].map(|port: u16| service.connect(([192, 0, 2, 1], port).into()));
    let send = SendBuilder::to("T");
    send.call(&service, &client).await.unwrap();
    disk.stall.set(true);
    drop(send.call(&service, &client));
    let others = send.call(&service, &other);
    assert_eq!(send.call(&service, &client).await.unwrap_err().kind(), ErrorKind::Busy);
    disk.stall.set(false);
    others.await.unwrap();
    assert_eq!(send.call(&service, &client).await.unwrap().position().0, QueueOffset(3));
}
