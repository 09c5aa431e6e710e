//! The driver on a store without threads: every step is a call of the test.

mod export;
mod failover;
mod faults;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::properties::{MAX_PROPERTIES_BYTES, Properties, name};
use mq_protocol::recall::RecallHandle;
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::topic;
use mq_store::timer::{TimerError, TimerOptions};
use mq_store::{Backend, Clock, FlushMode, ManualClock, MemoryBackend, OpenError, Store, StoreOptions};

use super::driver::TimerDriverError;
use super::{RollWindow, SharedTimerIndex, TimerDriver, message};
use crate::config::UNLIMITED_SLOT;
use crate::stats::Stats;

const START: UnixMillis = UnixMillis(1_700_000_000_000);
const SLOTS: u64 = 70;
const WINDOW: Duration = Duration::from_secs(40);

#[derive(Debug)]
#[expect(dead_code, reason = "printed when a test fails")]
enum FixtureError {
    Open(OpenError),
    Index(TimerError),
    Driver(TimerDriverError),
}

struct TimerFixture {
    store: Store,
    timers: Arc<SharedTimerIndex>,
    driver: TimerDriver,
    clock: Arc<ManualClock>,
}

impl TimerFixture {
    fn open(
        backend: Arc<dyn Backend>,
        clock: &Arc<ManualClock>,
        config: &std::path::Path,
    ) -> Result<Self, FixtureError> {
        let options = StoreOptions { segment_bytes: 64 << 10, flush: FlushMode::Manual, ..StoreOptions::default() };
        let (store, _) = Store::open(backend.clone(), options, clock.clone()).map_err(FixtureError::Open)?;
        let options = TimerOptions { slots: SLOTS, log_file_bytes: 7 * 52 + 20, ..TimerOptions::default() };
        let stats = Arc::new(Stats::new("c", clock.now()));
        let (timers, progress, start) = SharedTimerIndex::open(
            backend,
            options,
            config,
            RollWindow::new(WINDOW),
            UNLIMITED_SLOT,
            stats,
            clock.now(),
        )
        .map_err(FixtureError::Index)?;
        let mut driver = TimerDriver::new(
            store.clone(),
            clock.clone(),
            Arc::new(txn_coordinator::ImmediateDeliveryPolicy),
            timers.clone(),
            (progress, start),
        );
        driver.begin().map_err(FixtureError::Driver)?;
        store.flush().map_err(|error| FixtureError::Driver(error.into()))?;
        Ok(Self { store, timers, driver, clock: clock.clone() })
    }

    fn send(&self, text: &str, seconds: i64) -> Result<(), FixtureError> {
        let slot = UnixMillis(self.clock.now().0 + seconds * 1000);
        self.put(message::waiting(plain(text), slot, &self.timers.window))
    }

    fn recall(&self, text: &str, slot: UnixMillis) -> Result<(), FixtureError> {
        self.put(self.recall_message(text, slot))
    }

    fn recall_message(&self, text: &str, slot: UnixMillis) -> Message {
        let handle = RecallHandle {
            topic: "T".into(),
            broker_name: "b".into(),
            deliver_ms: slot.0 + 1,
            unique_key: text.into(),
        };
        message::recall(&handle, None, slot, plain(""), &self.timers.window)
    }

    /// Stores a message. It is acknowledged once this returns.
    fn put(&self, message: Message) -> Result<(), FixtureError> {
        self.store.append(&[[message]]).map_err(|error| FixtureError::Driver(error.into()))?;
        self.store.flush().map_err(|error| FixtureError::Driver(error.into()))
    }

    fn turn(&mut self) -> Result<Option<UnixMillis>, FixtureError> {
        let next = self.driver.turn().map_err(FixtureError::Driver)?;
        self.store.flush().map_err(|error| FixtureError::Driver(error.into()))?;
        Ok(next)
    }

    /// A turn ends after a roll, because the new record becomes visible only with the next flush.
    fn turn_until_idle(&mut self) -> Result<(), FixtureError> {
        loop {
            let visible = self.store.visible();
            self.turn()?;
            if self.store.visible() == visible {
                return Ok(());
            }
        }
    }

