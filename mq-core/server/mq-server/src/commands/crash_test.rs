//! `mq crash-test`: runs the crate `mq-crash-test`, and prints its progress and its report.

use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use mq_crash_test::{CrashTest, DatabaseOpener, FailedRound, Progress, Report, Scenario, Subscription};
use serde_json::{Value, json};

use crate::options::databases::embedded_database;
use crate::options::time::parse_duration;
use crate::output::timeline::{self, TIMER_RULE};
use crate::output::{OutputTable, format_error, print_line};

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
    fn to_test(&self) -> CrashTest {
        let database = self.database.clone().map(|url| {
            let groups = self.groups.clone();
            Box::new(move || embedded_database(&url, groups.clone())) as DatabaseOpener
        });
        CrashTest {
            run: self.run.clone(),
            drive: self.drive.clone(),
            check: self.check.clone(),
            reset: self.reset.clone(),
            database,
            no_early_timers: self.no_early_timers,
            at: self.at.clone(),
            max_visits: self.max_visits,
            timeout: self.timeout,
        }
    }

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

pub(crate) async fn run(options: &CrashTestOptions) -> Result<OutputTable> {
    let test = options.to_test();
    // The commands have process groups of their own, which end when the test is dropped.
    let shutdown = mq_net::shutdown_on_signals(mq_net::SignalPolicy::AlwaysFinishShutdown)?;
    let running = mq_crash_test::run(&test, &print_progress);
    let report = shutdown.run_until_cancelled(running).await.context("the crash test was interrupted")??;
    let Some(FailedRound { scenario, error }) = &report.failure else { return Ok(summary(&report)) };
    let repeat = options.command_for(scenario)?;
    let failure = format!("in the round {scenario}, {}", format_error(error));
    let table = OutputTable::report(format!("\nTo repeat it: {repeat}"), document(&report, Some(&repeat)));
    Ok(table.failures(vec![failure]))
}

fn print_progress(progress: Progress<'_>) {
    match progress {
        Progress::Line(line) => print_line(line),
        Progress::Timeline(explanation) => timeline::print(explanation),
        Progress::TimersFired => print_line(format_args!("\nThis round has fired timers. Note that {TIMER_RULE}.")),
    }
}

/// Returns the result of a test without a failed round. It is a failure unless most planned crashes have happened.
fn summary(report: &Report) -> OutputTable {
    let mut lines = vec![format!("\nThe check has passed in {} of {} rounds.", report.passed_rounds, report.rounds())];
    for crash in &report.missed_crashes {
        lines.push(format!("Not tested, because the crash did not happen in two attempts: {crash}"));
    }
    lines.extend(partial_rounds(report).iter().map(|round| format!("Tested only in part: {round}")));
    for subscription in report.unserved() {
        lines.push(format!("Not tested, because it got no message: {subscription}"));
    }
    if report.served.is_empty() {
        lines.push("No group has received a message, so no handler is tested.".to_owned());
    }
    if !report.has_crash_points {
        lines
            .push("A Rust service gets further rounds if it is built with `--features txn-sdk/failpoints`.".to_owned());
    }
    let mut failures = Vec::new();
    if report.lacks_crashes() {
        failures.push(format!(
            "only {} of {} planned crashes have happened: let --drive do the same in each round, with --reset or new \
             ids, and check the name in --at",
            report.passed_crashes,
            report.passed_crashes + report.missed_crashes.len()
        ));
    }
    OutputTable::report(lines.join("\n"), document(report, None)).failures(failures)
}

fn partial_rounds(report: &Report) -> Vec<String> {
    report.omissions.iter().map(|(scenario, omission)| format!("{scenario}, because {omission}")).collect()
}

/// `repeat` is the command line that repeats the failed round.
fn document(report: &Report, repeat: Option<&str>) -> Value {
    let entry = |it: &Subscription| json!({"group": it.group, "topic": it.topic, "tag": it.tag});
    json!({
        "passed": report.passed_rounds,
        "missedCrashes": report.missed_crashes.iter().map(Scenario::to_string).collect::<Vec<_>>(),
        "partialRounds": partial_rounds(report),
        "subscriptionsWithoutMessage": report.unserved().into_iter().map(entry).collect::<Vec<_>>(),
        "failedRound": report.failure.as_ref().map(|failure| failure.scenario.to_string()),
        "repeat": repeat,
    })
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
