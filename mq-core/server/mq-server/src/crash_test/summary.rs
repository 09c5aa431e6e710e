//! Collects the results of the rounds, and says what the test has not covered.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::interceptor::Subscription;
use super::plan::Scenario;
use super::round::RoundReport;
use crate::admin::OutputTable;

#[derive(Default)]
pub(super) struct Summary {
    passed_rounds: usize,
    /// The rounds among them that had a crash at a point.
    passed_crashes: usize,
    missed_crashes: Vec<String>,
    /// Each sentence names a round that has done only a part of its scenario.
    omissions: Vec<String>,
    has_crash_points: bool,
    subscriptions: BTreeSet<Subscription>,
    served: BTreeSet<Subscription>,
}

impl Summary {
    pub(super) fn add(&mut self, scenario: &Scenario, report: &RoundReport) {
        if report.has_missed_crash {
            self.missed_crashes.push(scenario.to_string());
        } else {
            self.passed_rounds += 1;
            self.passed_crashes += usize::from(!scenario.crashes().is_empty());
        }
        self.omissions.extend(report.omissions.iter().map(|omission| format!("{scenario}, because {omission}")));
        self.has_crash_points |= !report.visits.is_empty();
        self.subscriptions.extend(report.subscriptions.iter().cloned());
        self.served.extend(report.served.iter().cloned());
    }

    pub(super) fn rounds(&self) -> usize {
        self.passed_rounds + self.missed_crashes.len()
    }

    /// Returns the result after the last round. It is a failure unless most planned crashes have happened.
    pub(super) fn finish(&self) -> OutputTable {
        let mut lines = vec![format!("\nThe check has passed in {} of {} rounds.", self.passed_rounds, self.rounds())];
        for crash in &self.missed_crashes {
            lines.push(format!("Not tested, because the crash did not happen in two attempts: {crash}"));
        }
        lines.extend(self.omissions.iter().map(|omission| format!("Tested only in part: {omission}")));
        for subscription in self.unserved() {
            lines.push(format!("Not tested, because it got no message: {subscription}"));
        }
        if self.served.is_empty() {
            lines.push("No group has received a message, so no handler is tested.".to_owned());
        }
        if !self.has_crash_points {
            lines.push(
                "A Rust service gets further rounds if it is built with `--features txn-sdk/failpoints`.".to_owned(),
            );
        }
        let mut failures = Vec::new();
        if !self.missed_crashes.is_empty() && self.missed_crashes.len() >= self.passed_crashes {
            failures.push(format!(
                "only {} of {} planned crashes have happened: let --drive do the same in each round, with --reset or new \
                 ids, and check the name in --at",
                self.passed_crashes,
                self.passed_crashes + self.missed_crashes.len()
            ));
        }
        OutputTable::report(lines.join("\n"), self.document(None, None)).failures(failures)
    }

    /// Returns the result after a failed round. `repeat` is the command line that repeats it.
    pub(super) fn fail(&self, scenario: &Scenario, error: &anyhow::Error, repeat: &str) -> OutputTable {
        let document = self.document(Some(&scenario.to_string()), Some(repeat));
        let failure = format!("in the round {scenario}, {}", crate::format_error(error));
        OutputTable::report(format!("\nTo repeat it: {repeat}"), document).failures(vec![failure])
    }

    fn unserved(&self) -> Vec<&Subscription> {
        self.subscriptions.difference(&self.served).collect()
    }

    fn document(&self, failed_round: Option<&str>, repeat: Option<&str>) -> Value {
        let entry = |it: &Subscription| json!({"group": it.group, "topic": it.topic, "tag": it.tag});
        json!({
            "passed": self.passed_rounds,
            "missedCrashes": self.missed_crashes,
            "partialRounds": self.omissions,
            "subscriptionsWithoutMessage": self.unserved().into_iter().map(entry).collect::<Vec<_>>(),
            "failedRound": failed_round,
            "repeat": repeat,
        })
    }
}
