//! Scenarios with half messages that are not a single, plain, immediate message.

use std::time::Instant;

use anyhow::Result;
use mq_protocol::compression::deflate_zlib;
use mq_protocol::properties::name;

use super::harness::{CHECK_INTERVAL, QUIET_PERIOD, TIMEOUT, TransactionVerdict, wait_for};
use super::{BrokerSettingsPreset, IssueReplayScenario, ReplayHarness, ScenarioOutcome};

pub(super) const SCENARIOS: [IssueReplayScenario; 4] = [
    IssueReplayScenario {
        tickets: "#477 #2971",
        action: "two half messages on two topics belong to one transaction; the producer commits the first and is \
                 gone before it could commit the second",
        expected: "both are delivered, or none",
        profile: BrokerSettingsPreset::Short,
        run: several_messages,
    },
    IssueReplayScenario {
        tickets: "#1375",
        action: "a half message with a compressed body is checked, and the check gets COMMIT",
        expected: "one copy with the bytes that were sent",
        profile: BrokerSettingsPreset::Short,
        run: compressed,
    },
    IssueReplayScenario {
        tickets: "#546",
        action: "a half message with DELAY=3 (three seconds), which is committed",
        expected: "rejected by name, or delivered once and not before its time",
        profile: BrokerSettingsPreset::Short,
        run: |harness| delayed(harness, "replay-delay", (name::DELAY, "3")),
    },
    IssueReplayScenario {
        tickets: "#9923",
        action: "a half message with TIMER_DELAY_SEC=3, which is committed",
        expected: "rejected by name, or delivered once and not before its time",
        profile: BrokerSettingsPreset::Short,
        run: |harness| delayed(harness, "replay-timer", (name::TIMER_DELAY_SEC, "3")),
    },
];

/// Apache's broker stores the properties for several messages, but ignores them.
fn several_messages(harness: &ReplayHarness) -> Result<ScenarioOutcome> {
    let topics = ["replay-several-orders", "replay-several-stock"];
    let mut producer = harness.producer("replay-several", "p")?;
    let mut half_messages = Vec::new();
    for (topic, part) in topics.into_iter().zip(["1/2", "2/2"]) {
        let together = [(name::SHARED_ID, "replay-several"), (name::PART, part)];
        match producer.try_half(topic, "paid", &together)? {
            Ok(half) => half_messages.push(half),
            Err(rejected) => {
                return Ok(ScenarioOutcome { observed: format!("the half message {rejected}"), is_correct: false });
            }
        }
    }
    let response = producer.end(&half_messages[0], TransactionVerdict::Commit)?;
    drop(producer);
    if response.is_success() {
        harness.becomes_visible(topics[0])?;
    }
    let [first, second] = [harness.copies(topics[0])?, harness.copies(topics[1])?];
    let observed = format!("the COMMIT {response}; {first} of the first topic, {second} of the second");
    Ok(ScenarioOutcome { observed, is_correct: (first, second) == (usize::from(response.is_success()), first) })
}

fn compressed(harness: &ReplayHarness) -> Result<ScenarioOutcome> {
    let topic = "replay-compressed";
    let body = deflate_zlib(&b"paid ".repeat(2000));
    let mut producer = harness.producer(topic, "p")?;
    producer.compressed_half(topic, &body)?;
    let check = producer.expect_check()?;
    let response = producer.respond(&check, TransactionVerdict::Commit)?;
    harness.becomes_visible(topic)?;
    harness.copies(topic)?;
    let is_correct = harness.visible(topic)? == [body.to_vec()];
    let copy = if is_correct { "one copy, the same bytes" } else { "not as it was sent" };
    Ok(ScenarioOutcome { observed: format!("the COMMIT {response}; {copy}"), is_correct })
}

fn delayed(harness: &ReplayHarness, topic: &str, delay: (&str, &str)) -> Result<ScenarioOutcome> {
    let mut producer = harness.producer(topic, "p")?;
    let half = match producer.try_half(topic, "later", &[delay])? {
        Err(rejected) => {
            return Ok(ScenarioOutcome { observed: format!("the half message {rejected}"), is_correct: true });
        }
        Ok(half) => half,
    };
    let committed = Instant::now();
    let response = producer.end(&half, TransactionVerdict::Commit)?;
    let mut visible_after = None;
    wait_for(QUIET_PERIOD * 2, || {
        producer.respond_unknown(CHECK_INTERVAL / 8)?;
        visible_after = (!harness.visible(topic)?.is_empty()).then(|| committed.elapsed());
        Ok(visible_after.is_some())
    })?;
    let copies = harness.copies(topic)?;
    let when = visible_after.map_or("never delivered".into(), |after| format!("delivered after {} s", after.as_secs()));
    let is_correct = copies == 1 && visible_after.is_some_and(|after| (CHECK_INTERVAL * 3..TIMEOUT).contains(&after));
    Ok(ScenarioOutcome { observed: format!("the half message accepted, the COMMIT {response}; {when}"), is_correct })
}
