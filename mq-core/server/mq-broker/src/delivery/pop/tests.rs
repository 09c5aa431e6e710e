//! Where a group continues after pops are recorded, read back, saved and reset.

use std::time::Duration;

use mq_protocol::body::PreviousPopCheckpoint;
use mq_store::{Backend, Clock, FlushMode, ManualClock, MemoryBackend, StoreOptions};

use super::*;

const NOW: UnixMillis = UnixMillis(1_000);
const HOST: ([u8; 4], u16) = ([127, 0, 0, 1], 10911);

/// A broker's disk.
struct TestDisk {
    directory: tempfile::TempDir,
    backend: Arc<dyn Backend>,
    store: Store,
}

struct PopGroupFixture {
    pops: PopState,
    offsets: OffsetTable,
}

impl TestDisk {
    fn new() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let backend: Arc<dyn Backend> = Arc::new(MemoryBackend::default());
        let store = open(&backend);
        Self { directory, backend, store }
    }

    fn reopen(&mut self) {
        self.store = open(&self.backend);
    }

    /// Changes some bytes of the first record with this text.
    fn damage(&self, text: &str, bytes: usize) {
        let log = self.backend.open("commitlog/00000000000000000000").expect("the log");
        let mut all = vec![0; 64 << 10];
        log.read_at(0, &mut all).expect("read");
        let at = all.windows(text.len()).position(|window| window == text.as_bytes()).expect("the record");
        let changed: Vec<u8> = all[at..at + bytes].iter().map(|byte| byte ^ 0x15).collect();
        log.write_at(at as u64, &changed).expect("written");
    }

    /// Opens the state as a start does.
    fn group(&self) -> PopGroupFixture {
        let config = BrokerConfig { store_root: self.directory.path().into(), ..BrokerConfig::default() };
        let offsets = OffsetTable::open(&config, self.backend.clone(), NOW).expect("opens");
        let pops = PopState::open(&config, self.store.clone(), HOST.into(), 1, &offsets, NOW).expect("opens");
        PopGroupFixture { pops, offsets }
    }

    /// Waits until everything written is visible.
    fn flush(&self) {
        self.store.flush().expect("on disk");
    }
}

fn open(backend: &Arc<dyn Backend>) -> Store {
    // Nothing becomes visible before `flush`.
    let options = StoreOptions { flush: FlushMode::Manual, ..StoreOptions::default() };
    let clock: Arc<dyn Clock> = Arc::new(ManualClock::at(NOW));
    Store::open(backend.clone(), options, clock).expect("opens").0
}

fn group_queue() -> GroupQueue {
    GroupQueue { topic: "T".into(), group: "g".into(), queue_id: QueueId(0) }
}

impl PopGroupFixture {
    /// Gives out the messages from `start` up to `next`.
    fn pop(&self, start: u64, next: u64) {
        let record = self.record(start, next);
        self.pops.write_checkpoint(&group_queue(), &record, QueueId(0), QueueOffset(next), NOW).expect("written");
    }

    /// Changes the time of the message at `start`. Returns false if it is too late.
    fn change(&self, start: u64, now: UnixMillis) -> bool {
        let from = PreviousPopCheckpoint { start_offset: QueueOffset(start), pop_time: NOW };
        let record = PopCheckpointRecord { pop_time: now, from: Some(from), ..self.record(start, start + 1) };
        let old = PopAckRecord {
            ack_offset: start as i64,
            start_offset: QueueOffset(start),
            consumer_group: "g".into(),
            topic: "T".into(),
            queue_id: QueueId(0),
            pop_time: NOW,
            broker_name: None,
            ack_offsets: Vec::new(),
        };
        self.pops.write_change(&record, &old, QueueId(0), now).expect("written").is_some()
    }

    /// Returns the first offsets of the checkpoints that expired by `now`.
    fn expired(&self, now: UnixMillis) -> Option<Vec<u64>> {
        let expired = self.pops.expired(&ManualClock::at(now), 100, &self.offsets).expect("read")?;
        Some(expired.iter().map(|expired| expired.id.start.0).collect())
    }

    fn record(&self, start: u64, next: u64) -> PopCheckpointRecord {
        PopCheckpointRecord {
            start_offset: QueueOffset(start),
            pop_time: NOW,
            invisible_time: 60_000,
            bit_map: 0,
            num: (next - start) as i8,
            queue_id: QueueId(0),
            topic: "T".into(),
            consumer_group: "g".into(),
            revive_offset: 0,
            diffs: (0..(next - start) as u32).collect(),
            broker_name: None,
            re_put_times: None,
            from: None,
            is_suspended: false,
            error: None,
        }
    }

    fn read(&self) {
        self.pops.catch_up(&self.offsets).expect("read");
    }

    fn reset(&self, to: u64) {
        self.pops.reset(&group_queue(), QueueOffset(to), &self.offsets);
    }

    /// Returns where the next pop starts, and the offset that tools see.
    fn at(&self) -> [Option<u64>; 2] {
        let position = self.pops.position(&group_queue(), &self.offsets);
        [position, self.offsets.get("g", "T", QueueId(0))].map(|offset| offset.map(|offset| offset.0))
    }
}

