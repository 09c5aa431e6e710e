//! Public tickets about Apache RocketMQ's transactional messages as scenarios. Each one runs against any broker and
//! compares the expected behaviour with the broker's.
//!
//! A scenario speaks the wire protocol and only knows the broker's address. Whatever a broker does is an [`ScenarioOutcome`].
//! Errors mean that the scenario could not run.

mod checkbacks;
mod cost;
mod harness;
mod inspection;
mod message_kinds;
mod replica;
mod verdicts;

use anyhow::Result;

pub use harness::ReplayHarness;
pub use replica::{UNREPLICATED, unreplicated};

/// The broker's settings for a scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum BrokerSettingsPreset {
    /// A check every second, five checks.
    Short,
    /// A check every second, with the default of 15 checks.
    FifteenChecks,
    /// Like `Short`, with its own broker, because the scenario may leave the broker broken.
    Isolated,
}

impl BrokerSettingsPreset {
    pub const ALL: [Self; 3] = [Self::Short, Self::FifteenChecks, Self::Isolated];

    /// Lines of a broker.conf that both brokers understand.
    #[must_use]
    pub fn configuration(self) -> String {
        let checks = self.max_checks();
        format!(
            "brokerName=broker-a\nmessageDelayLevel=1s 2s 3s 4s 5s 6s 7s 8s 9s 10s 20s 30s 1m 2m 3m 4m 5m 6m\n\
             transactionTimeOut=1000\ntransactionCheckInterval=1000\ntransactionCheckMax={checks}\n\
             mappedFileSizeCommitLog=67108864\n"
        )
    }

    #[must_use]
    pub fn max_checks(self) -> u32 {
        if self == Self::FifteenChecks { 15 } else { 5 }
    }
}

/// The broker's behaviour, and whether it is the expected one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScenarioOutcome {
    pub observed: String,
    pub is_correct: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct IssueReplayScenario {
    /// Tickets of apache/rocketmq.
    pub tickets: &'static str,
    pub action: &'static str,
    /// The expected behaviour, which decides the verdict.
    pub expected: &'static str,
    pub profile: BrokerSettingsPreset,
    pub run: fn(&ReplayHarness) -> Result<ScenarioOutcome>,
}

/// A replayed ticket with the expected behaviour and that of both brokers.
#[derive(Clone, Debug)]
pub struct IssueReplayResult {
    pub tickets: &'static str,
    pub action: &'static str,
    pub expected: &'static str,
    pub apache: ScenarioOutcome,
    pub ours: ScenarioOutcome,
}

#[must_use]
pub fn scenarios() -> Vec<IssueReplayScenario> {
    [
        &verdicts::SCENARIOS[..],
        &checkbacks::SCENARIOS,
        &cost::SCENARIOS,
        &message_kinds::SCENARIOS,
        &inspection::SCENARIOS,
    ]
    .concat()
}
