//! Cuts the power of a broker on the store's crash backend. Unsynced data is dropped, kept, cut, torn or picked at
//! random. The guarantees are the same as under kill -9. Without the syncs the checker must find a loss.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use mq_broker::NodeHandle;
use mq_grpc::GrpcServer;
use mq_lab::crash::log_scan::LogTransactionSummary;
use mq_lab::crash::{CrashTarget, CrashTest, DurabilityGuarantee};
use mq_store::backend::{
    CrashBackend, CrashMode, DirEntry, DiskUsage, File, FileAllocationMode, InjectedFault, LockGuard,
};
use mq_store::{Backend, SystemClock};
use mq_test_support::test_seed;
use mq_testkit::cluster::{Cluster, ClusterOptions, FrontEnd};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

const CONFIGURATION: &str = "\
mappedFileSizeCommitLog=4194304
maxMessageSize=65536
transactionTimeOut=300
transactionCheckInterval=300
transactionCheckMax=3
";

/// The broker only flushes when a request waits for the disk.
const ASYNCHRONOUS: &str = "\
flushDiskType=ASYNC_FLUSH
flushIntervalCommitLog=3600000
";

struct PowerCutTarget {
    configuration: String,
    disk: CrashBackend,
    /// False disables the store's syncs, so that no acknowledged data is safe.
    syncs: bool,
    modes: &'static [CrashMode],
    rng: SmallRng,
    directory: TempDir,
    running: Option<(Runtime, Cluster)>,
}

impl PowerCutTarget {
    fn new(seed: u64, syncs: bool, modes: &'static [CrashMode]) -> Self {
        Self {
            configuration: CONFIGURATION.into(),
            disk: CrashBackend::new(),
            syncs,
            modes,
            rng: SmallRng::seed_from_u64(seed ^ 0xC07),
            directory: TempDir::new().unwrap(),
            running: None,
        }
    }
}

impl CrashTarget for PowerCutTarget {
    fn start(&mut self) -> Result<SocketAddr> {
        let disk = Arc::new(self.disk.clone());
        let options = ClusterOptions {
            configuration: self.configuration.clone(),
            store: Some(self.directory.path().into()),
            backend: Some(if self.syncs { disk } else { Arc::new(NoSyncBackend(disk)) }),
            clock: Arc::new(SystemClock),
            users: None,
        };
        let runtime = Runtime::new()?;
        let cluster = runtime.block_on(Cluster::start_with(options, Some(grpc_front_end), |_| {}))?;
        let broker = cluster.broker;
        self.running = Some((runtime, cluster));
        Ok(broker)
    }

    fn crash(&mut self) -> Result<()> {
        let (runtime, cluster) = self.running.take().context("it does not run")?;
        // The power cut comes with the next write or sync, and the broker runs until then. An operation may already be
        // running while the cut is planned. If it then ends, nothing would be cut, and the broker would acknowledge
        // data that the disk's image does not have.
        let next = self.disk.operations();
        (next..next + 10_000).for_each(|operation| self.disk.plan(operation, InjectedFault::PowerCut));
        std::thread::sleep(Duration::from_millis(self.rng.random_range(5..50)));
        let mode = self.modes[self.rng.random_range(0..self.modes.len())];
        self.disk = self.disk.crash(mode, self.rng.random());
        runtime.shutdown_background();
        drop(cluster);
        Ok(())
    }

    fn log(&mut self) -> Result<LogTransactionSummary> {
        let mut facts = LogTransactionSummary::default();
        for entry in self.disk.list("commitlog")? {
            let file = self.disk.open(&format!("commitlog/{}", entry.name))?;
            let mut segment = vec![0; file.bytes()? as usize];
            file.read_at(0, &mut segment)?;
            facts.read_segment(&segment.into());
        }
        Ok(facts)
    }
}

fn grpc_front_end(node: NodeHandle, shutdown: CancellationToken) -> FrontEnd {
    let server = GrpcServer::new(node);
    FrontEnd { handler: server.handler(), task: Box::pin(async move { server.run(shutdown).await }) }
}

fn test(seed: u64, crashes: u32) -> CrashTest {
    CrashTest {
        seed,
        guarantee: DurabilityGuarantee::Everything,
        crashes,
        producers: 3,
        with_grpc: false,
        load: (Duration::from_millis(100), Duration::from_millis(900)),
        settle_timeout: Duration::from_secs(180),
    }
}

