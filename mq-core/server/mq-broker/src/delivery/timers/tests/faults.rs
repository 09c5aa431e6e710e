//! Random histories with a power cut or an IO error at every call of the backend.

use std::collections::BTreeMap;

use mq_store::backend::{CrashBackend, CrashMode, InjectedFault};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// What a producer expects of each message, by its text: when it is due, or that it is recalled.
#[derive(Clone, Default)]
struct ExpectedTimerDeliveries {
    due: BTreeMap<String, UnixMillis>,
    /// Requests that were in flight when the power failed.
    in_doubt: Vec<String>,
    sent: u32,
}

/// Sends, recalls, delivers, saves and advances the time at random until something fails.
fn history(
    fixture: &mut TimerFixture,
    rng: &mut StdRng,
    expectations: &mut ExpectedTimerDeliveries,
    steps: usize,
) -> Result<(), FixtureError> {
    for _ in 0..steps {
        match rng.random_range(0..12) {
            0..5 => {
                let text = format!("m{}", expectations.sent);
                let seconds = rng.random_range(0..60);
                expectations.sent += 1;
                expectations.in_doubt.push(text.clone());
                let slot = UnixMillis(fixture.clock.now().0 / 1000 * 1000 + seconds * 1000);
                fixture.put(message::without_window(plain(&text), slot))?;
                expectations.in_doubt.pop();
                expectations.due.insert(text, UnixMillis(slot.0 + 1000));
            }
            5 => {
                let later = UnixMillis(fixture.clock.now().0 + 1000);
                let Some((text, due)) = expectations.due.iter().find(|(_, due)| **due > later) else { continue };
                let text = text.clone();
                let slot = UnixMillis(due.0 - 1000);
                expectations.due.remove(&text);
                expectations.in_doubt.push(text.clone());
                fixture.recall(&text, slot)?;
                expectations.in_doubt.pop();
            }
            6..9 => fixture.clock.advance(Duration::from_millis(rng.random_range(0..7000))),
            9..11 => drop(fixture.turn()?),
            _ => {
                fixture.turn()?;
                fixture.save()?;
            }
        }
        let now = fixture.clock.now();
        for text in fixture.bodies() {
            let early = expectations.due.get(&text).is_some_and(|due| *due > now);
            assert!(!early, "{text} was delivered early");
        }
    }
    Ok(())
}

/// Checks that every acknowledged message is delivered once and no recalled one. Messages in doubt come at most once.
fn check(mut fixture: TimerFixture, expectations: &ExpectedTimerDeliveries) -> Result<(), String> {
    fixture.turn_until_idle().map_err(|error| format!("{error:?}"))?;
    for _ in 0..4 {
        fixture.clock.advance(Duration::from_secs(35));
        fixture.turn_until_idle().map_err(|error| format!("{error:?}"))?;
    }
    let mut delivered = fixture.bodies();
    delivered.sort();
    if delivered.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(format!("delivered twice: {delivered:?}"));
    }
    delivered.retain(|text| !expectations.in_doubt.contains(text));
    let mut expected: Vec<&String> = expectations.due.keys().collect();
    expected.sort();
    if delivered.iter().collect::<Vec<_>>() != expected {
        return Err(format!("delivered {delivered:?}, promised {expected:?}"));
    }
    Ok(())
}

fn operations(seed: u64) -> u64 {
    let clock = Arc::new(ManualClock::at(START));
    let config = tempfile::tempdir().unwrap();
    let backend = CrashBackend::new();
    let mut fixture = TimerFixture::open(Arc::new(backend.clone()), &clock, config.path()).unwrap();
    history(&mut fixture, &mut StdRng::seed_from_u64(seed), &mut ExpectedTimerDeliveries::default(), 40).unwrap();
    backend.operations()
}

#[test]
fn power_cut_at_any_call_causes_no_loss_early_delivery_or_duplicate() {
    // TIMER_SEEDS=100..200 tries more seeds; a failure names its seed, operation and mode.
    let seeds = std::env::var("TIMER_SEEDS").unwrap_or_else(|_| "0..3".into());
    let (from, to) = seeds.split_once("..").expect("TIMER_SEEDS is a range");
    let config = tempfile::tempdir().unwrap();
    let mut images = 0;
    for seed in from.parse().unwrap()..to.parse().unwrap() {
        for operation in 0..operations(seed) {
            let clock = Arc::new(ManualClock::at(START));
            let backend = CrashBackend::new();
            let mut expectations = ExpectedTimerDeliveries::default();
            backend.plan(operation, InjectedFault::PowerCut);
            if let Ok(mut fixture) = TimerFixture::open(Arc::new(backend.clone()), &clock, config.path()) {
                drop(history(&mut fixture, &mut StdRng::seed_from_u64(seed), &mut expectations, 40));
            }
            for mode in CrashMode::ALL {
                let fail = |error: String| {
                    panic!("TIMER_SEEDS={seed}..{}, operation {operation}, {mode:?}: {error}", seed + 1)
                };
                let clock = Arc::new(ManualClock::at(clock.now()));
                let found = backend.crash(mode, operation);
                let mut expectations = expectations.clone();
                // A second power cut follows shortly after the recovery.
                let mut rng = StdRng::seed_from_u64(operation);
                found.plan(found.operations() + rng.random_range(5..40), InjectedFault::PowerCut);
                if let Ok(mut fixture) = TimerFixture::open(Arc::new(found.clone()), &clock, config.path()) {
                    drop(history(&mut fixture, &mut rng, &mut expectations, 10));
                }
                let found = found.crash(mode, operation);
                match TimerFixture::open(Arc::new(found), &clock, config.path()) {
                    Ok(fixture) => check(fixture, &expectations).unwrap_or_else(fail),
                    Err(error) => fail(format!("{error:?}")),
                }
                images += 1;
            }
        }
    }
    println!("{images} images");
}

#[test]
fn io_error_at_any_call_causes_no_loss_or_duplicate() {
    let config = tempfile::tempdir().unwrap();
    for operation in 0..operations(1) {
        let clock = Arc::new(ManualClock::at(START));
        let backend = CrashBackend::new();
        let mut expectations = ExpectedTimerDeliveries::default();
        let Ok(mut fixture) = TimerFixture::open(Arc::new(backend.clone()), &clock, config.path()) else { continue };
        backend.plan(operation.max(backend.operations()), InjectedFault::Fails(std::io::ErrorKind::StorageFull));
        let mut rng = StdRng::seed_from_u64(1);
        if history(&mut fixture, &mut rng, &mut expectations, 40).is_err() {
            // The same driver continues after a full disk. After a failed sync of the log, the store is opened again.
            drop(history(&mut fixture, &mut rng, &mut expectations, 20));
        }
        let poisoned = fixture.store.poisoned().is_some();
        if poisoned {
            drop(fixture);
            let found = Arc::new(backend.crash(CrashMode::Keep, operation));
            fixture = TimerFixture::open(found, &clock, config.path()).unwrap();
        }
        check(fixture, &expectations).unwrap_or_else(|error| panic!("operation {operation}: {error}"));
    }
}
