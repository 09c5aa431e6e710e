//! A store that takes the bytes of another one, and a store whose log is committed by others.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::record::{Message, StoredMessage};
use mq_store::backend::{CrashBackend, CrashMode, InjectedFault};
use mq_store::{AppendError, Backend, DispatchRules, ManualClock, MemoryBackend, Store, StoreOptions};
use mq_test_support::{CaseSampling, case_seed};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::support::{NOW, append, bodies, drain, manual, message, open};

type BoxError = Box<dyn std::error::Error>;

/// The flag of a message is the number of its followers.
struct GroupingDispatchRules;

impl DispatchRules for GroupingDispatchRules {
    fn followers(&self, record: &StoredMessage) -> usize {
        record.message.flag as usize
    }
}

fn slave_options() -> StoreOptions {
    StoreOptions { is_follower: true, rules: Arc::new(GroupingDispatchRules), ..manual() }
}

/// Appends random groups for each seed. Returns the store, and the end of the log after each seed.
fn master(seeds: &[u64]) -> (Store, Vec<LogOffset>) {
    let (store, _) = open(&MemoryBackend::new(), manual());
    let ends = seeds.iter().map(|seed| {
        let mut rng = StdRng::seed_from_u64(case_seed(*seed));
        for _ in 0..7 {
            let group = (0..rng.random_range(1..4)).rev().map(|flag| Message {
                flag,
                ..message("T", rng.random_range(0..2), vec![rng.random_range(b'a'..=b'z'); rng.random_range(0..600)])
            });
            append(&store, group.collect());
        }
        store.flush().unwrap();
        store.end()
    });
    let ends = ends.collect();
    (store, ends)
}

fn log(store: &Store) -> Bytes {
    let mut log = Vec::new();
    while store.min_local().plus(log.len() as u64) < store.durable() {
        log.extend(store.log_bytes(store.min_local().plus(log.len() as u64)..store.durable()).unwrap());
    }
    log.into()
}

/// Passes the rest of the master's log to the slave, in pieces of this length. Tells `synced` of each sync.
fn copy(master: &Store, slave: &Store, piece: usize, mut synced: impl FnMut(LogOffset)) -> Result<(), BoxError> {
    let (log, min) = (log(master), master.min_local());
    let mut from = slave.end().0.saturating_sub(min.0) as usize;
    for (number, to) in (from..log.len()).step_by(piece).skip(1).chain([log.len()]).enumerate() {
        while let taken @ 1.. = slave.receive(min.plus(from as u64), &log.slice(from..to))? {
            from += taken;
        }
        if number % 2 == 0 || to == log.len() {
            slave.flush()?;
            synced(slave.durable());
        }
    }
    Ok(())
}

fn assert_equal(master: &Store, slave: &Store, case: &str) {
    assert!((master.min_local(), log(master)) == (slave.min_local(), log(slave)), "{case}: the logs differ");
    for queue in 0..2 {
        assert_eq!(drain(slave, "T", queue), drain(master, "T", queue), "{case}");
    }
}

fn expire_first_file(store: &Store) {
    store.remove_segment(store.oldest_segment().unwrap().unwrap()).unwrap();
    store.sweep().unwrap();
}

#[test]
fn a_slave_gets_the_same_log_and_queues_however_the_bytes_are_cut_and_wherever_the_log_begins() {
    let (master, _) = master(&[1, 2, 3]);
    for _ in 0..2 {
        for piece in [1, 7, 333, 4096, usize::MAX] {
            let (slave, _) = open(&MemoryBackend::new(), slave_options());
            copy(&master, &slave, piece, |_| ()).unwrap();
            assert_equal(&master, &slave, &format!("chunks of {piece}"));
            let last = master.scan(LogOffset::ZERO).last().unwrap().unwrap().log_offset;
            assert_eq!(slave.last_record().unwrap(), Some((last, master.durable_record(last).unwrap().unwrap())));
        }
        expire_first_file(&master);
    }
}

#[test]
fn received_bytes_are_rejected_when_they_do_not_continue_the_log() {
    let (master, _) = open(&MemoryBackend::new(), manual());
    let [first, second, _] = ["a", "b", "c"].map(|body| append(&master, vec![message("T", 0, body)]).end);
    master.flush().unwrap();
    let (slave, _) = open(&MemoryBackend::new(), slave_options());
    let mut rest = log(&master);
    slave.receive(LogOffset::ZERO, &rest.split_to(first.0 as usize)).unwrap();
    // The last byte of size, magic, checksum, queue offset and log offset of the third record.
    for (byte, value, says) in [
        (2, 0xff, "mappedFileSizeCommitLog"),
        (7, 0, "no readable record"),
        (11, 0, "no readable record"),
        (27, 9, "has offset 9 of topic T queue 0, and 2 is next"),
        (27, 0, "has offset 0 of topic T queue 0, and 2 is next"),
        (35, 0, "states log offset"),
    ] {
        let mut wrong = rest.to_vec();
        wrong[(second.0 - first.0) as usize + byte] = value;
        let error = slave.receive(first, &wrong.into()).unwrap_err().to_string();
        assert!(error.contains(says), "{error}");
    }
    assert!(slave.receive(second, &rest).unwrap_err().to_string().contains("this log ends at"));
    assert!(matches!(slave.append(&[[message("T", 0, "own")]]), Err(AppendError::IsFollower)));
    assert_eq!(slave.end(), first);
    copy(&master, &slave, 50, |_| ()).unwrap();
    assert_equal(&master, &slave, "afterwards");
}

