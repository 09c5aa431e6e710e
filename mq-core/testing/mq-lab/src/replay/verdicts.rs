//! Scenarios with repeated, late or contradictory verdicts.

use anyhow::Result;

use super::harness::{CHECK_INTERVAL, QUIET_PERIOD, TIMEOUT, TransactionVerdict, wait_for};
use super::{BrokerSettingsPreset, IssueReplayScenario, ReplayHarness, ScenarioOutcome};

pub(super) const SCENARIOS: [IssueReplayScenario; 6] = [
    IssueReplayScenario {
        tickets: "no ticket",
        action: "one half message is committed in time, another one rolled back",
        expected: "one copy of the first, none of the second",
        profile: BrokerSettingsPreset::Short,
        run: in_time,
    },
    IssueReplayScenario {
        tickets: "#8158 (1)",
        action: "a check gets COMMIT; then the producer's own COMMIT arrives",
        expected: "one copy",
        profile: BrokerSettingsPreset::Short,
        run: commit_after_a_checks_commit,
    },
    IssueReplayScenario {
        tickets: "#8158 (2) #2694",
        action: "a check gets ROLLBACK; then the producer's own COMMIT arrives",
        expected: "no copy: the first verdict stands",
        profile: BrokerSettingsPreset::Short,
        run: commit_after_a_checks_rollback,
    },
    IssueReplayScenario {
        tickets: "#8158 (3)",
        action: "two checks get UNKNOWN; then the producer's own COMMIT arrives",
        expected: "one copy, and no more checks",
        profile: BrokerSettingsPreset::Short,
        run: commit_between_checks,
    },
    IssueReplayScenario {
        tickets: "#8158 (4)",
        action: "all checks get UNKNOWN and the half message is parked; then the producer's COMMIT arrives",
        expected: "one outcome: rejected and parked, or delivered and not parked",
        profile: BrokerSettingsPreset::Short,
        run: commit_after_parking,
    },
    IssueReplayScenario {
        tickets: "#5574",
        action: "the same COMMIT is sent twice",
        expected: "one copy",
        profile: BrokerSettingsPreset::Short,
        run: the_same_commit_twice,
    },
];

fn counted(copies: usize) -> String {
    if copies == 1 { "1 copy".into() } else { format!("{copies} copies") }
}

fn in_time(harness: &ReplayHarness) -> Result<ScenarioOutcome> {
    let [paid, unpaid] = ["replay-in-time-paid", "replay-in-time-unpaid"];
    let mut producer = harness.producer("replay-in-time", "p")?;
    let [first, second] = [producer.half(paid, "paid")?, producer.half(unpaid, "unpaid")?];
    producer.end(&first, TransactionVerdict::Commit)?;
    producer.end(&second, TransactionVerdict::Rollback)?;
    harness.becomes_visible(paid)?;
    let first = harness.copies(paid)?;
    let second = harness.copies(unpaid)?;
    Ok(ScenarioOutcome {
        observed: format!("{} and {}", counted(first), counted(second)),
        is_correct: (first, second) == (1, 0),
    })
}

fn commit_after_a_checks_commit(harness: &ReplayHarness) -> Result<ScenarioOutcome> {
    let topic = "replay-checked-then-committed";
    let mut producer = harness.producer("replay-checked-then-committed", "p")?;
    let half = producer.half(topic, "paid")?;
    let check = producer.expect_check()?;
    producer.respond(&check, TransactionVerdict::Commit)?;
    harness.becomes_visible(topic)?;
    let late = producer.end(&half, TransactionVerdict::Commit)?;
    let copies = harness.copies(topic)?;
    Ok(ScenarioOutcome { observed: format!("{}; the second COMMIT {late}", counted(copies)), is_correct: copies == 1 })
}

fn commit_after_a_checks_rollback(harness: &ReplayHarness) -> Result<ScenarioOutcome> {
    let topic = "replay-rolled-back-then-committed";
    let mut producer = harness.producer(topic, "p")?;
    let half = producer.half(topic, "not paid")?;
    let check = producer.expect_check()?;
    producer.respond(&check, TransactionVerdict::Rollback)?;
    let late = producer.end(&half, TransactionVerdict::Commit)?;
    let copies = harness.copies(topic)?;
    Ok(ScenarioOutcome { observed: format!("{}; the COMMIT {late}", counted(copies)), is_correct: copies == 0 })
}

fn commit_between_checks(harness: &ReplayHarness) -> Result<ScenarioOutcome> {
    let topic = "replay-committed-between-checks";
    let mut producer = harness.producer(topic, "p")?;
    let half = producer.half(topic, "paid slowly")?;
    for _ in 0..2 {
        let check = producer.expect_check()?;
        producer.respond(&check, TransactionVerdict::Unknown)?;
    }
    producer.end(&half, TransactionVerdict::Commit)?;
    // A check may be on its way already.
    producer.respond_unknown(CHECK_INTERVAL * 2)?;
    let checks = producer.respond_unknown(QUIET_PERIOD)?;
    let copies = harness.copies(topic)?;
    let parked = harness.is_parked("paid slowly")?;
    let also = if parked { ", and parked as undecided" } else { "" };
    let observed = format!("{}; checked {checks} times after the COMMIT{also}", counted(copies));
    Ok(ScenarioOutcome { observed, is_correct: copies == 1 && checks == 0 && !parked })
}

fn commit_after_parking(harness: &ReplayHarness) -> Result<ScenarioOutcome> {
    let topic = "replay-committed-after-parking";
    let mut producer = harness.producer(topic, "p")?;
    let half = producer.half(topic, "paid too late")?;
    let parked = wait_for(TIMEOUT, || {
        producer.respond_unknown(CHECK_INTERVAL / 4)?;
        harness.is_parked("paid too late")
    })?;
    let late = producer.end(&half, TransactionVerdict::Commit)?;
    let copies = harness.copies(topic)?;
    let state = if parked { "parked" } else { "not parked" };
    let observed = format!("{state}; the COMMIT {late}; {}", counted(copies));
    Ok(ScenarioOutcome {
        observed,
        is_correct: (parked && copies == 0 && !late.is_success()) || (!parked && copies == 1),
    })
}

fn the_same_commit_twice(harness: &ReplayHarness) -> Result<ScenarioOutcome> {
    let topic = "replay-committed-twice";
    let mut producer = harness.producer(topic, "p")?;
    let half = producer.half(topic, "paid")?;
    producer.end(&half, TransactionVerdict::Commit)?;
    let again = producer.end(&half, TransactionVerdict::Commit)?;
    let copies = harness.copies(topic)?;
    Ok(ScenarioOutcome { observed: format!("{}; the second COMMIT {again}", counted(copies)), is_correct: copies == 1 })
}
