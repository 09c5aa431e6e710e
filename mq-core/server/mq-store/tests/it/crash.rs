//! Cuts the power at every call of a trace. Unsynced data is then dropped, kept, cut or torn.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use mq_store::backend::{
    Backend, CrashBackend, CrashMode, DirEntry, DiskUsage, File, FileAllocationMode, InjectedFault, LockGuard,
};
use mq_store::{ManualClock, Store};
use mq_test_support::CaseSampling;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::history::{StoreCall, WorkloadHistory, records, trace};
use crate::support::{NOW, manual, message};

/// Wraps the backend of a store: with an honest backend, or with one that has a bug.
type WrapBackendFn = fn(CrashBackend) -> Arc<dyn Backend>;

fn honest(backend: CrashBackend) -> Arc<dyn Backend> {
    Arc::new(backend)
}

fn run(backend: &CrashBackend, lens: WrapBackendFn, calls: &[StoreCall], history: &mut WorkloadHistory) {
    let opened = Store::open(lens(backend.clone()), manual(), Arc::new(ManualClock::at(NOW)));
    if let Ok((store, _)) = opened {
        history.run(&store, calls);
        drop(store.close());
    }
}

/// The number of operations in a trace without faults.
fn operations(calls: &[StoreCall]) -> u64 {
    let backend = CrashBackend::new();
    run(&backend, honest, calls, &mut WorkloadHistory::default());
    backend.operations()
}

/// Cuts the power at one operation and checks one image per mode. Then runs on in each image with a second and a third
/// cut.
fn cut_at(operation: u64, calls: &[StoreCall], lens: WrapBackendFn) -> Result<(), String> {
    let backend = CrashBackend::new();
    backend.plan(operation, InjectedFault::PowerCut);
    let mut history = WorkloadHistory::default();
    run(&backend, lens, calls, &mut history);
    for mode in CrashMode::ALL {
        let mut history = history.clone();
        let mut found = backend.crash(mode, operation);
        for again in 0..3 {
            found = interrupted(&found, mode, operation + again);
            let store = history.check(Arc::new(found.clone()));
            let name_case = |error| format!("operation {operation}, {mode:?}, crash {again}: {error}");
            let mut rng = StdRng::seed_from_u64(operation + again);
            found.plan(found.operations() + rng.random_range(0..30), InjectedFault::PowerCut);
            history.run(&store.map_err(name_case)?, &trace("later", operation + again, 12));
            found = found.crash(mode, operation + again);
        }
    }
    Ok(())
}

/// The files after a power cut during a start.
fn interrupted(found: &CrashBackend, mode: CrashMode, seed: u64) -> CrashBackend {
    let starting = found.crash(CrashMode::Keep, seed);
    starting.plan(StdRng::seed_from_u64(seed).random_range(0..12), InjectedFault::PowerCut);
    drop(Store::open(Arc::new(starting.clone()), manual(), Arc::new(ManualClock::at(NOW))));
    starting.crash(mode, seed)
}

fn cut_each_start_after(operation: u64, calls: &[StoreCall]) -> Result<u64, String> {
    let backend = CrashBackend::new();
    backend.plan(operation, InjectedFault::PowerCut);
    let mut history = WorkloadHistory::default();
    run(&backend, honest, calls, &mut history);
    let mut images = 0;
    for mode in CrashMode::ALL {
        for start in 0.. {
            let starting = backend.crash(mode, operation);
            starting.plan(start, InjectedFault::PowerCut);
            let opened = Store::open(Arc::new(starting.clone()), manual(), Arc::new(ManualClock::at(NOW)));
            let whole = opened.is_ok();
            drop(opened);
            let found = starting.crash(mode, start);
            let name_case = |error| format!("operation {operation}, {mode:?}, operation {start} of the start: {error}");
            history.clone().check(Arc::new(found)).map_err(name_case)?;
            images += 1;
            if whole {
                break;
            }
        }
    }
    Ok(images)
}

