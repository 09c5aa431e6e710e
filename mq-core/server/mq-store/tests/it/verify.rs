//! The scrub finds nothing in an intact store, and locates damage exactly.

use std::ops::Range;
use std::sync::Arc;

use mq_protocol::ids::{LogOffset, QueueId, UnixMillis};
use mq_protocol::record::Message;
use mq_store::backend::{Backend, CrashBackend, FileAllocationMode};
use mq_store::{
    FileBackend, IndexOptions, MemoryBackend, OpenError, QueryKeyKind, Severity, Store, StoreOptions, TimeWindow,
    VerifyFinding, VerifyReport, rebuild, verify,
};
use mq_test_support::case_seed;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::support::*;

const LOG: &str = "commitlog/00000000000000000000";

fn scrub(backend: &(impl Backend + Clone + 'static), options: &StoreOptions) -> VerifyReport {
    verify(Arc::new(backend.clone()), options).unwrap()
}

fn assert_whole(backend: &(impl Backend + Clone + 'static), options: &StoreOptions, name: &str) -> VerifyReport {
    let report = scrub(backend, options);
    assert_eq!(report.findings, [], "{name}");
    report
}

fn change(backend: &dyn Backend, path: &str, at: u64, change: impl Fn(&mut [u8]), bytes: usize) {
    let file = backend.open(path).unwrap();
    let mut old = vec![0; bytes];
    file.read_at(at, &mut old).unwrap();
    change(&mut old);
    file.write_at(at, &old).unwrap();
}

fn flip(backend: &dyn Backend, path: &str, at: u64) {
    change(backend, path, at, |bytes| bytes[0] ^= 1, 1);
}

fn fill(store: &Store, messages: Range<u64>) {
    for n in messages {
        append(store, vec![tagged("T", 0, "tag", format!("{n:0300}")), message("U", n as u32 % 3, "x")]);
    }
}

type StoreScenario = (&'static str, fn(&Store));

#[test]
fn intact_store_has_no_findings_after_any_shutdown() {
    let backend = MemoryBackend::new();
    assert_whole(&backend, &manual(), "nothing");
    let states: [StoreScenario; 9] = [
        ("just opened", |_| ()),
        ("appended", |store| fill(store, 0..30)),
        ("flushed", |store| store.flush().unwrap()),
        ("settled", |store| store.settle().unwrap()),
        ("deleted", |store| store.delete_topic("U").unwrap()),
        ("closed behind a deletion", |store| store.close().unwrap()),
        ("used after a deletion", |store| fill(store, 0..30)),
        ("closed", |store| store.close().unwrap()),
        ("closed twice", |store| store.close().unwrap()),
    ];
    for (name, act) in states {
        let (store, _) = open(&backend, manual());
        act(&store);
        drop(store);
        assert_whole(&backend, &manual(), name);
    }
    let report = assert_whole(&backend, &manual(), "in the end");
    assert_eq!((report.records, report.queues, report.unprotected_bytes), (120, 4, 0));
    assert_eq!(report.queue_entries, 120);
}

#[test]
fn verify_is_read_only_and_rejects_a_running_store() {
    let backend = CrashBackend::new();
    let (store, _) = open(&backend, manual());
    fill(&store, 0..30);
    store.close().unwrap();
    drop(store);
    let before = backend.operations();
    assert_whole(&backend, &manual(), "closed");
    assert_eq!(backend.operations(), before);
    let directory = tempfile::tempdir().unwrap();
    let backend = FileBackend::new(directory.path()).unwrap();
    assert_whole(&backend, &manual(), "nothing");
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0, "not even a lock");
    let (_store, _) = open(&backend, manual());
    let rejected = verify(Arc::new(backend), &manual());
    assert!(matches!(rejected, Err(OpenError::Locked { .. })));
}

/// Severity, path, bytes, affected messages.
type FindingSummary = (Severity, String, Option<Range<u64>>, String);

/// A closed store of five segments with this damage, and the findings of the scrub.
fn damaged(damage: impl Fn(&MemoryBackend)) -> (MemoryBackend, Vec<FindingSummary>) {
    let backend = MemoryBackend::new();
    let (store, _) = open(&backend, manual());
    fill(&store, 0..40);
    store.close().unwrap();
    drop(store);
    damage(&backend);
    let found = scrub(&backend, &manual()).findings.into_iter().map(|finding| {
        let affects: Vec<_> = finding
            .affects
            .iter()
            .map(|run| format!("{}-{} {}..{}", run.topic, run.queue_id, run.offsets.start, run.offsets.end))
            .collect();
        (finding.severity, finding.path.replace("memory:", ""), finding.bytes, affects.join(", "))
    });
    let found = found.collect();
    (backend, found)
}

#[test]
fn damage_is_reported_by_file_bytes_and_messages() {
    let record = 91 + 1 + 9 + 300;
    let pair = record + 93;
    let queue = |n: u64| format!("consumequeue/T/0/{:020}", n * 200);
    // Damage to a body affects the whole record. The next record can still be read.
    let (_, found) = damaged(|backend| flip(backend, LOG, 2 * pair + 200));
    assert_eq!(found, [(Severity::Lost, LOG.into(), Some(2 * pair..2 * pair + record), "T-0 2..3".into())]);
    // Only the range's checksum covers a topic's letter. It identifies the single wrong byte.
    let letter = 2 * pair + record + 90;
    let (_, found) = damaged(|backend| flip(backend, LOG, letter));
    assert_eq!(found, [(Severity::Lost, LOG.into(), Some(letter..letter + 1), "U-2 0..1".into())]);
    let born_at = letter - 90 + 44;
    let (_, found) = damaged(|backend| change(backend, LOG, born_at, |bytes| bytes.fill(b'?'), 2));
    let affected = "T-0 0..8, U-0 0..3, U-1 0..3, U-2 0..2";
    assert_eq!(found, [(Severity::Lost, LOG.into(), Some(0..4096), affected.into())]);
    // Two records are zeroed.
    let (_, found) = damaged(|backend| change(backend, LOG, 2 * pair, |bytes| bytes.fill(0), (record + 93) as usize));
    assert_eq!(found, [(Severity::Lost, LOG.into(), Some(2 * pair..3 * pair), "T-0 2..3, U-2 0..1".into())]);
    // One entry, and then a whole file of entries.
    let (_, found) = damaged(|backend| flip(backend, &queue(1), 45));
    assert_eq!(found, [(Severity::Derived, queue(1), Some(40..60), "T-0 12..13".into())]);
    let (_, found) = damaged(|backend| change(backend, &queue(0), 0, |bytes| bytes.fill(0), 200));
    assert_eq!(found, [(Severity::Derived, queue(0), Some(0..200), "T-0 0..10".into())]);
    let (_, found) = damaged(|backend| flip(backend, "checkpoint", 5));
    assert_eq!(found[0].0, Severity::Doubt);
    let (_, found) = damaged(|backend| flip(backend, "checkback/durable-mark", 20));
    assert_eq!(found[0], (Severity::Derived, "checkback/durable-mark".into(), Some(0..68), String::new()));
}

#[test]
fn queues_are_derived_again_after_damage_or_on_request() {
    for (name, damage) in [
        (
            "entries",
            (|backend| change(backend, "consumequeue/T/0/00000000000000000000", 0, |b| b.fill(0), 200))
                as fn(&MemoryBackend),
        ),
        ("an entry", |backend| flip(backend, "consumequeue/T/0/00000000000000000200", 45)),
        ("strays", |backend| change(backend, "consumequeue/U/0/00000000000000000200", 190, |b| b.fill(7), 10)),
    ] {
        let (backend, found) = damaged(damage);
        assert!(!found.is_empty(), "{name}");
        rebuild(Arc::new(backend.clone()), &manual(), false).unwrap();
        let (store, report) = open(&backend, manual());
        assert_eq!(report.scanned_from, LogOffset(0), "{name}");
        assert_eq!(drain(&store, "T", 0).len(), 40, "{name}");
        assert_eq!(store.queue_bounds("U", QueueId(0)).max.0, 14, "{name}");
        store.close().unwrap();
        drop(store);
        assert_whole(&backend, &manual(), name);
    }
}

/// Small index files, so that the keys of one record can cross the end of a file.
fn indexed() -> StoreOptions {
    StoreOptions { index: Some(IndexOptions { slots: 7, entries: 20 }), ..manual() }
}

fn fill_keyed(store: &Store, messages: Range<u64>) {
    for n in messages {
        let properties = format!("UNIQ_KEY\u{1}u{n}\u{2}KEYS\u{1}k{} same\u{2}", n % 5);
        append(store, vec![Message { properties: properties.into(), ..message("T", n as u32 % 3, "x") }]);
    }
}

fn found_by(store: &Store, key: &str) -> usize {
    let ever = TimeWindow { from: UnixMillis(0), to: UnixMillis(i64::MAX) };
    store.query("T", key, QueryKeyKind::Any, ever, usize::MAX).unwrap().records.len()
}

fn index_files(backend: &dyn Backend) -> Vec<String> {
    backend.list("index").unwrap().into_iter().map(|entry| format!("index/{}", entry.name)).collect()
}

#[test]
fn index_has_no_findings_after_any_shutdown() {
    let backend = MemoryBackend::new();
    let mut rng = StdRng::seed_from_u64(case_seed(7));
    for round in 0..40u64 {
        let (store, _) = open(&backend, indexed());
        for _ in 0..rng.random_range(0..4) {
            let from = round * 100;
            fill_keyed(&store, from..from + rng.random_range(0..14));
            match rng.random_range(0..4) {
                0 => store.settle().unwrap(),
                1 => store.flush().unwrap(),
                2 => assert_eq!(found_by(&store, "nobody's"), 0),
                _ => {}
            }
        }
        let closed = rng.random_bool(0.5);
        if closed {
            store.close().unwrap();
        }
        drop(store);
        let report = assert_whole(&backend, &indexed(), &format!("round {round}, closed {closed}"));
        assert!(!closed || report.index_entries >= 3 * report.records, "round {round}");
    }
}

#[test]
fn damage_of_the_index_is_reported_by_entry_and_built_again() {
    let entry = |number: u64| 40 + 4 * 7 + 20 * number;
    let remove = |backend: &MemoryBackend, file: &str| backend.remove(file).unwrap();
    type Damage<'d> = &'d dyn Fn(&MemoryBackend, &str);
    let cases: [(&str, Damage, Option<Range<u64>>, &str); 10] = [
        ("a hash", &|b, f| flip(b, f, entry(4) + 3), Some(entry(4)..entry(5)), "does not match a key"),
        ("an offset", &|b, f| flip(b, f, entry(4) + 11), Some(entry(4)..entry(5)), "points to no record"),
        ("a high offset", &|b, f| flip(b, f, entry(4) + 4), Some(entry(4)..entry(5)), "points to no record"),
        ("a time", &|b, f| flip(b, f, entry(4) + 15), Some(entry(4)..entry(5)), "does not match a key"),
        ("a link", &|b, f| flip(b, f, entry(4) + 19), Some(entry(4)..entry(5)), "does not point"),
        ("a slot", &|b, f| change(b, f, 40, |slots| slots.fill(0), 28), Some(40..44), "its newest entry is"),
        ("the header", &|b, f| flip(b, f, 15), Some(0..40), "the header does not match"),
        ("the count", &|b, f| change(b, f, 39, |count| count[0] -= 4, 1), Some(0..40), "the header does not match"),
        ("the length", &|b, f| b.open(f).unwrap().resize(99, FileAllocationMode::Sparse).unwrap(), None, "its length"),
        ("the file", &remove, None, "keys of the messages at log offsets"),
    ];
    for (name, damage, bytes, what) in cases {
        let backend = MemoryBackend::new();
        let (store, _) = open(&backend, indexed());
        fill_keyed(&store, 0..40);
        store.close().unwrap();
        drop(store);
        let file = index_files(&backend).remove(1);
        damage(&backend, &file);
        let findings = scrub(&backend, &indexed()).findings;
        let is_expected = |finding: &VerifyFinding| {
            finding.severity == Severity::Derived && finding.bytes == bytes && finding.what.contains(what)
        };
        assert!(findings.iter().any(is_expected), "{name}: {findings:#?}");
        rebuild(Arc::new(backend.clone()), &indexed(), false).unwrap();
        let (store, _) = open(&backend, indexed());
        assert_eq!((found_by(&store, "same"), found_by(&store, "u10")), (40, 1), "{name}");
        store.close().unwrap();
        drop(store);
        assert_whole(&backend, &indexed(), name);
    }
}

#[test]
fn a_start_builds_again_what_stands_behind_an_index_file_that_it_cannot_use() {
    let backend = MemoryBackend::new();
    let (store, _) = open(&backend, indexed());
    fill_keyed(&store, 0..40);
    store.close().unwrap();
    drop(store);
    let file = index_files(&backend).remove(1);
    backend.open(&file).unwrap().resize(99, FileAllocationMode::Sparse).unwrap();
    let (store, _) = open(&backend, indexed());
    assert_eq!(found_by(&store, "same"), 40);
    store.close().unwrap();
    drop(store);
    assert_whole(&backend, &indexed(), "built again");
}