    fn save(&mut self) -> Result<(), FixtureError> {
        self.driver.save().map_err(FixtureError::Driver)
    }

    fn delivered(&self) -> Vec<StoredMessage> {
        let entry = |offset| self.store.entry("T", QueueId(3), QueueOffset(offset)).ok()?;
        (0..).map_while(|offset| self.store.read(entry(offset)?.log_offset).ok()?).collect()
    }

    fn bodies(&self) -> Vec<String> {
        let text = |stored: StoredMessage| String::from_utf8(stored.message.body.to_vec()).unwrap();
        self.delivered().into_iter().map(text).collect()
    }
}

fn plain(text: &str) -> Message {
    let mut properties = Properties::default();
    properties.set(name::UNIQ_KEY, text.to_owned());
    Message {
        topic: "T".into(),
        queue_id: QueueId(3),
        flag: 0,
        sys_flag: 0,
        born_timestamp: START,
        born_host: "127.0.0.1:4000".parse().unwrap(),
        store_host: "127.0.0.1:10911".parse().unwrap(),
        reconsume_times: 0,
        prepared_transaction_offset: LogOffset(0),
        properties: properties.encode(),
        body: text.to_owned().into(),
    }
}

fn memory() -> (Arc<MemoryBackend>, Arc<ManualClock>, tempfile::TempDir) {
    (Arc::new(MemoryBackend::new()), Arc::new(ManualClock::at(START)), tempfile::tempdir().unwrap())
}

#[test]
fn message_is_delivered_with_timer_properties_when_its_slot_ends() {
    let (backend, clock, config) = memory();
    let mut fixture = TimerFixture::open(backend, &clock, config.path()).unwrap();
    fixture.send("late", 5).unwrap();
    fixture.send("soon", 2).unwrap();
    for (advance, expected, next) in [
        (0, &[][..], Some(START.0 + 3000)),
        (2999, &[][..], Some(START.0 + 3000)),
        (1, &["soon"][..], Some(START.0 + 6000)),
        (2999, &["soon"][..], Some(START.0 + 6000)),
        (1, &["soon", "late"][..], None),
    ] {
        clock.advance(Duration::from_millis(advance));
        assert_eq!(fixture.turn().unwrap(), next.map(UnixMillis));
        assert_eq!(fixture.bodies(), expected);
    }
    let soon = &fixture.delivered()[0].message;
    for (key, value) in [
        (name::TIMER_OUT_MS, "1700000002000"),
        (name::TIMER_ENQUEUE_MS, "1700000000000"),
        (name::TIMER_DEQUEUE_MS, "1700000003000"),
        (name::REAL_TOPIC, "T"),
        (name::REAL_QUEUE_ID, "3"),
    ] {
        assert_eq!(soon.property(key), Some(value));
    }
}

#[test]
fn message_beyond_the_window_is_rolled_until_due() {
    let (backend, clock, config) = memory();
    let mut fixture = TimerFixture::open(backend, &clock, config.path()).unwrap();
    fixture.send("far", 130).unwrap();
    for second in 0..131 {
        fixture.turn().unwrap();
        assert!(fixture.bodies().is_empty(), "second {second}");
        clock.advance(Duration::from_secs(1));
    }
    fixture.turn().unwrap();
    assert_eq!(fixture.bodies(), ["far"]);
    assert_eq!(fixture.delivered()[0].message.property(name::TIMER_ROLL_TIMES), Some("3"));
    assert!(fixture.driver.timers.metrics().timing_count.is_empty());
}