#[test]
#[ignore = "slow"]
fn what_was_acknowledged_outlives_a_power_cut_at_any_operation() {
    // CRASH_SEEDS=100..200 runs more seeds. A failure prints its seed, operation and mode.
    let seeds = std::env::var("CRASH_SEEDS").unwrap_or_else(|_| "0..1".into());
    let (from, to) = seeds.split_once("..").expect("CRASH_SEEDS is a range");
    let mut images = 0;
    for seed in from.parse().unwrap()..to.parse().unwrap() {
        let calls = trace("first", seed, 80);
        let operations = operations(&calls);
        println!("{operations} operations");
        for operation in CaseSampling::from_env().one_in(4, 0..operations) {
            if let Err(error) = cut_at(operation, &calls, honest) {
                panic!("CRASH_SEEDS={seed}..{}: {error}", seed + 1);
            }
            images += CrashMode::ALL.len() as u64 * 3;
            if operation % 25 == 0 {
                match cut_each_start_after(operation, &calls) {
                    Ok(more) => images += more,
                    Err(error) => panic!("CRASH_SEEDS={seed}..{}: {error}", seed + 1),
                }
            }
        }
    }
    println!("{images} images");
}

/// Forwards every call except the syncs that `skips` names.
struct SyncSkippingBackend {
    inner: CrashBackend,
    skips: SkippedSync,
}

#[derive(Clone, Copy, PartialEq)]
enum SkippedSync {
    Log,
    Queue,
    Directory,
}

struct SyncSkippingFile {
    inner: Arc<dyn File>,
    skip: bool,
}

impl SyncSkippingBackend {
    fn file(&self, path: &str, file: io::Result<Arc<dyn File>>) -> io::Result<Arc<dyn File>> {
        let skip = match self.skips {
            SkippedSync::Log => path.starts_with("commitlog/"),
            SkippedSync::Queue => path.starts_with("consumequeue/"),
            SkippedSync::Directory => false,
        };
        Ok(Arc::new(SyncSkippingFile { inner: file?, skip }))
    }
}

impl Backend for SyncSkippingBackend {
    fn open(&self, path: &str) -> io::Result<Arc<dyn File>> {
        self.file(path, self.inner.open(path))
    }
    fn create(&self, path: &str, bytes: u64, space: FileAllocationMode) -> io::Result<Arc<dyn File>> {
        self.file(path, self.inner.create(path, bytes, space))
    }
    fn list(&self, directory: &str) -> io::Result<Vec<DirEntry>> {
        self.inner.list(directory)
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.inner.rename(from, to)
    }
    fn remove(&self, path: &str) -> io::Result<()> {
        self.inner.remove(path)
    }
    fn sync_directory(&self, directory: &str) -> io::Result<()> {
        if self.skips == SkippedSync::Directory { Ok(()) } else { self.inner.sync_directory(directory) }
    }
    fn sync_all(&self) -> io::Result<()> {
        self.inner.sync_all()
    }
    fn lock(&self, path: &str) -> io::Result<LockGuard> {
        self.inner.lock(path)
    }
    fn usage(&self) -> io::Result<DiskUsage> {
        self.inner.usage()
    }
    fn locate(&self, path: &str) -> String {
        self.inner.locate(path)
    }
}

impl File for SyncSkippingFile {
    fn bytes(&self) -> io::Result<u64> {
        self.inner.bytes()
    }
    fn resize(&self, bytes: u64, space: FileAllocationMode) -> io::Result<()> {
        self.inner.resize(bytes, space)
    }
    fn read_at(&self, at: u64, into: &mut [u8]) -> io::Result<()> {
        self.inner.read_at(at, into)
    }
    fn write_at(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.inner.write_at(at, bytes)
    }
    fn zero(&self, at: u64, bytes: u64, space: FileAllocationMode) -> io::Result<()> {
        self.inner.zero(at, bytes, space)
    }
    fn sync(&self) -> io::Result<()> {
        if self.skip { Ok(()) } else { self.inner.sync() }
    }
    fn map(&self) -> io::Result<Option<Bytes>> {
        self.inner.map()
    }
}

/// Proves that the tests above can fail: they do, once one of the syncs is missing.
#[test]
fn crash_test_fails_when_a_sync_is_skipped() {
    let lenses: [(&str, WrapBackendFn); 3] = [
        ("log", |inner| Arc::new(SyncSkippingBackend { inner, skips: SkippedSync::Log })),
        ("queue", |inner| Arc::new(SyncSkippingBackend { inner, skips: SkippedSync::Queue })),
        ("directory", |inner| Arc::new(SyncSkippingBackend { inner, skips: SkippedSync::Directory })),
    ];
    let calls = trace("first", 0, 60);
    for (name, lens) in lenses {
        let caught = (0..operations(&calls)).any(|operation| cut_at(operation, &calls, lens).is_err());
        assert!(caught, "without the {name} sync every check still passed");
    }
}