#[test]
fn no_guarantee_is_violated_by_power_cuts_under_load() {
    let seed = test_seed();
    let replay = super::replay("power", seed);
    let mut target = PowerCutTarget::new(seed, true, &CrashMode::ALL);
    let cuts = super::times(6);
    let test = CrashTest { with_grpc: true, ..test(seed, cuts) };
    let report = test.run(&mut target).unwrap_or_else(|error| panic!("{error:#}\n{replay}"));
    println!("{report}");
    report.verify(15 * cuts as usize).unwrap_or_else(|broken| panic!("{broken}\n{replay}"));
}

#[test]
#[ignore = "slow"]
fn power_cuts_change_no_outcome_when_flush_is_asynchronous() {
    let seed = test_seed();
    let replay = super::replay("asynchronous", seed);
    let mut target = PowerCutTarget::new(seed, true, &CrashMode::ALL);
    target.configuration += ASYNCHRONOUS;
    let test = CrashTest { guarantee: DurabilityGuarantee::HalfMessages, ..test(seed, super::times(4)) };
    let report = test.run(&mut target).unwrap_or_else(|error| panic!("{error:#}\n{replay}"));
    println!("{report}");
    report.verify(0).unwrap_or_else(|broken| panic!("{broken}\n{replay}"));
}

#[test]
#[ignore = "slow"]
fn checker_finds_loss_when_store_never_syncs() {
    let seed = test_seed();
    let mut target = PowerCutTarget::new(seed, false, &[CrashMode::Drop]);
    // An error of the run proves nothing. Only lost messages that were acknowledged count.
    let found = match test(seed, 2).run(&mut target) {
        Ok(report) => report.evidence.violations(),
        Err(rejected) => vec![format!("{rejected:#}")],
    };
    let lost = found.iter().filter(|violation| violation.contains("was acknowledged at")).count();
    println!("{} violations, {lost} of them lost messages", found.len());
    assert!(
        lost > 0,
        "a store that never syncs was not found out: {found:?}\n{}",
        super::replay("store_never_syncs", seed)
    );
}

/// A backend whose syncs do nothing and return success.
struct NoSyncBackend(Arc<CrashBackend>);

impl Backend for NoSyncBackend {
    fn open(&self, path: &str) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(NoSyncFile(self.0.open(path)?)))
    }
    fn create(&self, path: &str, bytes: u64, space: FileAllocationMode) -> io::Result<Arc<dyn File>> {
        let file = self.0.create(path, bytes, space)?;
        // A store that has lost its format does not open, so the checker would never look for messages.
        Ok(if path.starts_with("checkback/format") { file } else { Arc::new(NoSyncFile(file)) })
    }
    fn list(&self, directory: &str) -> io::Result<Vec<DirEntry>> {
        self.0.list(directory)
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }
    fn remove(&self, path: &str) -> io::Result<()> {
        self.0.remove(path)
    }
    fn sync_directory(&self, directory: &str) -> io::Result<()> {
        self.0.sync_directory(directory)
    }
    fn sync_all(&self) -> io::Result<()> {
        Ok(())
    }
    fn lock(&self, path: &str) -> io::Result<LockGuard> {
        self.0.lock(path)
    }
    fn usage(&self) -> io::Result<DiskUsage> {
        self.0.usage()
    }
    fn locate(&self, path: &str) -> String {
        self.0.locate(path)
    }
}

struct NoSyncFile(Arc<dyn File>);

impl File for NoSyncFile {
    fn bytes(&self) -> io::Result<u64> {
        self.0.bytes()
    }
    fn resize(&self, bytes: u64, space: FileAllocationMode) -> io::Result<()> {
        self.0.resize(bytes, space)
    }
    fn read_at(&self, at: u64, into: &mut [u8]) -> io::Result<()> {
        self.0.read_at(at, into)
    }
    fn write_at(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_at(at, bytes)
    }
    fn zero(&self, at: u64, bytes: u64, space: FileAllocationMode) -> io::Result<()> {
        self.0.zero(at, bytes, space)
    }
    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
    fn map(&self) -> io::Result<Option<Bytes>> {
        self.0.map()
    }
}
