//! A slave follows its master's checkpoint and takes over. No timer is lost or delivered twice.

use mq_store::timer::TimerCheckpoint;

use super::*;

/// Returns a driver on the master's log that has followed its checkpoint with an empty wheel, and then taken over.
fn promote_new_slave(master: TimerFixture, config: &std::path::Path) -> TimerFixture {
    promote_slave(master, config, None, WINDOW)
}

/// Like [`promote_new_slave`], but the slave has its own `window` and has followed the checkpoint `earlier` first.
fn promote_slave(
    master: TimerFixture,
    config: &std::path::Path,
    earlier: Option<(TimerCheckpoint, LogOffset)>,
    window: Duration,
) -> TimerFixture {
    let TimerFixture { store, timers, clock, .. } = master;
    let (checkpoint, uncounted_from) = timers.checkpoint();
    let options = TimerOptions { slots: SLOTS, log_file_bytes: 7 * 52 + 20, ..TimerOptions::default() };
    let stats = Arc::new(Stats::new("c", clock.now()));
    let backend = Arc::new(MemoryBackend::new());
    let (timers, progress, start) =
        SharedTimerIndex::open(backend, options, config, RollWindow::new(window), UNLIMITED_SLOT, stats, clock.now())
            .unwrap();
    let placement = Arc::new(txn_coordinator::ImmediateDeliveryPolicy);
    let mut driver = TimerDriver::new(store.clone(), clock.clone(), placement, timers.clone(), (progress, start));
    if let Some((checkpoint, uncounted_from)) = earlier {
        driver.follow(checkpoint, uncounted_from).unwrap();
    }
    driver.follow(checkpoint, uncounted_from).unwrap();
    driver.lead();
    driver.begin().unwrap();
    TimerFixture { store, timers, driver, clock }
}

#[test]
fn new_slave_does_not_redeliver_when_clock_was_set_back() {
    for restarts in [false, true] {
        let (backend, clock, config) = memory();
        let mut fixture = TimerFixture::open(backend.clone(), &clock, config.path()).unwrap();
        deliver_early_and_set_back(&mut fixture);
        if restarts {
            drop(fixture);
            fixture = TimerFixture::open(backend, &clock, config.path()).unwrap();
            fixture.save().unwrap();
        }
        let mut fixture = promote_new_slave(fixture, config.path());
        clock.advance(Duration::from_secs(60));
        fixture.turn().unwrap();
        assert_eq!(fixture.bodies(), ["early", "second"], "restarts: {restarts}");
    }
}

#[test]
fn failover_shortly_before_a_rolled_timer_is_due_delivers_it_once() {
    // The message rolls in the slot of second 20. The master fires that slot on time or late, and fails at second 37.
    for (rolls_at, is_new) in [(21, false), (21, true), (36, false), (36, true)] {
        let (backend, clock, config) = memory();
        let mut fixture = TimerFixture::open(backend, &clock, config.path()).unwrap();
        fixture.send("far", 45).unwrap();
        fixture.turn().unwrap();
        fixture.save().unwrap();
        let earlier = (!is_new).then(|| fixture.timers.checkpoint());
        clock.advance(Duration::from_secs(rolls_at));
        fixture.turn().unwrap();
        run_for(&mut fixture, 37 - rolls_at);
        fixture.save().unwrap();
        let mut fixture = promote_slave(fixture, config.path(), earlier, WINDOW);
        run_for(&mut fixture, 30);
        assert_eq!(fixture.bodies(), ["far"], "rolls at {rolls_at}, new slave: {is_new}");
    }
}

/// The master rolls the message in the slot of second 20, and fails at second 35.
fn fail_over_to_a_slave_with(window: Duration) -> TimerFixture {
    let (backend, clock, config) = memory();
    let mut fixture = TimerFixture::open(backend, &clock, config.path()).unwrap();
    fixture.send("far", 50).unwrap();
    run_for(&mut fixture, 35);
    fixture.save().unwrap();
    let mut fixture = promote_slave(fixture, config.path(), None, window);
    run_for(&mut fixture, 30);
    fixture
}

#[test]
fn failover_to_a_slave_with_a_lower_window_keeps_a_timer() {
    let fixture = fail_over_to_a_slave_with(Duration::from_secs(10));
    assert_eq!(fixture.bodies(), ["far"]);
    assert_eq!(fixture.delivered()[0].message.property(name::TIMER_WINDOW_MS), None);
}

#[test]
fn failover_to_a_slave_with_a_higher_window_delivers_a_timer_once() {
    assert_eq!(fail_over_to_a_slave_with(Duration::from_secs(60)).bodies(), ["far"]);
}

