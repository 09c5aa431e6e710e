//! Damages the files of the timers. The scrub or the start has to find it, or the same messages wait.

use mq_protocol::ids::LogOffset;
use mq_store::timer::{
    TimerEntry, TimerError, TimerIndex, TimerOptions, TimerProgress, TimerRecoveryOutcome, TimerSlotMessageCount,
};
use mq_store::{VerifyFinding, VerifyReport, verify_timers};

use super::*;

const TIMERS: TimerOptions = TimerOptions { precision_ms: 1000, slots: 70, log_file_bytes: 20 * 52 + 20 };

/// Compares a waiting record with its entry. The test's message bodies state how they wait.
fn waits(entry: &TimerEntry, stored: &StoredMessage) -> bool {
    let expected = format!("{} {} {}", entry.slot.0, entry.rolls, entry.deletes);
    &*stored.message.topic == "timers" && stored.message.body == expected.as_bytes()
}

/// A closed store with a wheel of waiting messages, some of them fired.
fn prepare_timers() -> CrashBackend {
    let backend = CrashBackend::new();
    let store = open_at(&backend).unwrap();
    let (mut index, _, _) = TimerIndex::open(Arc::new(backend.clone()), TIMERS, NOW).unwrap();
    for n in 0..130u64 {
        let slot = UnixMillis(NOW.0 + n as i64 % 40 * 1000);
        let rolls = n % 7 == 0;
        let deletes = n % 11 == 0;
        let body = format!("{} {rolls} {deletes}", slot.0);
        let appended = append(&store, vec![message("timers", 0, body)]);
        let size = (appended.end.0 - appended.start.0) as u32;
        let log_offset = appended.start;
        let entry = TimerEntry { slot, written_at: NOW, log_offset, size, rolls, deletes, topic_hash: 5 };
        assert_eq!(index.link(&[entry]).unwrap(), 1);
    }
    (0..9).for_each(|n| index.clear(UnixMillis(NOW.0 + n * 1000)));
    store.flush().unwrap();
    let read_time = UnixMillis(NOW.0 + 9000);
    let queue_offset = QueueOffset(130);
    let log_offset = Some(LogOffset(0));
    let progress = TimerProgress { read_time, queue_offset, seen: queue_offset, fired: 0, log_offset };
    assert!(index.save(progress, NOW).unwrap());
    store.close().unwrap();
    backend.crash(CrashMode::Keep, 0)
}

/// A copy of a waiting message has its body, in the topic `copies`.
fn scrub(backend: &CrashBackend) -> Vec<VerifyFinding> {
    let mut report = VerifyReport::default();
    verify_timers(
        Arc::new(backend.clone()),
        &options(),
        &TIMERS,
        waits,
        |later, waiting| &*later.topic == "copies" && later.body == waiting.body,
        &mut report,
    )
    .unwrap();
    report.findings
}

type PendingTimers = (TimerProgress, Vec<(TimerSlotMessageCount, Vec<TimerEntry>)>);

/// The waiting messages of each slot and the progress. An error if a start rebuilds the wheel.
fn waiting(backend: &CrashBackend) -> Result<PendingTimers, TimerError> {
    let (index, progress, start) = TimerIndex::open(Arc::new(backend.clone()), TIMERS, NOW)?;
    if start == TimerRecoveryOutcome::Lost {
        return Err(TimerError::Damaged { path: "made anew".into(), at: 0 });
    }
    let mut slots = Vec::new();
    index.counts(|count| slots.push(count))?;
    let entries = |count: TimerSlotMessageCount| {
        let mut entries = Vec::new();
        // Only the time of writing and the hash may differ. They only serve statistics.
        index.walk(count.slot, |entry| {
            entries.push(TimerEntry { topic_hash: 0, written_at: UnixMillis(0), ..*entry });
        })?;
        Ok((count, entries))
    };
    Ok((progress, slots.into_iter().map(entries).collect::<Result<_, TimerError>>()?))
}

#[test]
fn no_damage_to_the_timers_goes_unnoticed_and_changes_what_waits() {
    let cases: u64 = std::env::var("DAMAGE_CASES").map_or(250, |cases| cases.parse().unwrap());
    let whole = prepare_timers();
    assert_eq!(scrub(&whole), []);
    let expected = waiting(&whole.crash(CrashMode::Keep, 0)).unwrap();
    assert_eq!(expected.1.len(), 31);
    let mut silent = Vec::new();
    for directory in ["timerwheel", "timerlog/", "config/timercheck"] {
        let mut paths = Vec::new();
        let mut tally = DamageStats::default();
        files(&whole, "", &mut paths);
        paths.retain(|path| path.starts_with(directory));
        for seed in CaseSampling::from_env().one_in(4, 0..cases) {
            let Some((path, damage, damaged)) = damaged_copy(&whole, &paths, seed) else { continue };
            tally.cases += 1;
            let findings = scrub(&damaged);
            match waiting(&damaged) {
                Err(_) => tally.found_by_start += 1,
                Ok(_) if !findings.is_empty() => tally.found_by_scrub += 1,
                Ok(found) if found == expected => tally.harmless += 1,
                Ok(_) => silent.push(format!("seed {seed}: {damage:?} of {path}")),
            }
        }
        println!("{directory}: {tally:?}");
    }
    assert!(silent.is_empty(), "{} cases went unnoticed:\n{}", silent.len(), silent.join("\n"));
    rebuild(Arc::new(whole.clone()), &options(), false).unwrap();
    let (_, progress, start) = TimerIndex::open(Arc::new(whole), TIMERS, NOW).unwrap();
    assert_eq!(
        (start, progress.queue_offset, progress.seen),
        (TimerRecoveryOutcome::Lost, QueueOffset(0), QueueOffset(130))
    );
}

#[test]
fn checkpoint_that_points_behind_the_timer_log_makes_the_start_rebuild_the_wheel() {
    let backend = prepare_timers();
    let log_end_at = 8;
    backend.open("config/timercheck").unwrap().write_at(log_end_at, &(1u64 << 40).to_be_bytes()).unwrap();
    let (_, _, start) = TimerIndex::open(Arc::new(backend), TIMERS, NOW).unwrap();
    assert_eq!(start, TimerRecoveryOutcome::Lost);
}

#[test]
fn slot_that_is_empty_before_its_time_is_damage_until_its_messages_are_appended_again() {
    let backend = prepare_timers();
    let slot = UnixMillis(NOW.0 + 20_000);
    let (mut index, progress, _) = TimerIndex::open(Arc::new(backend.clone()), TIMERS, NOW).unwrap();
    let mut bodies = Vec::new();
    index.walk(slot, |entry| bodies.push(format!("{} {} {}", slot.0, entry.rolls, entry.deletes))).unwrap();
    index.clear(slot);
    assert!(index.save(progress, NOW).unwrap());
    assert_eq!(scrub(&backend).len(), 1);

    let store = open_at(&backend).unwrap();
    for body in bodies {
        append(&store, vec![message("copies", 0, body)]);
    }
    store.close().unwrap();
    assert_eq!(scrub(&backend.crash(CrashMode::Keep, 0)), []);
}
