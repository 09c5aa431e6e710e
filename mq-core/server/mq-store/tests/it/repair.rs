//! The repair of a stopped store's log with bytes from another copy.

use std::cell::Cell;
use std::sync::Arc;

use mq_protocol::ids::LogOffset;
use mq_store::backend::{Backend, CrashBackend, CrashMode, InjectedFault};
use mq_store::{DiskError, LogRepairSession, OpenError, ReadError, StoreOptions, intact_log_bytes, rebuild};

use crate::support::*;

const SEGMENT_BYTES: u64 = 16 << 10;
const MESSAGES: usize = 80;

fn options() -> StoreOptions {
    StoreOptions { segment_bytes: SEGMENT_BYTES, ..manual() }
}

/// Returns a closed store with three segments. Logs with different `letter`s differ in the bodies only.
fn log_of(letter: &str) -> CrashBackend {
    let disk = CrashBackend::new();
    let (store, _) = open(&disk, options());
    (0..MESSAGES).for_each(|_| drop(append(&store, vec![message("T", 0, letter.repeat(400))])));
    store.close().unwrap();
    disk.crash(CrashMode::Keep, 0)
}

fn damage(disk: &CrashBackend, at: u64, bytes: usize) {
    let file = disk.open(&format!("commitlog/{:020}", at - at % SEGMENT_BYTES)).unwrap();
    file.write_at(at % SEGMENT_BYTES, &vec![0xEE; bytes]).unwrap();
    file.sync().unwrap();
}

fn find(disk: &CrashBackend) -> LogRepairSession {
    LogRepairSession::find(Arc::new(disk.clone()), &options(), LogOffset::ZERO, || false).unwrap().unwrap()
}

/// Returns the number of ranges that were repaired.
fn repair(mut log: LogRepairSession, source: &CrashBackend) -> Result<usize, DiskError> {
    let mut fetched = 0;
    for range in log.ranges() {
        fetched += usize::from(log.repair(range.start, &intact_log_bytes(source, range).unwrap())?);
    }
    log.sync().map(|()| fetched)
}

#[test]
fn a_power_cut_at_any_operation_of_a_repair_adds_no_damage_and_the_next_repair_completes_it() {
    let source = log_of("a");
    let (intact, _) = open(&source, options());
    let damaged = log_of("a");
    damage(&damaged, 3000, 6000);
    // The last range is not full.
    damage(&damaged, intact.end().0 - 50, 50);
    let ranges = find(&damaged).ranges();
    assert_eq!(ranges.len(), 4, "{ranges:?}");
    for operation in 0.. {
        let disk = damaged.crash(CrashMode::Keep, 0);
        let log = find(&disk);
        disk.plan(disk.operations() + operation, InjectedFault::PowerCut);
        let is_complete = repair(log, &source).is_ok();
        for (mode, seed) in CrashMode::ALL.into_iter().flat_map(|mode| (0..3).map(move |seed| (mode, seed))) {
            let disk = disk.crash(mode, seed);
            let left = find(&disk).ranges();
            let case = format!("operation {operation}, {mode:?}, seed {seed}: {left:?}");
            assert!(left.iter().all(|range| !is_complete && ranges.contains(range)), "{case}");
            assert_eq!(repair(find(&disk), &source).unwrap(), left.len(), "{case}");
            let (store, _) = open(&disk, options());
            let all = LogOffset::ZERO..intact.end();
            assert_eq!(store.checksum_of(all.clone()).unwrap(), intact.checksum_of(all).unwrap(), "{case}");
            assert_eq!(bodies(&store, "T", 0).len(), MESSAGES, "{case}");
        }
        if is_complete {
            assert!(operation >= 6, "four ranges are written, and two files are synced");
            break;
        }
    }
}

#[test]
fn an_unreadable_sector_fails_a_rebuild_and_is_a_damaged_range_for_a_repair() {
    let source = log_of("a");
    for at in [0, 5000] {
        let disk = log_of("a");
        disk.make_unreadable("commitlog/00000000000000000000", at);
        let error = rebuild(Arc::new(disk.clone()), &options(), false).unwrap_err().to_string();
        assert!(error.contains("the sector cannot be read"), "{error}");
        assert_eq!(repair(find(&disk), &source).unwrap(), 1);
        assert_eq!(find(&disk).remaining(), 0);
    }
}

#[test]
fn the_search_for_damage_stops_between_two_segments() {
    let has_begun = Cell::new(false);
    let found = LogRepairSession::find(Arc::new(log_of("a")), &options(), LogOffset::ZERO, || has_begun.replace(true));
    assert!(found.unwrap().is_none());
}

#[test]
fn a_closed_store_gives_the_bytes_that_it_gives_while_it_is_open() {
    let (closed, (store, _)) = (log_of("a"), open(&log_of("a"), options()));
    for from in [0, SEGMENT_BYTES - 100, SEGMENT_BYTES + 4096, 9 * SEGMENT_BYTES] {
        let range = LogOffset(from)..LogOffset(from + 4096);
        let given = intact_log_bytes(&closed, range.clone()).unwrap();
        assert_eq!(given, store.log_bytes(range).unwrap(), "{from}");
    }
}

#[test]
fn bytes_of_another_log_are_never_written() {
    let foreign = log_of("b");
    let disk = log_of("a");
    damage(&disk, 5000, 100);
    let log = find(&disk);
    let before = disk.operations();
    assert_eq!((log.remaining(), repair(log, &foreign).unwrap()), (1, 0));
    assert_eq!(disk.operations(), before);
}

#[test]
fn an_open_or_closed_store_gives_no_damaged_range_even_if_it_could_correct_it() {
    for is_open in [true, false] {
        let disk = log_of("a");
        let _store = is_open.then(|| open(&disk, options()));
        let give = |from, to| intact_log_bytes(&disk, LogOffset(from)..LogOffset(to));
        let intact = give(4096, 8192).unwrap();
        damage(&disk, 5000, 1);
        assert!(matches!(give(4096, 8192), Err(ReadError::Mismatch(_))));
        assert!(matches!(give(100, 9000), Err(ReadError::Mismatch(_))));
        assert!(give(8192, 12288).is_ok());
        // The last range of a shorter log may end before the damage.
        assert_eq!(give(4096, 5000).unwrap(), intact[..904]);
    }
}

#[test]
fn a_store_gives_its_bytes_although_its_checksums_cannot_be_read() {
    let disk = log_of("a");
    disk.make_unreadable("checkback/checksums/00000000000000000000", 512);
    assert_eq!(intact_log_bytes(&disk, LogOffset(0)..LogOffset(4096)).unwrap().len(), 4096);
}

#[test]
fn a_running_store_is_not_repaired() {
    let disk = log_of("a");
    let _store = open(&disk, options());
    let found = LogRepairSession::find(Arc::new(disk), &options(), LogOffset::ZERO, || false);
    assert!(matches!(found, Err(OpenError::Locked { .. })));
}
