//! Opens, uses and closes a store, and opens it again.

use std::sync::Arc;

use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_store::{Backend, FileBackend, MemoryBackend, OpenError, Store};

use crate::support::*;

fn survives_reopening(backend: &(impl Backend + Clone + 'static), end: impl Fn(&Store)) {
    let (store, report) = open(backend, small());
    assert_eq!(report.end, LogOffset(0));
    let expected: Vec<String> = (0..100).map(|n| format!("message {n}")).collect();
    for (n, body) in expected.iter().enumerate() {
        let appended = send(&store, vec![message("T", 1, body.clone()), message("U", n as u32 % 3, body.clone())]);
        assert_eq!(appended.records[0].1, QueueOffset(n as u64));
        assert_eq!(store.read(appended.start).unwrap().unwrap().message.body, body.as_bytes());
    }
    assert_eq!(bodies(&store, "T", 1), expected);
    let log_end = store.end();
    end(&store);
    drop(store);
    for _ in 0..2 {
        let (store, report) = open(backend, small());
        assert_eq!(report.end, log_end);
        assert_eq!(bodies(&store, "T", 1), expected);
        assert_eq!(store.queue_bounds("U", QueueId(0)).max, QueueOffset(34));
        assert_eq!(store.scan(LogOffset(0)).map(Result::unwrap).count(), 200);
        end(&store);
    }
    let (store, _) = open(backend, small());
    assert_eq!(send(&store, vec![message("T", 1, "x")]).records[0].1, QueueOffset(100));
}

#[test]
fn everything_is_there_after_a_clean_end_and_after_a_crash() {
    let directory = tempfile::tempdir().unwrap();
    for (name, close) in [("closed", true), ("dropped", false)] {
        let end = |store: &Store| {
            if close {
                store.close().unwrap()
            }
        };
        survives_reopening(&FileBackend::new(directory.path().join(name)).unwrap(), end);
        survives_reopening(&MemoryBackend::new(), end);
    }
}

#[test]
fn open_fails_when_directory_is_in_use() {
    let directory = tempfile::tempdir().unwrap();
    let backend = FileBackend::new(directory.path()).unwrap();
    let (store, _) = open(&backend, small());
    let clock = Arc::new(mq_store::SystemClock);
    assert!(matches!(Store::open(Arc::new(backend.clone()), small(), clock), Err(OpenError::Locked { .. })));
    drop(store);
    open(&backend, small());
}

#[test]
fn a_directory_without_our_own_files_is_continued() {
    for clean in [true, false] {
        let directory = tempfile::tempdir().unwrap();
        let backend = FileBackend::new(directory.path()).unwrap();
        let (store, _) = open(&backend, small());
        let expected: Vec<String> = (0..60).map(|n| format!("{n:0200}")).collect();
        for body in &expected {
            send(&store, vec![message("T", 1, body.clone())]);
        }
        store.settle().unwrap();
        if clean {
            store.close().unwrap();
        }
        drop(store);
        std::fs::remove_dir_all(directory.path().join("checkback")).unwrap();
        let (store, report) = open(&backend, small());
        assert_eq!((report.clean, report.durable_mark), (clean, None));
        assert_eq!(bodies(&store, "T", 1), expected);
        assert_eq!(send(&store, vec![message("T", 1, "x")]).records[0].1, QueueOffset(60));
    }
}

#[test]
fn a_restart_reads_no_more_than_the_last_segments() {
    let backend = MemoryBackend::new();
    let (store, _) = open(&backend, manual());
    for n in 0..100 {
        append(&store, vec![message("T", 0, format!("{n:0500}"))]);
    }
    store.settle().unwrap();
    let settled = store.end();
    append(&store, vec![message("T", 0, "later")]);
    drop(store);
    let (store, report) = open(&backend, manual());
    assert_eq!(report.scanned_from, LogOffset(settled.0 / 4096 * 4096));
    assert!(report.scanned_records <= 8);
    assert_eq!(store.queue_bounds("T", QueueId(0)).max, QueueOffset(101));
}

/// Opens a directory that has only this file, and returns the error.
fn error_with_file(path: &str, contents: &str) -> Option<String> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(path);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, contents).unwrap();
    let backend = Arc::new(FileBackend::new(directory.path()).unwrap());
    Store::open(backend, small(), Arc::new(mq_store::SystemClock)).err().map(|error| error.to_string())
}

#[test]
fn open_fails_when_the_directory_has_data_that_this_release_cannot_read() {
    for (path, contents, reason) in [
        ("checkback/format", "3\n", "has format 3, and this release reads formats up to 2"),
        ("checkback/format", "", "no format number"),
        ("dledger-n0/data", "", "DLedger"),
        ("consumequeue/CURRENT", "", "consume queues in RocksDB"),
        ("config/topics/000004.log", "data", "topics, groups and offsets in RocksDB"),
        ("config/rdb/000009.sst", "data", "topics, groups and offsets in RocksDB"),
        ("config/users/000004.log", "data", "users and access lists in RocksDB"),
        ("rocksdbstore/000013.sst", "data", "timers, transactions and keys in RocksDB"),
        ("kvStore/000004.log", "data", "popped messages in RocksDB"),
    ] {
        let error = error_with_file(path, contents);
        assert!(error.as_ref().is_some_and(|error| error.contains(reason)), "{path}: {error:?}");
    }
}

#[test]
fn open_accepts_its_own_format_and_the_unused_database_of_a_default_apache_broker() {
    for (path, contents) in [
        ("checkback/format", "1\n"),
        ("checkback/format", "2\n"),
        ("rocksdbstore/000004.log", ""),
        ("rocksdbstore/MANIFEST-000005", "families"),
    ] {
        assert_eq!(error_with_file(path, contents), None, "{path}");
    }
}
