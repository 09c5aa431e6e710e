//! The scenarios of `make replay-apache` against our own broker, which must behave as expected in all of them.

use std::fmt::Write as _;
use std::thread;

use mq_lab::replay::{BrokerSettingsPreset, IssueReplayScenario, ReplayHarness, scenarios, unreplicated};
use mq_testkit::process::MqProcess;
use tempfile::TempDir;

/// The scenarios run in parallel on one broker, each with its own producer group and topics.
fn assert_all_correct(profile: BrokerSettingsPreset) {
    let directory = TempDir::new().unwrap();
    let mut mq = MqProcess::new(directory.path(), &profile.configuration()).unwrap();
    mq.start().unwrap();
    let harness = ReplayHarness { broker: mq.broker, profile };
    let played: Vec<IssueReplayScenario> =
        scenarios().into_iter().filter(|scenario| scenario.profile == profile).collect();
    let outcomes = thread::scope(|scope| {
        let running: Vec<_> = played.iter().map(|scenario| scope.spawn(|| (scenario.run)(&harness))).collect();
        running.into_iter().map(|one| one.join().unwrap()).collect::<Vec<_>>()
    });
    let mut wrong = Vec::new();
    let mut table = String::new();
    for (scenario, outcome) in played.iter().zip(outcomes) {
        let outcome = outcome.unwrap_or_else(|error| panic!("{}: {error:#}\n{}", scenario.tickets, mq.log()));
        writeln!(table, "{}: {}: {}", scenario.tickets, scenario.action, outcome.observed).expect("memory takes text");
        if !outcome.is_correct {
            wrong.push(format!("{}: {}, right is: {}", scenario.tickets, outcome.observed, scenario.expected));
        }
    }
    println!("{table}");
    assert!(wrong.is_empty(), "{wrong:#?}\n{}", mq.log());
}

#[test]
#[ignore = "slow"]
fn tickets_about_verdicts_checks_and_delays_do_not_reproduce() {
    assert_all_correct(BrokerSettingsPreset::Short);
}

#[test]
#[ignore = "slow"]
fn half_message_is_not_rewritten_when_checked() {
    assert_all_correct(BrokerSettingsPreset::FifteenChecks);
}

#[test]
#[ignore = "slow"]
fn oversized_half_message_does_not_block_other_checks() {
    assert_all_correct(BrokerSettingsPreset::Isolated);
}

/// Runs on Apache's broker, because ours has no replicas yet, and the fault of these tickets is in a client.
#[test]
#[ignore = "needs Apache RocketMQ"]
fn half_message_that_no_replica_confirmed_is_not_silently_rolled_back() {
    let played = unreplicated().unwrap();
    println!("{}: our SDK: {}\n", played.tickets, played.ours.observed);
    assert!(played.ours.is_correct, "{}, right is: {}", played.ours.observed, played.expected);
}
