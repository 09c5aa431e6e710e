//! Tests of the timers that move to a successor.

use super::*;

/// Sets the cutoff 10 s ahead, and returns the bodies of all selections. Timers roll between two selections.
fn export_all(fixture: &mut TimerFixture, limit: usize) -> Vec<String> {
    let mut progress =
        fixture.timers.plan_export(&fixture.store, fixture.clock.now(), Duration::from_secs(10)).unwrap();
    fixture.timers.set_cutoff(Some(progress.cutoff));
    let mut bodies = Vec::new();
    while fixture.timers.remaining(&fixture.store, Some(progress)).unwrap() > 0 {
        let end = fixture.store.queue_end(topic::TIMER, message::QUEUE);
        let (timers, next) = progress.select(&fixture.store, end, limit).unwrap();
        for timer in timers {
            let stored = fixture.store.read(timer.log_offset).unwrap().unwrap();
            bodies.push(String::from_utf8(stored.message.body.to_vec()).unwrap());
        }
        progress = next;
        run_for(fixture, 45);
    }
    bodies
}

#[test]
fn each_timer_is_either_delivered_or_exported_once() {
    for limit in [1, 2, 100] {
        let (backend, clock, config) = memory();
        let mut fixture = TimerFixture::open(backend, &clock, config.path()).unwrap();
        for (body, seconds) in [("rolled", 200), ("near", 55), ("recalled", 150), ("far", 70)] {
            fixture.send(body, seconds).unwrap();
        }
        run_for(&mut fixture, 50);
        fixture.recall("recalled", UnixMillis(START.0 + 150_000)).unwrap();
        fixture.send("new", 20).unwrap();
        // A recall has the body 0.
        assert_eq!(export_all(&mut fixture, limit), ["rolled", "far", "0", "new"], "limit {limit}");
        run_for(&mut fixture, 200);
        assert_eq!(fixture.bodies(), ["near"], "limit {limit}");
    }
}

#[test]
fn timer_that_apache_has_rolled_remains_until_its_delivery() {
    let (backend, clock, config) = memory();
    let mut fixture = TimerFixture::open(backend, &clock, config.path()).unwrap();
    let mut properties = Properties::default();
    properties.set(name::TIMER_ROLL_TIMES, "1");
    let rolled = Message { properties: properties.encode(), ..plain("old") };
    fixture.put(message::without_window(rolled, UnixMillis(START.0 + 100_000))).unwrap();
    assert!(export_all(&mut fixture, 100).is_empty());
    assert_eq!(fixture.bodies(), ["old"]);
}
