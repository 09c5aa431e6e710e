//! Scenarios about the client that a check goes to, and whether the broker sends a check at all.

use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;
use mq_protocol::ids::UnixMillis;
use mq_protocol::properties::name;

use super::harness::{CHECK_INTERVAL, TIMEOUT, TransactionVerdict, now, wait_for};
use super::{BrokerSettingsPreset, IssueReplayScenario, ReplayHarness, ScenarioOutcome};

pub(super) const SCENARIOS: [IssueReplayScenario; 4] = [
    IssueReplayScenario {
        tickets: "#9791",
        action: "two members of a producer group are connected; one of them sends a half message",
        expected: "each check goes to the member that sent it",
        profile: BrokerSettingsPreset::Short,
        run: two_members,
    },
    IssueReplayScenario {
        tickets: "#8311",
        action: "a half message with CHECK_IMMUNITY_TIME_IN_SECONDS=10, longer than five rounds; each check gets UNKNOWN",
        expected: "five checks are sent before it is parked",
        profile: BrokerSettingsPreset::Short,
        run: long_immunity,
    },
    IssueReplayScenario {
        tickets: "#386 #475",
        action: "the producer goes away for eight rounds of five checks at most, and comes back with a heartbeat only",
        expected: "it gets a check, and its COMMIT delivers",
        profile: BrokerSettingsPreset::Short,
        run: restarted_producer,
    },
    IssueReplayScenario {
        tickets: "#9640",
        action: "a half message from a client whose clock is 73 hours slow",
        expected: "it is checked, not dropped",
        profile: BrokerSettingsPreset::Short,
        run: slow_clock,
    },
];

fn two_members(harness: &ReplayHarness) -> Result<ScenarioOutcome> {
    let group = "replay-two-members";
    let mut orders = harness.producer(group, "orders")?;
    let mut refunds = harness.producer(group, "refunds")?;
    orders.half("replay-orders", "whose is it")?;
    let mut to_sender = 0;
    let mut to_other = 0;
    wait_for(TIMEOUT, || {
        to_sender += orders.respond_unknown(CHECK_INTERVAL / 8)?;
        to_other += refunds.respond_unknown(CHECK_INTERVAL / 8)?;
        Ok(to_sender + to_other >= 4)
    })?;
    let observed = format!("{to_sender} checks to the sender, {to_other} to the other member");
    Ok(ScenarioOutcome { observed, is_correct: to_sender >= 4 && to_other == 0 })
}

fn long_immunity(harness: &ReplayHarness) -> Result<ScenarioOutcome> {
    let mut producer = harness.producer("replay-immunity", "p")?;
    let immunity = [(name::CHECK_IMMUNITY_SECONDS, "10")];
    if let Err(rejected) = producer.try_half("replay-immunity", "takes its time", &immunity)? {
        return Ok(ScenarioOutcome { observed: format!("the half message {rejected}"), is_correct: false });
    }
    let mut checks = 0;
    let parked = wait_for(TIMEOUT, || {
        checks += producer.respond_unknown(CHECK_INTERVAL / 4)?;
        harness.is_parked("takes its time")
    })?;
    checks += producer.respond_unknown(CHECK_INTERVAL / 4)?;
    let end = if parked { "parked" } else { "not parked" };
    Ok(ScenarioOutcome {
        observed: format!("{checks} checks, {end}"),
        is_correct: parked && checks == harness.profile.max_checks(),
    })
}

fn restarted_producer(harness: &ReplayHarness) -> Result<ScenarioOutcome> {
    let topic = "replay-restarted";
    let mut producer = harness.producer(topic, "p")?;
    producer.half(topic, "paid before the crash")?;
    drop(producer);
    sleep(CHECK_INTERVAL * 8);
    let mut again = harness.producer(topic, "p")?;
    let Some(check) = harness.check_or_parked(&mut again, "paid before the crash")? else {
        let parked = harness.is_parked("paid before the crash")?;
        let also = if parked { ": parked meanwhile" } else { "" };
        return Ok(ScenarioOutcome { observed: format!("never checked{also}"), is_correct: false });
    };
    let response = again.respond(&check, TransactionVerdict::Commit)?;
    let is_correct = harness.becomes_visible(topic)?;
    let delivered = if is_correct { "delivered" } else { "not delivered" };
    Ok(ScenarioOutcome { observed: format!("checked; the COMMIT {response}, {delivered}"), is_correct })
}

fn slow_clock(harness: &ReplayHarness) -> Result<ScenarioOutcome> {
    const BEHIND: Duration = Duration::from_secs(73 * 3600);
    let mut producer = harness.producer("replay-slow-clock", "p")?;
    let born = UnixMillis(now().0 - BEHIND.as_millis() as i64);
    producer.half_born_at("replay-slow-clock", "from last week", born)?;
    let checked = harness.check_or_parked(&mut producer, "from last week")?.is_some();
    let parked = !checked && harness.is_parked("from last week")?;
    let observed = match (checked, parked) {
        (true, _) => "checked",
        (false, true) => "parked at once, never checked",
        (false, false) => "never checked",
    };
    Ok(ScenarioOutcome { observed: observed.into(), is_correct: checked })
}