#[test]
fn recall_discards_only_its_own_message() {
    for rolls in [false, true] {
        let (backend, clock, config) = memory();
        let mut fixture = TimerFixture::open(backend, &clock, config.path()).unwrap();
        let seconds = if rolls { 90 } else { 5 };
        for text in ["a", "b", "c"] {
            fixture.send(text, seconds).unwrap();
        }
        fixture.turn().unwrap();
        let slot = UnixMillis(START.0 + seconds * 1000);
        fixture.recall("b", slot).unwrap();
        // The recall has another second, so it recalls nothing.
        fixture.recall("c", UnixMillis(slot.0 + 1000)).unwrap();
        assert_eq!(fixture.driver.timers.metrics().timing_count["T"].count, 3);
        fixture.turn().unwrap();
        assert_eq!(fixture.driver.timers.metrics().timing_count["T"].count, 1);
        for _ in 0..seconds + 2 {
            clock.advance(Duration::from_secs(1));
            fixture.turn().unwrap();
        }
        assert_eq!(fixture.bodies(), ["a", "c"], "rolls: {rolls}");
        assert!(fixture.driver.timers.metrics().timing_count.is_empty());
    }
}

/// Stands for a driver that is paused before one of its reads of the clock. Meanwhile `recall` is stored, and a minute passes.
struct PausingClock {
    clock: Arc<ManualClock>,
    store: Store,
    recall: Message,
    reads: AtomicUsize,
    paused_read: usize,
}

impl Clock for PausingClock {
    fn now(&self) -> UnixMillis {
        if self.reads.fetch_add(1, Ordering::Relaxed) == self.paused_read {
            self.store.append(&[[self.recall.clone()]]).unwrap();
            self.store.flush().unwrap();
            self.clock.advance(Duration::from_secs(60));
        }
        self.clock.now()
    }

    fn uptime(&self) -> Duration {
        self.clock.uptime()
    }
}

#[test]
fn recall_applies_wherever_the_driver_pauses_until_the_message_is_due() {
    for paused_read in 0.. {
        let (backend, clock, config) = memory();
        let mut fixture = TimerFixture::open(backend, &clock, config.path()).unwrap();
        fixture.send("recalled", 5).unwrap();
        fixture.send("kept", 5).unwrap();
        fixture.turn().unwrap();
        let recall = fixture.recall_message("recalled", START.plus(Duration::from_secs(5)));
        let store = fixture.store.clone();
        let pausing = Arc::new(PausingClock { clock, store, recall, reads: AtomicUsize::new(0), paused_read });
        fixture.driver.clock = pausing.clone();
        fixture.turn().unwrap();
        if pausing.reads.load(Ordering::Relaxed) <= paused_read {
            assert!(paused_read > 0, "the driver reads its clock");
            return;
        }
        fixture.turn().unwrap();
        assert_eq!(fixture.bodies(), ["kept"], "a pause before read {paused_read}");
    }
}

#[test]
fn recall_does_not_apply_to_a_later_message_with_the_same_id() {
    let (backend, clock, config) = memory();
    let mut fixture = TimerFixture::open(backend, &clock, config.path()).unwrap();
    fixture.send("a", 5).unwrap();
    fixture.recall("a", UnixMillis(START.0 + 5000)).unwrap();
    fixture.send("a", 5).unwrap();
    clock.advance(Duration::from_secs(9));
    fixture.turn().unwrap();
    assert_eq!(fixture.bodies(), ["a"]);
}

#[test]
fn rolls_keep_the_order_of_a_recall_and_the_messages_with_its_id() {
    // With a pause of 10 s, the second message rolls in other slots than the recall, or not at all.
    for (seconds, pause) in [(45, 0), (45, 10), (100, 0), (100, 10)] {
        let (backend, clock, config) = memory();
        let mut fixture = TimerFixture::open(backend, &clock, config.path()).unwrap();
        let slot = UnixMillis(START.0 + seconds * 1000);
        fixture.send("a", seconds).unwrap();
        fixture.recall("a", slot).unwrap();
        run_for(&mut fixture, pause);
        fixture.put(message::without_window(Message { body: "again".into(), ..plain("a") }, slot)).unwrap();
        run_for(&mut fixture, 110);
        assert_eq!(fixture.bodies(), ["again"], "due in {seconds} s, pause of {pause} s");
        assert_eq!(fixture.delivered()[0].message.property(name::TIMER_FIRST_OFFSET), None);
    }
}

