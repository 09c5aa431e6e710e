//! Collects the results of the rounds, and says what the test has not covered.

use std::collections::BTreeSet;

use crate::interceptor::Subscription;
use crate::plan::Scenario;
use crate::round::{Omission, RoundReport};

/// The result of a crash test. The service has passed if there is no `failure`, and [`Report::lacks_crashes`] is false.
#[derive(Debug, Default)]
pub struct Report {
    pub passed_rounds: usize,
    /// The rounds among them that had a crash at a point.
    pub passed_crashes: usize,
    /// The rounds whose crash has not happened in two attempts.
    pub missed_crashes: Vec<Scenario>,
    /// The rounds that have done only a part of their scenario, each with the reason.
    pub omissions: Vec<(Scenario, Omission)>,
    /// The service has visited a crash point.
    pub has_crash_points: bool,
    pub subscriptions: BTreeSet<Subscription>,
    /// The subscriptions that have got a message.
    pub served: BTreeSet<Subscription>,
    pub failure: Option<FailedRound>,
}

/// The round that has ended the test.
#[derive(Debug)]
pub struct FailedRound {
    pub scenario: Scenario,
    pub error: anyhow::Error,
}

impl Report {
    pub(crate) fn add(&mut self, scenario: &Scenario, round: &RoundReport) {
        if round.has_missed_crash {
            self.missed_crashes.push(scenario.clone());
        } else {
            self.passed_rounds += 1;
            self.passed_crashes += usize::from(!scenario.crashes().is_empty());
        }
        self.omissions.extend(round.omissions.iter().map(|omission| (scenario.clone(), *omission)));
        self.has_crash_points |= !round.visits.is_empty();
        self.subscriptions.extend(round.subscriptions.iter().cloned());
        self.served.extend(round.served.iter().cloned());
    }

    pub(crate) fn with_failure(self, scenario: Scenario, error: anyhow::Error) -> Self {
        Self { failure: Some(FailedRound { scenario, error }), ..self }
    }

    /// Counts the rounds, without a failed one.
    pub fn rounds(&self) -> usize {
        self.passed_rounds + self.missed_crashes.len()
    }

    /// Returns true if at least half of the planned crashes have not happened, so that the test proves too little.
    pub fn lacks_crashes(&self) -> bool {
        !self.missed_crashes.is_empty() && self.missed_crashes.len() >= self.passed_crashes
    }

    /// Returns the subscriptions that have got no message.
    pub fn unserved(&self) -> Vec<&Subscription> {
        self.subscriptions.difference(&self.served).collect()
    }
}