#[test]
fn slave_keeps_queue_offsets_of_skipped_ranges() {
    let backend = MemoryBackend::new();
    let unchecked = || StoreOptions { checksums: false, ..manual() };
    let (master, _) = open(&backend, unchecked());
    let [_, damaged, _] = ["a", "bbbbbbbb", "c"].map(|body| append(&master, vec![message("T", 0, body)]));
    master.close().unwrap();
    backend.open("commitlog/00000000000000000000").unwrap().write_at(damaged.end.0 - 10, b"xxxx").unwrap();
    mq_store::rebuild(Arc::new(backend.clone()), &unchecked(), true).unwrap();
    let ((master, _), (slave, _)) = (open(&backend, unchecked()), open(&MemoryBackend::new(), slave_options()));
    copy(&master, &slave, 50, |_| ()).unwrap();
    let entries =
        |store: &Store| [0, 1, 2].map(|offset| store.entry("T", QueueId(0), QueueOffset(offset)).unwrap().unwrap());
    assert_eq!(entries(&slave), entries(&master));
    assert!(slave.read(damaged.start).is_err());
}

#[test]
fn store_times_of_a_new_master_go_back_only_if_its_clock_is_more_than_a_second_behind() {
    for (behind_ms, goes_back_ms) in [(1_000, 0), (1_001, 1_001), (60_000, 60_000)] {
        let clock = Arc::new(ManualClock::at(UnixMillis(NOW.0 - behind_ms)));
        let (slave, _) = Store::open(Arc::new(MemoryBackend::new()), manual(), clock).unwrap();
        copy(&master(&[1]).0, &slave, 500, |_| ()).unwrap();
        assert_eq!(append(&slave, vec![message("T", 0, "own")]).store_timestamp, UnixMillis(NOW.0 - goes_back_ms));
    }
}

#[test]
fn a_start_shows_only_what_is_committed_and_keeps_the_rest() {
    let committed_to = |end| StoreOptions { committed: Some(end), ..manual() };
    for is_clean in [true, false] {
        let backend = CrashBackend::new();
        let (store, _) = open(&backend, committed_to(LogOffset::ZERO));
        let [a, b, c] = ["a", "b", "c"].map(|body| append(&store, vec![message("T", 0, body)]).end);
        store.set_committed(a);
        store.settle().unwrap();
        assert_eq!((store.high_watermark(), store.durable()), (a, c));
        assert!(store.wait_for_high_watermark(b, Duration::ZERO).is_err());
        if is_clean {
            store.close().unwrap();
        }
        // The files prove that the first message was visible, whatever the caller still knows.
        for (known, shown) in [(LogOffset::ZERO, &["a"][..]), (b, &["a", "b"]), (LogOffset(u64::MAX), &["a", "b", "c"])]
        {
            let found = backend.crash(CrashMode::Keep, 0);
            drop(open(&found, committed_to(known)));
            let (store, report) = open(&found, committed_to(known));
            assert_eq!(bodies(&store, "T", 0), shown);
            assert_eq!((report.end, store.high_watermark()), (c, known.clamp(a, c)));
            let next = append(&store, vec![message("T", 0, "d")]);
            store.flush().unwrap();
            assert_eq!(bodies(&store, "T", 0), shown);
            store.set_committed(next.end);
            assert_eq!(bodies(&store, "T", 0), ["a", "b", "c", "d"]);
        }
    }
}

/// Two masters whose logs part at `common`. A slave follows the former, cuts its log there, and follows the new one.
struct FailoverFixture {
    former: Store,
    new: Store,
    common: LogOffset,
}

/// What a slave has told its masters before the power failed.
#[derive(Default)]
struct SlaveAckState {
    acknowledged: LogOffset,
    has_cut: bool,
}

impl FailoverFixture {
    fn new(seed: u64) -> Self {
        let ((former, ends), (new, _)) = (master(&[seed, !seed, 1 << 40]), master(&[seed, !seed, 1 << 41]));
        if seed % 2 == 1 {
            [&former, &new].into_iter().for_each(expire_first_file);
        }
        Self { former, new, common: ends[1] }
    }