#[test]
fn failover_keeps_a_timer_that_the_master_linked_after_its_roll_slot() {
    let (backend, clock, config) = memory();
    let mut fixture = TimerFixture::open(backend, &clock, config.path()).unwrap();
    run_for(&mut fixture, 50);
    // The driver sees the message 50 s after its store time, like one that waited for its replication.
    clock.set(START);
    fixture.send("far", 100).unwrap();
    clock.advance(Duration::from_secs(50));
    fixture.turn().unwrap();
    fixture.save().unwrap();
    let mut fixture = promote_new_slave(fixture, config.path());
    run_for(&mut fixture, 60);
    assert_eq!(fixture.bodies(), ["far"]);
}

#[test]
fn requested_roll_delivers_each_timer_once_wherever_its_master_fails() {
    // The first turn appends the marker, the second the copies, and the third links them.
    for turns in 1..=3 {
        for (saves, fails_over) in [(false, false), (false, true), (true, false), (true, true)] {
            let (backend, clock, config) = memory();
            let mut fixture = TimerFixture::open(backend.clone(), &clock, config.path()).unwrap();
            for (text, seconds) in [("early", 1), ("a", 10), ("recalled", 10), ("b", 10), ("far", 50)] {
                fixture.send(text, seconds).unwrap();
            }
            fixture.recall("recalled", START.plus(Duration::from_secs(10))).unwrap();
            fixture.turn().unwrap();
            fixture.save().unwrap();
            clock.advance(Duration::from_secs(3));
            let end = fixture.store.end();
            fixture.timers.request_roll(end);
            for _ in 0..turns {
                fixture.turn().unwrap();
            }
            if saves {
                fixture.save().unwrap();
            }
            let mut fixture = if fails_over {
                promote_new_slave(fixture, config.path())
            } else {
                drop(fixture);
                TimerFixture::open(backend, &clock, config.path()).unwrap()
            };
            fixture.turn_until_idle().unwrap();
            let case = format!("{turns} turns, saves: {saves}, fails over: {fails_over}");
            assert!(fixture.timers.needed_from(&fixture.store).unwrap() >= Some(end), "{case}");
            run_for(&mut fixture, 60);
            assert_eq!(fixture.bodies(), ["early", "a", "b", "far"], "{case}");
        }
    }
}

#[test]
fn roll_that_fails_halfway_doubles_no_timer() {
    for fails_over in [false, true] {
        let (backend, clock, config) = memory();
        let mut fixture = TimerFixture::open(backend.clone(), &clock, config.path()).unwrap();
        for key in ["a", "b", "c", "d"] {
            let large = Message { body: vec![b'x'; 9000].into(), ..plain(key) };
            fixture.put(message::waiting(large, START.plus(Duration::from_secs(10)), &fixture.timers.window)).unwrap();
        }
        fixture.store.set_replicas_full(true);
        fixture.timers.request_roll(fixture.store.end());
        fixture.turn_until_idle().expect_err("the file has room for two copies");
        fixture.store.flush().unwrap();
        fixture.save().unwrap();
        fixture.store.set_replicas_full(false);
        let mut fixture = if fails_over {
            promote_new_slave(fixture, config.path())
        } else {
            drop(fixture);
            TimerFixture::open(backend, &clock, config.path()).unwrap()
        };
        run_for(&mut fixture, 20);
        assert_eq!(fixture.delivered().len(), 4, "fails over: {fails_over}");
    }
}

#[test]
fn roll_appends_only_old_slots_within_its_estimate() {
    let (backend, clock, config) = memory();
    let mut fixture = TimerFixture::open(backend, &clock, config.path()).unwrap();
    fixture.send("recalled", 10).unwrap();
    let end = fixture.store.end();
    fixture.recall("recalled", START.plus(Duration::from_secs(10))).unwrap();
    fixture.send("new", 11).unwrap();
    fixture.turn().unwrap();
    let estimate = fixture.timers.roll_bytes(end, u64::MAX).unwrap();
    let before = fixture.store.end();
    fixture.timers.request_roll(end);
    fixture.turn_until_idle().unwrap();
    assert_eq!(fixture.store.scan(before).count(), 3, "the marker, the timer and its recall");
    assert!(fixture.store.end() <= before.plus(estimate));
}

#[test]
fn roll_counts_as_a_copy_of_its_own_timer_only() {
    let (backend, clock, config) = memory();
    let mut fixture = TimerFixture::open(backend, &clock, config.path()).unwrap();
    let start = fixture.store.end();
    fixture.send("rolled", 10).unwrap();
    let end = fixture.store.end();
    fixture.send("other", 11).unwrap();
    fixture.turn().unwrap();
    fixture.timers.request_roll(end);
    fixture.turn_until_idle().unwrap();
    let log: Vec<Message> = fixture.store.scan(start).map(|stored| stored.unwrap().message).collect();
    let copies_of = |waiting: &Message| log.iter().filter(|later| message::is_copy(later, waiting)).count();
    assert_eq!([copies_of(&log[0]), copies_of(&log[1])], [1, 0]);
}