#[test]
fn recall_applies_to_a_message_that_apache_rolled_after_it() {
    let (backend, clock, config) = memory();
    let mut fixture = TimerFixture::open(backend, &clock, config.path()).unwrap();
    let slot = UnixMillis(START.0 + 45_000);
    fixture.recall("a", slot).unwrap();
    let mut rolled = plain("a");
    let mut properties = rolled.parsed_properties();
    properties.set(name::TIMER_ROLL_TIMES, "1".to_owned());
    rolled.properties = properties.encode();
    fixture.put(message::without_window(rolled, slot)).unwrap();
    run_for(&mut fixture, 50);
    assert!(fixture.bodies().is_empty());
}

#[test]
fn recall_accepts_the_older_apache_delete_key() {
    let (backend, clock, config) = memory();
    let mut fixture = TimerFixture::open(backend, &clock, config.path()).unwrap();
    fixture.send("a", 5).unwrap();
    fixture.recall("T+a", UnixMillis(START.0 + 5000)).unwrap();
    clock.advance(Duration::from_secs(9));
    fixture.turn().unwrap();
    assert!(fixture.bodies().is_empty());
}

#[test]
fn overdue_messages_and_recalls_are_processed_after_downtime() {
    for days in [0, 3, 40] {
        let (backend, clock, config) = memory();
        let mut fixture = TimerFixture::open(backend.clone(), &clock, config.path()).unwrap();
        fixture.send("kept", 5).unwrap();
        fixture.send("taken back", 5).unwrap();
        fixture.turn().unwrap();
        fixture.save().unwrap();
        // The recall is stored, but the driver stops before it links it.
        fixture.recall("taken back", UnixMillis(START.0 + 5000)).unwrap();
        fixture.send("unlinked", 7).unwrap();
        drop(fixture);
        clock.advance(Duration::from_secs(days * 86_400 + 60));
        let mut fixture = TimerFixture::open(backend, &clock, config.path()).unwrap();
        assert_eq!(fixture.turn().unwrap(), None);
        assert_eq!(fixture.bodies(), ["kept", "unlinked"], "{days} days");
    }
}

#[test]
fn clock_jump_neither_drops_messages_nor_delivers_them_early() {
    let (backend, clock, config) = memory();
    let mut fixture = TimerFixture::open(backend, &clock, config.path()).unwrap();
    fixture.send("before", 5).unwrap();
    fixture.turn().unwrap();
    clock.advance(Duration::from_secs(30));
    fixture.turn().unwrap();
    assert_eq!(fixture.bodies(), ["before"]);
    clock.set(START);
    fixture.send("after", 5).unwrap();
    assert_eq!(fixture.turn().unwrap(), Some(UnixMillis(START.0 + 6000)));
    assert_eq!(fixture.bodies(), ["before"]);
    clock.advance(Duration::from_secs(6));
    fixture.turn().unwrap();
    assert_eq!(fixture.bodies(), ["before", "after"]);
}

#[test]
fn timers_are_on_time_after_a_clock_that_was_far_ahead_is_corrected() {
    // The wheel spans 70 s. A restart forgets all that was linked, so it finds the messages with the corrected clock.
    for (ahead, restarts) in [(50, false), (50, true), (1000, false), (1000, true)] {
        let (backend, clock, config) = memory();
        let mut fixture = TimerFixture::open(backend.clone(), &clock, config.path()).unwrap();
        clock.set(START.plus(Duration::from_secs(ahead)));
        fixture.send("ahead", 10).unwrap();
        fixture.turn().unwrap();
        clock.set(START);
        fixture.send("corrected", 5).unwrap();
        fixture.turn().unwrap();
        if restarts {
            drop(fixture);
            fixture = TimerFixture::open(backend, &clock, config.path()).unwrap();
        }
        for second in 1..=ahead + 60 {
            clock.advance(Duration::from_secs(1));
            fixture.turn().unwrap();
            let due = usize::from(second >= 6) + usize::from(second >= ahead + 11);
            assert_eq!(fixture.bodies(), ["corrected", "ahead"][..due], "second {second} of {ahead}, {restarts}");
        }
    }
}