    fn open(&self, backend: &CrashBackend) -> Result<Store, BoxError> {
        let options = StoreOptions { committed: Some(self.common), ..slave_options() };
        let (slave, _) = Store::open(Arc::new(backend.clone()), options, Arc::new(ManualClock::at(NOW)))?;
        slave.set_committed(self.common);
        Ok(slave)
    }

    fn play(&self, backend: &CrashBackend, reported: &mut SlaveAckState) -> Result<(), BoxError> {
        let slave = self.open(backend)?;
        copy(&self.former, &slave, 700, |durable| reported.acknowledged = durable)?;
        slave.settle()?;
        reported.acknowledged = self.common;
        slave.truncate_to(self.common)?;
        reported.has_cut = true;
        copy(&self.new, &slave, 700, |durable| reported.acknowledged = durable)
    }

    fn check(&self, found: &CrashBackend, reported: &SlaveAckState, case: &str) {
        let slave = self.open(found).unwrap_or_else(|error| panic!("{case}: {error}"));
        assert!(slave.end() >= reported.acknowledged, "{case}: acknowledged bytes are lost");
        assert!(log(if reported.has_cut { &self.new } else { &self.former }).starts_with(&log(&slave)), "{case}");
        assert!(slave.visible() <= self.common, "{case}: bytes that are not committed are visible");
        if !reported.has_cut {
            slave.truncate_to(self.common.min(slave.end())).unwrap();
        }
        copy(&self.new, &slave, usize::MAX, |_| ()).unwrap_or_else(|error| panic!("{case}: {error}"));
        slave.set_committed(slave.end());
        assert_equal(&self.new, &slave, case);
    }
}

#[test]
#[ignore = "slow"]
fn what_a_slave_has_acknowledged_outlives_a_power_cut_at_any_operation_of_receiving_and_cutting() {
    // REPLICA_IMAGES=2000000 is the size of a soak.
    let wanted = std::env::var("REPLICA_IMAGES").map_or(20_000, |images| images.parse().unwrap());
    let mut images = 0;
    for seed in CaseSampling::from_env().one_in(7, 0..) {
        let change = FailoverFixture::new(seed);
        let whole = CrashBackend::new();
        change.play(&whole, &mut SlaveAckState::default()).unwrap();
        for operation in 0..whole.operations() {
            let (backend, mut reported) = (CrashBackend::new(), SlaveAckState::default());
            backend.plan(operation, InjectedFault::PowerCut);
            drop(change.play(&backend, &mut reported));
            for mode in CrashMode::ALL {
                change.check(
                    &backend.crash(mode, seed + operation),
                    &reported,
                    &format!("seed {seed}, operation {operation}, {mode:?}"),
                );
                images += 1;
            }
        }
        if images >= wanted {
            return println!("{images} images");
        }
    }
}

#[test]
fn a_store_has_no_room_while_its_queue_files_cannot_be_written_although_its_log_takes_appends() {
    let disk = CrashBackend::new();
    let (store, _) = open(&disk, manual());
    append(&store, vec![message("T", 0, "first")]);
    let used_bytes = disk.usage().unwrap().used_bytes;
    for (capacity, has_room) in [(used_bytes, false), (u64::MAX, true)] {
        disk.set_capacity(capacity);
        append(&store, vec![message("New", 0, "its queue needs a file")]);
        store.flush().unwrap();
        assert_eq!((store.settle().is_ok(), store.has_room()), (has_room, has_room));
    }
}

#[test]
fn the_end_of_a_queue_without_messages_in_the_log_outlives_a_crash_and_the_loss_of_its_files() {
    let expire: fn(&Store) = |store| {
        (0..5).for_each(|_| drop(append(store, vec![message("T", 0, "old")])));
        (0..2).for_each(|_| drop(append(store, vec![message("Fill", 0, vec![7; 3600])])));
        store.flush().unwrap();
        expire_first_file(store);
    };
    let copy_end: fn(&Store) = |store| store.continue_queues(&[("T".into(), QueueId(0), QueueOffset(5))]).unwrap();
    for (case, prepare) in [("expired", expire), ("copied", copy_end)] {
        for loses_files in [false, true] {
            let disk = CrashBackend::new();
            let (store, _) = open(&disk, manual());
            prepare(&store);
            let found = disk.crash(CrashMode::Drop, 0);
            if loses_files {
                found.remove("consumequeue/T/0/00000000000000000000").unwrap();
            }
            let next = append(&open(&found, manual()).0, vec![message("T", 0, "new")]);
            assert_eq!(next.records[0].1, QueueOffset(5), "{case}, loses files: {loses_files}");
        }
    }
}
