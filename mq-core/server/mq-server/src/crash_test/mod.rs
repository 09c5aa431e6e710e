//! `mq crash-test`: does to a user's service what the guarantees allow, and then checks its data.
//!
//! `plan` decides which rounds to run, and `round` runs one of them on a `broker` of its own. That broker's `interceptor` withholds
//! messages, so that the round can deliver them in any order. `service` runs the user's commands.

mod broker;
mod environment;
mod hint;
mod interceptor;
mod message;
mod pending;
mod plan;
mod round;
mod service;
mod summary;
mod timers;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;

use self::interceptor::Subscription;
use self::plan::{RoundPlan, Scenario};
use self::round::{Round, RoundReport};
use self::summary::Summary;
use crate::admin::{OutputTable, parse_duration};
use crate::banner::print_line;

/// Each command runs in `sh`, and gets the addresses of the test's broker in NAMESRV_ADDR and CHECKBACK_BROKER.
#[derive(Debug, Args)]
pub(crate) struct CrashTestOptions {
    /// Runs the service. Build a Rust service with `--features txn-sdk/failpoints`, which adds further rounds.
    #[arg(long, value_name = "COMMAND")]
    run: String,
    /// Sends the service some requests. It is repeated while the service starts, and may fail once the service has crashed.
    #[arg(long, value_name = "COMMAND")]
    drive: String,
    /// Exits with 0 if the service's data is consistent, whether or not the requests have succeeded.
    #[arg(long, value_name = "COMMAND")]
    check: String,
    /// Empties the service's database before each round. Without it, --drive must use new ids each time.
    #[arg(long, value_name = "COMMAND")]
    reset: Option<String>,
    /// Runs a relay for the outbox of this test database, and creates the checkback_* tables.
    #[arg(long, value_name = "URL")]
    database: Option<String>,
    /// The producer groups whose rows that relay publishes, separated by commas [default: default].
    #[arg(long = "group", value_name = "GROUPS", value_delimiter = ',', requires = "database")]
    groups: Vec<String>,
    /// Does not fire timers of more than ten seconds early. A service whose handlers read the clock needs this.
    #[arg(long)]
    no_early_timers: bool,
    /// Runs only this round after the first one. Name it as the test prints it, such as reversed or txn-after-half:2.
    #[arg(long, value_name = "ROUND")]
    at: Option<Scenario>,
    /// Crashes at this many visits of each crash point.
    #[arg(long, value_name = "COUNT", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..))]
    max_visits: u32,
    /// The limit for each command, and for the service to handle its messages.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_duration)]
    timeout: Duration,
}

impl CrashTestOptions {
    /// Returns the command line that repeats one round.
    fn command_for(&self, scenario: &Scenario) -> Result<String> {
        let at = scenario.to_string();
        let timeout = format!("{}s", self.timeout.as_secs());
        let mut words = vec!["mq", "crash-test", "--run", &self.run, "--drive", &self.drive, "--check", &self.check];
        if let Some(reset) = &self.reset {
            words.extend(["--reset", reset]);
        }
        for group in &self.groups {
            words.extend(["--group", group]);
        }
        if self.no_early_timers {
            words.push("--no-early-timers");
        }
        words.extend(["--timeout", &timeout, "--at", &at]);
        let command = shlex::try_join(words)?;
        Ok(match &self.database {
            None => command,
            // The output often ends up in the log of a CI job.
            Some(url) if url.contains('@') || url.contains("password=") => {
                format!("{command} --database \"$DATABASE_URL\"")
            }
            Some(url) => format!("{command} --database {}", shlex::try_quote(url)?),
        })
    }
}

/// The command fails at the first round whose check fails, because the data of later rounds may depend on it.
pub(crate) async fn run(options: &CrashTestOptions) -> Result<OutputTable> {
    environment::reject_overrides()?;
    // The commands have process groups of their own, which end when the test is dropped.
    let shutdown = mq_net::shutdown_on_signals(mq_net::SignalPolicy::AlwaysFinishShutdown)?;
    shutdown.run_until_cancelled(Box::pin(run_rounds(options))).await.context("the crash test was interrupted")?
}

async fn run_rounds(options: &CrashTestOptions) -> Result<OutputTable> {
    let mut summary = Summary::default();
    print_line("The first round learns the service's subscriptions and crash points.");
    let first = match run_round(options, &Scenario::InOrder, &BTreeSet::new(), "[1]").await {
        Ok(report) => report,
        Err(error) => return Ok(summary.fail(&Scenario::InOrder, &error, &options.command_for(&Scenario::InOrder)?)),
    };
    summary.add(&Scenario::InOrder, &first);
    let mut plan = match &options.at {
        Some(scenario) => RoundPlan::only(scenario),
        None => RoundPlan::from_visits(&first.visits, options.max_visits),
    };
    if plan.omitted_visits > 0 {
        print_line(format_args!("{} later visits are left out; raise --max-visits to try them.", plan.omitted_visits));
    }
    while let Some(scenario) = plan.pop() {
        let number = summary.rounds() + 1;
        let position = format!("[{number}/{}]", number + plan.remaining());
        let report = match run_round(options, &scenario, &first.subscriptions, &position).await {
            Ok(report) => report,
            Err(error) => return Ok(summary.fail(&scenario, &error, &options.command_for(&scenario)?)),
        };
        summary.add(&scenario, &report);
        if options.at.is_none()
            && !report.has_missed_crash
            && let Scenario::Crashes(crashes) = &scenario
        {
            plan.add_recovery(crashes, &report.visits);
        }
    }
    Ok(summary.finish())
}

/// Runs a round, and runs it once more if its crash has not happened.
async fn run_round(
    options: &CrashTestOptions,
    scenario: &Scenario,
    expected: &BTreeSet<Subscription>,
    position: &str,
) -> Result<RoundReport> {
    let title = format!("{position} {scenario}");
    let mut report = attempt(options, scenario, expected, &title).await?;
    if report.has_missed_crash {
        print_line(format_args!("{title}: not reached, trying again"));
        report = attempt(options, scenario, expected, &title).await?;
    }
    print_line(format_args!("{title}: {}", if report.has_missed_crash { "not reached" } else { "ok" }));
    Ok(report)
}

async fn attempt(
    options: &CrashTestOptions,
    scenario: &Scenario,
    expected: &BTreeSet<Subscription>,
    title: &str,
) -> Result<RoundReport> {
    let round = Box::pin(Round::start(options, scenario, expected)).await?;
    Box::pin(round.run(title)).await
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Arguments {
        #[command(flatten)]
        options: CrashTestOptions,
    }

    #[test]
    fn printed_command_omits_a_url_that_may_contain_a_password() {
        for (url, expected) in [
            ("sqlite://shop.db", "sqlite://shop.db"),
            ("postgres://shop:secret@db/shop", "\"$DATABASE_URL\""),
            ("postgres://db/shop?password=secret", "\"$DATABASE_URL\""),
        ] {
            let arguments = Arguments::parse_from(["mq", "--run=a", "--drive=b", "--check=c", "--database", url]);
            let command = arguments.options.command_for(&Scenario::Twice).unwrap();
            assert_eq!(command.split_once(" --database ").unwrap().1, expected);
        }
    }
}