#[test]
fn timer_of_a_clock_that_was_far_ahead_does_not_keep_the_log() {
    let (backend, clock, config) = memory();
    let mut fixture = TimerFixture::open(backend, &clock, config.path()).unwrap();
    clock.set(START.plus(Duration::from_secs(1000)));
    fixture.send("ahead", 10).unwrap();
    fixture.turn().unwrap();
    let end = fixture.store.end();
    clock.set(START);
    fixture.turn().unwrap();
    assert_eq!(fixture.turn().unwrap(), Some(START.plus(WINDOW + Duration::from_secs(1))));
    assert_eq!(fixture.timers.needed_from(&fixture.store).unwrap(), Some(end));
}

#[test]
fn messages_of_one_level_and_slot_keep_their_order_when_rolled() {
    for delay in 35..125 {
        let (backend, clock, config) = memory();
        let mut fixture = TimerFixture::open(backend, &clock, config.path()).unwrap();
        // The second message reaches the timers one slot later.
        for text in ["first", "second"] {
            let mut message = plain(text);
            let mut properties = message.parsed_properties();
            properties.set(name::DELAYED_SINCE_MS, (START.0 + 500).to_string());
            message.properties = properties.encode();
            fixture.put(message::without_window(message, START.plus(Duration::from_secs(delay)))).unwrap();
            clock.advance(Duration::from_secs(1));
        }
        for _ in 0..delay {
            fixture.turn().unwrap();
            clock.advance(Duration::from_secs(1));
        }
        assert_eq!(fixture.bodies(), ["first", "second"], "{delay} s");
    }
}

#[test]
fn lost_or_damaged_wheel_is_rebuilt_without_duplicates() {
    type DamageFn = fn(&MemoryBackend);
    let damages: [(&str, DamageFn); 4] = [
        ("no wheel", |backend| backend.remove("timerwheel").unwrap()),
        ("no checkpoint", |backend| backend.remove("config/timercheck").unwrap()),
        ("a damaged log", |backend| {
            backend.open("timerlog/00000000000000000000").unwrap().write_at(0, &[0; 300]).unwrap();
        }),
        ("nothing at all", |backend| {
            backend.remove("timerwheel").unwrap();
            backend.remove("config/timercheck").unwrap();
            backend.remove("timerlog/00000000000000000000").unwrap();
        }),
    ];
    for (what, damage) in damages {
        let (backend, clock, config) = memory();
        let mut fixture = TimerFixture::open(backend.clone(), &clock, config.path()).unwrap();
        for (text, seconds) in [("a", 1), ("b", 9), ("c", 2), ("d", 9)] {
            fixture.send(text, seconds).unwrap();
        }
        clock.advance(Duration::from_secs(4));
        fixture.turn().unwrap();
        fixture.save().unwrap();
        assert_eq!(fixture.bodies(), ["a", "c"]);
        drop(fixture);
        damage(&backend);
        let mut fixture = TimerFixture::open(backend, &clock, config.path()).unwrap();
        let waits = fixture.store.entry(topic::TIMER, message::QUEUE, QueueOffset(1)).unwrap().unwrap().log_offset;
        let needed = fixture.timers.needed_from(&fixture.store).unwrap();
        assert!(needed.is_some_and(|from| from <= waits), "{what}: {needed:?}, b is at {waits}");
        fixture.turn().unwrap();
        clock.advance(Duration::from_secs(10));
        fixture.turn().unwrap();
        assert_eq!(fixture.bodies(), ["a", "c", "b", "d"], "{what}");
    }
}

/// Delivers "early" by a clock that is ahead, corrects the clock, and links "second" into the same slot.
fn deliver_early_and_set_back(fixture: &mut TimerFixture) {
    fixture.send("early", 5).unwrap();
    fixture.clock.advance(Duration::from_secs(30));
    fixture.turn().unwrap();
    fixture.save().unwrap();
    fixture.clock.set(START);
    fixture.send("second", 5).unwrap();
    fixture.turn().unwrap();
    fixture.save().unwrap();
    assert_eq!(fixture.bodies(), ["early"]);
}

