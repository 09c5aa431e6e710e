//! Checksums of the log: which bytes they cover, when a start trusts them, and how reads from disk use them.

use std::sync::Arc;

use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_store::backend::{Backend, CrashBackend, CrashMode};
use mq_store::{FileBackend, MemoryBackend, OpenError, PullLimits, ReadError, Store, StoreOptions, SystemClock};
use mq_test_support::eventually_blocking;

use crate::support::*;

const LOG: &str = "commitlog/00000000000000000000";
const SUMS: &str = "checkback/checksums/00000000000000000000";
const HEADER: usize = 512;

fn wide() -> StoreOptions {
    StoreOptions { segment_bytes: 64 << 10, ..manual() }
}

fn read(backend: &dyn Backend, path: &str) -> Vec<u8> {
    let file = backend.open(path).unwrap();
    let mut bytes = vec![0; file.bytes().unwrap() as usize];
    file.read_at(0, &mut bytes).unwrap();
    bytes
}

fn flip(backend: &dyn Backend, path: &str, at: u64) {
    let file = backend.open(path).unwrap();
    let mut byte = [0];
    file.read_at(at, &mut byte).unwrap();
    file.write_at(at, &[byte[0] ^ 4]).unwrap();
}

/// The number of bytes in the first segment that have a checksum.
fn covered(backend: &dyn Backend) -> u64 {
    let entries = read(backend, SUMS)[HEADER..].to_vec();
    entries.chunks_exact(16).map(|entry| u64::from(u32::from_be_bytes(entry[..4].try_into().unwrap()))).sum()
}

fn smudge(backend: &dyn Backend, path: &str, at: u64) {
    (at..at + 9).for_each(|at| flip(backend, path, at));
}

fn fill(store: &Store, messages: usize) {
    (0..messages).for_each(|n| drop(append(store, vec![tagged("T", 0, "tag", format!("{n:0400}"))])));
}

#[test]
fn checksums_cover_only_durable_and_visible_bytes() {
    let backend = MemoryBackend::new();
    let (store, _) = open(&backend, wide());
    let steps = [1, 30, 5, 60];
    for messages in steps {
        fill(&store, messages);
        let durable = store.durable();
        store.settle().unwrap();
        assert_eq!(covered(&backend), store.durable().0, "a settle flushes and seals");
        assert!(store.durable() > durable);
    }
    let committed = store.end();
    store.set_committed(committed);
    fill(&store, 5);
    store.settle().unwrap();
    assert_eq!(covered(&backend), committed.0, "what may be taken back has no sum yet");
    store.truncate_to(committed).unwrap();
    fill(&store, 9);
    store.flush().unwrap();
    store.set_committed(store.end());
    let end = store.end();
    store.close().unwrap();
    assert_eq!(covered(&backend), end.0);
    drop(store);
    let (store, report) = open(&backend, wide());
    assert_eq!(report.end, end);
    assert_eq!(drain(&store, "T", 0).len(), steps.iter().sum::<usize>() + 9);
}

#[test]
fn start_fails_with_location_when_a_scanned_bit_is_flipped() {
    let backend = MemoryBackend::new();
    let (store, _) = open(&backend, wide());
    fill(&store, 20);
    let end = store.end().0;
    store.close().unwrap();
    drop(store);
    for at in (0..end).step_by(7) {
        flip(&backend, LOG, at);
        let Err(OpenError::Damaged { path, at: reported, durable, .. }) =
            Store::open(Arc::new(backend.clone()), wide(), Arc::new(SystemClock))
        else {
            panic!("byte {at} is not missed")
        };
        assert_eq!((&*path, durable), (&*format!("memory:{LOG}"), LogOffset(end)));
        assert!(reported.0 / 4096 <= at / 4096 && at < reported.0 + 4096 + 600, "byte {at} is reported as {reported}");
        flip(&backend, LOG, at);
    }
    assert_eq!(drain(&open(&backend, wide()).0, "T", 0).len(), 20);
}

