//! What an operator can find out about open half messages.

use anyhow::Result;
use mq_protocol::properties::name;

use super::harness::{TIMEOUT, TransactionVerdict, wait_for};
use super::{BrokerSettingsPreset, IssueReplayScenario, ReplayHarness, ScenarioOutcome};

pub(super) const SCENARIOS: [IssueReplayScenario; 1] = [IssueReplayScenario {
    tickets: "dashboard #4343 #4435",
    action: "two half messages of one order are stored and one of them is rolled back; an operator asks which half \
             messages are open",
    expected: "the response contains the open one only",
    profile: BrokerSettingsPreset::Short,
    run: which_is_open,
}];

/// If the broker has no such request, looks the order's number up, as `mqadmin` and the dashboard do.
fn which_is_open(harness: &ReplayHarness) -> Result<ScenarioOutcome> {
    let topic = "replay-which-is-open";
    let mut producer = harness.producer(topic, "p")?;
    // The half message has to stay open during the search.
    let properties = [(name::KEYS, "order-4343"), (name::CHECK_IMMUNITY_SECONDS, "600")];
    let ended = producer.try_half(topic, "ended", &properties)?;
    let open = producer.try_half(topic, "open", &properties)?;
    let (Ok(ended), Ok(open)) = (ended, open) else {
        return Ok(ScenarioOutcome { observed: "the half messages are rejected".into(), is_correct: false });
    };
    producer.end(&ended, TransactionVerdict::Rollback)?;
    if let Some(listed) = harness.open_half_messages(topic)? {
        let is_correct = listed == [open.key];
        let observed = if is_correct { "the open one".into() } else { format!("{} half messages", listed.len()) };
        return Ok(ScenarioOutcome { observed, is_correct });
    }
    let in_topic = harness.find(topic, "order-4343")?.len();
    let both = wait_for(TIMEOUT, || {
        let found = harness.find(mq_protocol::topic::HALF, "order-4343")?;
        Ok([&ended.key, &open.key].iter().all(|key| found.contains(key)))
    })?;
    let half_messages = if both { "both, the same" } else { "not both" };
    let observed =
        format!("no such request; by the order's number: {in_topic} in the topic, {half_messages}, in the half topic");
    Ok(ScenarioOutcome { observed, is_correct: false })
}
