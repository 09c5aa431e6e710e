//! Scenarios about the cost of pending half messages, and whether one of them may delay others.

use anyhow::{Context, Result};

use super::harness::{HalfMessage, Producer, TIMEOUT, TransactionVerdict};
use super::{BrokerSettingsPreset, IssueReplayScenario, ReplayHarness, ScenarioOutcome};

pub(super) const SCENARIOS: [IssueReplayScenario; 2] = [
    IssueReplayScenario {
        tickets: "PR #1543",
        action: "a half message with 256 KiB is checked 15 times",
        expected: "the log grows by less than one more copy of it",
        profile: BrokerSettingsPreset::FifteenChecks,
        run: fifteen_checks,
    },
    IssueReplayScenario {
        tickets: "#9500",
        action: "one half message has as many properties as a record can hold; another producer's half message \
                 comes behind it",
        expected: "the other producer gets a check",
        profile: BrokerSettingsPreset::Isolated,
        run: one_bad_record,
    },
];

fn fifteen_checks(harness: &ReplayHarness) -> Result<ScenarioOutcome> {
    const BODY_BYTES: u64 = 256 << 10;
    let mut producer = harness.producer("replay-rewriting", "p")?;
    producer.half("replay-rewriting", &"x".repeat(BODY_BYTES as usize))?;
    let before = harness.log_end(&mut producer)?;
    let mut checks = 0;
    while checks < harness.profile.max_checks() {
        let check = producer.expect_check()?;
        producer.respond(&check, TransactionVerdict::Unknown)?;
        checks += 1;
    }
    let grown = harness.log_end(&mut producer)?.0 - before.0;
    Ok(ScenarioOutcome {
        observed: format!("{checks} checks wrote {} KiB", grown >> 10),
        is_correct: grown < BODY_BYTES,
    })
}

fn one_bad_record(harness: &ReplayHarness) -> Result<ScenarioOutcome> {
    let mut careless = harness.producer("replay-full-record", "careless")?;
    fullest_half(&mut careless)?;
    let mut other = harness.producer("replay-behind-it", "other")?;
    other.half("replay-behind-it", "paid")?;
    // Longer than one round of checks may take.
    let checked = other.check(TIMEOUT)?.is_some();
    let observed = if checked { "checked".into() } else { format!("not checked in {} s", TIMEOUT.as_secs()) };
    Ok(ScenarioOutcome { observed, is_correct: checked })
}

/// A half message with the longest properties that the broker accepts. The record has hardly any room for another
/// property.
fn fullest_half(producer: &mut Producer) -> Result<HalfMessage> {
    const LIMIT: usize = 1 << 15;
    // Less than the property with which a broker may count checks in the record.
    const STEP: usize = 8;
    for bytes in (LIMIT / 2..LIMIT).rev().step_by(STEP).take(200) {
        if let Ok(half) = producer.try_half("replay-full-record", "much to say", &[("note", &"n".repeat(bytes))])? {
            return Ok(half);
        }
    }
    None.context("no half message with long properties is taken")
}