#[test]
fn checksums_prove_durable_offset_when_a_power_cut_lost_the_mark() {
    let backend = CrashBackend::new();
    let (store, _) = open(&backend, wide());
    fill(&store, 3);
    store.settle().unwrap();
    let settled = store.end();
    let at = store.end().0 + 30;
    fill(&store, 30);
    store.flush().unwrap();
    let mark = read(&backend, "checkback/durable-mark");
    store.settle().unwrap();
    let durable = store.durable();
    let found = backend.crash(CrashMode::Keep, 0);
    // Restore the mark and the checkpoint from before the last settling.
    found.open("checkback/durable-mark").unwrap().write_at(0, &mark).unwrap();
    flip(&found, LOG, at);
    let rejected = Store::open(Arc::new(found), wide(), Arc::new(SystemClock)).err().unwrap();
    assert!(
        matches!(rejected, OpenError::Damaged { durable: reported, .. } if reported == durable),
        "{rejected} {settled}"
    );
}

#[test]
fn checksums_are_recomputed_when_another_broker_wrote_the_log() {
    let backend = MemoryBackend::new();
    let (store, _) = open(&backend, wide());
    fill(&store, 20);
    store.close().unwrap();
    drop(store);
    // Imitate Apache: it leaves its process id behind and may have changed the log.
    let other = backend.create("abort", 1, mq_store::backend::FileAllocationMode::Sparse).unwrap();
    other.write_at(0, b"1").unwrap();
    flip(&backend, LOG, 40);
    let (store, report) = open(&backend, wide());
    assert_eq!(report.durable_mark, None);
    assert!(backend.open(SUMS).is_err());
    store.settle().unwrap();
    assert_eq!(covered(&backend), store.end().0);
    store.close().unwrap();
    drop(store);
    open(&backend, wide());
}

#[test]
fn missing_checksums_are_written_only_when_enabled() {
    let backend = MemoryBackend::new();
    let (store, _) = open(&backend, StoreOptions { checksums: false, ..wide() });
    fill(&store, 20);
    store.settle().unwrap();
    store.close().unwrap();
    drop(store);
    assert!(backend.list("checkback/checksums").unwrap().is_empty());
    let (store, _) = open(&backend, wide());
    store.settle().unwrap();
    assert_eq!(covered(&backend), store.end().0);
}

#[test]
fn checksum_thread_rewrites_damaged_or_lost_checksums() {
    let backend = MemoryBackend::new();
    for damage in ["none", "gone", "header"] {
        match damage {
            "gone" => backend.remove(SUMS).unwrap(),
            "header" => flip(&backend, SUMS, 9),
            _ => {}
        }
        let (store, _) = open(&backend, StoreOptions { segment_bytes: 64 << 10, ..small() });
        fill(&store, 10);
        store.flush().unwrap();
        eventually_blocking(format!("{damage}: checksums cover the log"), || {
            backend.open(SUMS).is_ok() && covered(&backend) == store.durable().0
        });
    }
}

#[test]
fn disk_reads_are_verified_against_checksums() {
    let directory = tempfile::tempdir().unwrap();
    compares_what_it_reads(&MemoryBackend::new());
    compares_what_it_reads(&FileBackend::new(directory.path()).unwrap());
}

fn compares_what_it_reads<B: Backend + Clone + 'static>(backend: &B) {
    let (store, _) = open(backend, wide());
    fill(&store, 60);
    store.settle().unwrap();
    let pull = |from: u64| {
        store.pull("T", QueueId(0), QueueOffset(from), PullLimits { messages: 4, ..ALL }, &|_| true).unwrap()
    };
    let mut damaged = pull(30);
    let whole = damaged.slices.iter().map(|slice| slice.to_vec()).collect::<Vec<_>>();
    assert!(store.is_cached(&damaged), "it was written just now");
    // Damage a byte of a record's topic, which Apache's checksum does not cover.
    let topic = damaged.starts[0].0 + 89 + 400;
    flip(backend, LOG, topic);
    assert!(!store.is_cached(&damaged), "it has to be corrected");
    for _ in 0..2 {
        store.check(&mut damaged).unwrap();
        assert_eq!(damaged.slices, whole);
        damaged = pull(30);
        assert_ne!(damaged.slices, whole, "it stays as it is on disk");
    }
    smudge(backend, LOG, topic);
    let rejected = store.check(&mut damaged).unwrap_err();
    let range = topic / 4096 * 4096;
    let expected = format!(
        "bytes {range}..{} of {}, at log offset {range}, do not match their checksum",
        range + 4096,
        backend.locate(LOG)
    );
    assert!(matches!(&rejected, ReadError::Mismatch(mismatch) if mismatch.at.0 == range), "{rejected}");
    assert_eq!(rejected.to_string(), expected);
    for from in [0, 50] {
        store.check(&mut pull(from)).unwrap();
        assert!(store.is_cached(&pull(from)));
    }
}