#[test]
fn start_reads_the_whole_log_only_until_a_clock_that_was_set_back_has_caught_up() {
    let (backend, clock, config) = memory();
    let mut fixture = TimerFixture::open(backend, &clock, config.path()).unwrap();
    deliver_early_and_set_back(&mut fixture);
    assert_eq!(fixture.timers.checkpoint().1, LogOffset::ZERO);
    clock.advance(Duration::from_secs(30));
    fixture.turn().unwrap();
    fixture.save().unwrap();
    assert_eq!(fixture.timers.checkpoint().1, fixture.store.high_watermark());
}

#[test]
fn rebuilt_wheel_does_not_redeliver_when_clock_was_set_back() {
    let (backend, clock, config) = memory();
    let mut fixture = TimerFixture::open(backend.clone(), &clock, config.path()).unwrap();
    deliver_early_and_set_back(&mut fixture);
    drop(fixture);
    backend.remove("timerwheel").unwrap();
    let mut fixture = TimerFixture::open(backend, &clock, config.path()).unwrap();
    clock.advance(Duration::from_secs(60));
    fixture.turn().unwrap();
    assert_eq!(fixture.bodies(), ["early", "second"]);
}

#[test]
fn rebuilt_wheel_delivers_a_rolled_message_once() {
    let (backend, clock, config) = memory();
    let mut fixture = TimerFixture::open(backend.clone(), &clock, config.path()).unwrap();
    fixture.send("far", 70).unwrap();
    for _ in 0..45 {
        clock.advance(Duration::from_secs(1));
        fixture.turn().unwrap();
    }
    fixture.save().unwrap();
    drop(fixture);
    backend.remove("timerwheel").unwrap();
    let mut fixture = TimerFixture::open(backend, &clock, config.path()).unwrap();
    for _ in 0..45 {
        clock.advance(Duration::from_secs(1));
        fixture.turn().unwrap();
    }
    assert_eq!(fixture.bodies(), ["far"]);
}

fn run_for(fixture: &mut TimerFixture, seconds: u64) {
    for _ in 0..seconds {
        fixture.clock.advance(Duration::from_secs(1));
        fixture.turn().unwrap();
    }
}

#[test]
fn clients_window_is_replaced_or_removed_if_the_properties_are_nearly_full() {
    for (padding, expected) in [(1, Some("40000")), (MAX_PROPERTIES_BYTES - 200, None)] {
        let forged = format!("{}\u{1}7\u{2}", name::TIMER_WINDOW_MS).repeat(2);
        let properties = format!("{forged}p\u{1}{}\u{2}", "x".repeat(padding)).into();
        let waiting = message::waiting(Message { properties, ..plain("a") }, START, &RollWindow::new(WINDOW));
        assert_eq!(waiting.property(name::TIMER_WINDOW_MS), expected);
    }
}

#[test]
fn recorded_window_that_the_wheel_cannot_hold_is_clamped() {
    for window in [Duration::ZERO, Duration::MAX] {
        let (backend, clock, config) = memory();
        let mut fixture = TimerFixture::open(backend, &clock, config.path()).unwrap();
        let waiting = message::waiting(plain("far"), START.plus(Duration::from_secs(100)), &RollWindow::new(window));
        fixture.put(waiting).unwrap();
        let rolls_at = START.plus(Duration::from_secs(if window.is_zero() { 2 } else { SLOTS }));
        assert_eq!(fixture.turn().unwrap(), Some(rolls_at));
        run_for(&mut fixture, 101);
        assert_eq!(fixture.bodies(), ["far"]);
    }
}

#[test]
fn message_that_rolls_after_its_due_time_still_meets_its_recall() {
    let (backend, clock, config) = memory();
    let mut fixture = TimerFixture::open(backend, &clock, config.path()).unwrap();
    fixture.send("kept", 45).unwrap();
    fixture.send("recalled", 45).unwrap();
    run_for(&mut fixture, 10);
    fixture.recall("recalled", UnixMillis(START.0 + 45_000)).unwrap();
    fixture.turn().unwrap();
    clock.advance(Duration::from_secs(60));
    run_for(&mut fixture, 2);
    assert_eq!(fixture.bodies(), ["kept"]);
}