#[test]
fn an_error_at_any_operation_loses_nothing_that_was_acknowledged() {
    fail_each_operation(&trace("first", 1, 60));
}

#[test]
fn failed_deletion_of_a_topic_with_uncommitted_messages_leaves_no_gap_in_its_queues() {
    use StoreCall::{Append, Commit, CommitAll, DeleteTopic, Flush};
    let append = |body: &'static str| Append(vec![vec![message("T", 0, body), message("T", 1, body)]]);
    fail_each_operation(&[Commit, append("before"), DeleteTopic("T"), append("after"), Flush, CommitAll]);
}

#[test]
fn failed_sync_of_a_deletion_leaves_no_hole_below_the_checkpoint() {
    use StoreCall::{Append, DeleteTopic, Flush, Settle};
    let append = |count: usize| Append(vec![vec![message("T", 0, "body"); count]]);
    // The entry of the second message is only in memory when its topic is deleted.
    fail_each_operation(&[append(1), Settle, append(1), Flush, DeleteTopic("T"), append(7), Settle]);
}

#[test]
fn deletion_after_a_failed_one_removes_all_messages() {
    use StoreCall::{Append, DeleteTopic, Flush};
    let append = || Append(vec![vec![message("T", 0, "body")]]);
    fail_each_operation(&[append(), Flush, DeleteTopic("T"), append(), Flush, DeleteTopic("T"), append(), Flush]);
}

#[test]
fn truncation_between_two_deletions_loses_no_later_message() {
    use StoreCall::{Append, Commit, CommitAll, DeleteTopic, Flush, Truncate};
    let append = || Append(vec![vec![message("T", 0, "body"); 3]]);
    fail_each_operation(&[
        Commit,
        append(),
        DeleteTopic("T"),
        Truncate(0),
        DeleteTopic("T"),
        CommitAll,
        append(),
        Flush,
    ]);
}

fn fail_each_operation(calls: &[StoreCall]) {
    let image = |backend: &CrashBackend, mode, operation| backend.crash(mode, operation);
    for kind in [io::ErrorKind::Other, io::ErrorKind::StorageFull] {
        for operation in 0..operations(calls) {
            let backend = CrashBackend::new();
            backend.plan(operation, InjectedFault::Fails(kind));
            let mut history = WorkloadHistory::default();
            run(&backend, honest, calls, &mut history);
            for mode in CrashMode::ALL {
                let checked = history.clone().check(Arc::new(image(&backend, mode, operation)));
                if let Err(error) = checked {
                    panic!("{kind:?} at operation {operation}, then {mode:?}: {error}");
                }
            }
        }
    }
}

/// Interrupts every read, write, resize and sync once, and then lets it continue in pieces of this many bytes.
#[test]
fn signals_and_short_transfers_at_every_call_change_nothing() {
    let calls = trace("first", 1, 60);
    let stored = |chunk_bytes: Option<usize>| {
        let backend = CrashBackend::new();
        chunk_bytes.iter().for_each(|bytes| backend.interrupt_calls(*bytes));
        let mut history = WorkloadHistory::default();
        run(&backend, honest, &calls, &mut history);
        for mode in CrashMode::ALL {
            let found = backend.crash(mode, 1);
            chunk_bytes.iter().for_each(|bytes| found.interrupt_calls(*bytes));
            history.clone().check(Arc::new(found)).unwrap_or_else(|error| panic!("{chunk_bytes:?}, {mode:?}: {error}"));
        }
        records(&history.check(Arc::new(backend.crash(CrashMode::Keep, 0))).unwrap()).unwrap()
    };
    let undisturbed = stored(None);
    assert!(!undisturbed.is_empty());
    for chunk_bytes in [3, 100, 4096] {
        assert_eq!(stored(Some(chunk_bytes)), undisturbed, "chunks of {chunk_bytes}");
    }
}