#[test]
fn seek_survives_reading_earlier_pop_records() {
    type MoveFn = fn(&PopGroupFixture);
    for (what, moves, next) in [
        ("nothing", (|_| ()) as MoveFn, 3),
        (
            "passed over messages that it does not want",
            |group| group.pops.skip_to(&group_queue(), QueueOffset(9), &group.offsets),
            9,
        ),
        ("sent back", |group| group.reset(1), 1),
        (
            "sent back, and passed over messages",
            |group| {
                group.reset(0);
                group.pops.skip_to(&group_queue(), QueueOffset(2), &group.offsets);
            },
            2,
        ),
        ("sent ahead", |group| group.reset(7), 7),
    ] {
        let disk = TestDisk::new();
        let group = disk.group();
        group.pop(0, 3);
        moves(&group);
        assert_eq!(group.at()[0], Some(next), "{what}");
        disk.flush();
        group.read();
        assert_eq!(group.at(), [Some(next); 2], "{what}");
    }
}

#[test]
fn saved_reset_is_not_undone_by_earlier_records() {
    let disk = TestDisk::new();
    let group = disk.group();
    group.pop(0, 3);
    disk.flush();
    group.pops.note_progress(&group.offsets);
    // A pop between note and save must not leave a half-saved state.
    group.pop(3, 5);
    disk.flush();
    group.read();
    assert_eq!(group.at(), [Some(5); 2]);
    group.reset(1);
    group.offsets.save(NOW).expect("saved");
    assert_eq!(disk.group().at(), [Some(1); 2], "after a crash");
}

#[test]
fn unacknowledged_message_expires_despite_continuous_writes() {
    let disk = TestDisk::new();
    let group = disk.group();
    (0..3).for_each(|n| group.pop(n, n + 1));
    disk.flush();
    group.read();
    let soon = NOW.plus(Duration::from_secs(1));
    let due = NOW.plus(Duration::from_secs(60));
    assert!(group.change(0, soon), "in time");
    assert_eq!(group.expired(due), None, "what was said before is not all read");
    assert!(!group.change(1, due), "it is about to come again");
    // Each sync that ends finds the next append under way.
    disk.flush();
    group.pop(3, 4);
    assert_eq!(group.expired(due), Some(vec![1, 2]), "and not the one whose time was changed");
    disk.flush();
    group.read();
    assert_eq!(group.expired(soon.plus(Duration::from_secs(60))), Some(vec![3, 0]), "changed, and popped meanwhile");
}

#[test]
fn no_pop_expires_early_when_clock_is_set_back_during_revival() {
    let disk = TestDisk::new();
    let group = disk.group();
    group.pop(0, 1);
    assert_eq!(group.expired(NOW.plus(Duration::from_secs(3600))), None, "the pop is not visible yet");
    disk.flush();
    assert_eq!(group.expired(NOW), Some(Vec::new()));
    assert_eq!(group.expired(NOW.plus(Duration::from_secs(60))), Some(vec![0]));
}

#[test]
fn damaged_record_does_not_affect_its_neighbours() {
    let disk = TestDisk::new();
    let group = disk.group();
    (0..5).for_each(|n| group.pop(n, n + 1));
    disk.flush();
    disk.damage(r#""so":2"#, 1);
    group.read();
    assert_eq!(group.pops.in_flight(&group_queue()), 4);
    assert_eq!(disk.group().pops.in_flight(&group_queue()), 4, "after a crash");
}

#[test]
fn damaged_record_is_corrected_or_skipped_after_a_restart() {
    for (bytes, in_flight) in [(1, 5), (6, 4)] {
        let mut disk = TestDisk::new();
        let group = disk.group();
        (0..5).for_each(|n| group.pop(n, n + 1));
        // The end of the log is compared by each start, which rejects damage there.
        let long = Message {
            body: vec![0; 100 << 10].into(),
            ..group.pops.writer.checkpoint(&group.record(0, 1), QueueId(7), NOW)
        };
        disk.store.append(&[[long]]).expect("written");
        drop(group);
        disk.store.close().expect("closes");
        disk.damage(r#""so":2"#, bytes);
        disk.reopen();
        assert_eq!(disk.group().pops.in_flight(&group_queue()), in_flight, "{bytes} wrong bytes");
    }
}

#[test]
fn start_from_a_snapshot_applies_the_changes_that_the_snapshot_has_missed() {
    let disk = TestDisk::new();
    let group = disk.group();
    group.pop(0, 2);
    disk.flush();
    let end = disk.store.end();
    // This change precedes the first snapshot in the log, and is not visible when that is made.
    assert!(group.change(0, NOW.plus(Duration::from_secs(30))));
    for _ in 0..2 {
        group.pops.renew(end, &group.offsets, NOW).expect("written");
        disk.flush();
    }
    group.pops.note_progress(&group.offsets);
    let done = group.offsets.get(topic::REVIVE_GROUP, group.pops.revive_topic(), QueueId(0));
    assert_eq!(done, Some(QueueOffset::ZERO), "the record of the pop is no longer needed");
    group.pops.reload(&group.offsets);
    group.read();
    assert_eq!(group.pops.in_flight(&group_queue()), 2);
    let expired = group.pops.expired(&ManualClock::at(NOW.plus(Duration::from_secs(60))), 100, &group.offsets);
    let open: Vec<_> = expired.unwrap().unwrap().into_iter().flat_map(|expired| expired.open).collect();
    assert_eq!(open, [QueueOffset(1)]);
}
