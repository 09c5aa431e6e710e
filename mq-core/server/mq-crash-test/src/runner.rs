//! Runs the rounds of a crash test, one after the other.

use std::collections::BTreeSet;
use std::pin::Pin;

use anyhow::Result;

use crate::environment;
use crate::interceptor::Subscription;
use crate::options::CrashTest;
use crate::plan::{RoundPlan, Scenario};
use crate::progress::{Observer, Progress};
use crate::report::Report;
use crate::round::{Round, RoundReport};

/// Runs the test until its first failed round, because the data of later rounds may depend on that one. Dropping the future ends
/// the user's commands. It is boxed, so that the caller does not compile the rounds again.
///
/// # Errors
///
/// Fails if an inherited variable would point the service at another broker. A failed round is part of the report.
pub fn run<'a>(
    options: &'a CrashTest,
    on_progress: &'a dyn Fn(Progress<'_>),
) -> Pin<Box<dyn Future<Output = Result<Report>> + 'a>> {
    Box::pin(async move {
        environment::reject_overrides()?;
        anyhow::Ok(Box::pin(run_rounds(options, Observer(on_progress))).await)
    })
}

async fn run_rounds(options: &CrashTest, observer: Observer<'_>) -> Report {
    let mut summary = Report::default();
    observer.line("The first round learns the service's subscriptions and crash points.");
    let first = match run_round(options, &Scenario::InOrder, &BTreeSet::new(), "[1]", observer).await {
        Ok(report) => report,
        Err(error) => return summary.with_failure(Scenario::InOrder, error),
    };
    summary.add(&Scenario::InOrder, &first);
    let mut plan = match &options.at {
        Some(scenario) => RoundPlan::only(scenario),
        None => RoundPlan::from_visits(&first.visits, options.max_visits),
    };
    let omitted = plan.omitted_visits;
    if omitted > 0 {
        observer.line(format_args!("{omitted} later visits are left out; raise --max-visits to try them."));
    }
    while let Some(scenario) = plan.pop() {
        let number = summary.rounds() + 1;
        let position = format!("[{number}/{}]", number + plan.remaining());
        let report = match run_round(options, &scenario, &first.subscriptions, &position, observer).await {
            Ok(report) => report,
            Err(error) => return summary.with_failure(scenario, error),
        };
        summary.add(&scenario, &report);
        if options.at.is_none()
            && !report.has_missed_crash
            && let Scenario::Crashes(crashes) = &scenario
        {
            plan.add_recovery(crashes, &report.visits);
        }
    }
    summary
}

/// Runs a round, and runs it once more if its crash has not happened.
async fn run_round(
    options: &CrashTest,
    scenario: &Scenario,
    expected: &BTreeSet<Subscription>,
    position: &str,
    observer: Observer<'_>,
) -> Result<RoundReport> {
    let title = format!("{position} {scenario}");
    let mut report = attempt(options, scenario, expected, &title, observer).await?;
    if report.has_missed_crash {
        observer.line(format_args!("{title}: not reached, trying again"));
        report = attempt(options, scenario, expected, &title, observer).await?;
    }
    observer.line(format_args!("{title}: {}", if report.has_missed_crash { "not reached" } else { "ok" }));
    Ok(report)
}

async fn attempt(
    options: &CrashTest,
    scenario: &Scenario,
    expected: &BTreeSet<Subscription>,
    title: &str,
    observer: Observer<'_>,
) -> Result<RoundReport> {
    let round = Box::pin(Round::start(options, scenario, expected, observer)).await?;
    Box::pin(round.run(title)).await
}
