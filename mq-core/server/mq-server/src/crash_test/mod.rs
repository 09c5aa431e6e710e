//! `mq crash-test`: aborts a user's service at each crash point that a script reaches, and then checks its data.
//!
//! `plan` decides which crashes to try. `round` runs one of them on a broker of its own, and `service` runs the user's commands.

mod plan;
mod round;
mod service;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde_json::json;

use self::plan::{Crash, CrashPlan, CrashSequence};
use self::round::{Round, RoundResult, Subscriptions};
use self::service::ScriptError;
use crate::admin::{OutputTable, parse_duration};
use crate::banner::print_line;

/// Each command runs in `sh`, and gets the address of the test's name server in NAMESRV_ADDR.
#[derive(Debug, Args)]
pub(crate) struct CrashTestOptions {
    /// Runs the service. Build it with `--features txn-sdk/failpoints`.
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
    /// Tries only this crash, such as txn-after-half, or txn-after-half:2 for the second visit. In a list with commas, the
    /// restarted service crashes at the next point.
    #[arg(long, value_name = "POINT", value_delimiter = ',')]
    at: Vec<Crash>,
    /// Crashes at this many visits of each point.
    #[arg(long, value_name = "COUNT", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..))]
    max_visits: u32,
    /// The limit for each command, and for the service to handle its messages.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_duration)]
    timeout: Duration,
}

impl CrashTestOptions {
    /// Returns the command line that repeats one round.
    fn command_for(&self, crashes: &CrashSequence) -> Result<String> {
        let at = crashes.to_string();
        let timeout = format!("{}s", self.timeout.as_secs());
        let mut words = vec!["mq", "crash-test", "--run", &self.run, "--drive", &self.drive, "--check", &self.check];
        if let Some(reset) = &self.reset {
            words.extend(["--reset", reset]);
        }
        words.extend(["--timeout", &timeout, "--at", &at]);
        Ok(shlex::try_join(words)?)
    }
}

/// The command fails at the first round whose check fails, because the data of later rounds may depend on it.
pub(crate) async fn run(options: &CrashTestOptions) -> Result<OutputTable> {
    // The commands have process groups of their own, which end when the test is dropped.
    let shutdown = mq_net::shutdown_on_signals(mq_net::SignalPolicy::AlwaysFinishShutdown)?;
    shutdown.run_until_cancelled(Box::pin(run_rounds(options))).await.context("the crash test was interrupted")?
}

async fn run_rounds(options: &CrashTestOptions) -> Result<OutputTable> {
    print_line("Running the service without a crash, to learn its crash points.");
    let learning = Round::start(options, Subscriptions::new()).await?;
    let (visits, subscriptions) = Box::pin(learning.learn()).await.context("the round without a crash has failed")?;
    for (group, topic) in subscriptions.iter().filter(|(_, topic)| !mq_protocol::topic::is_retry(topic)) {
        print_line(format_args!("Group {group} consumes {topic}."));
    }
    if subscriptions.is_empty() {
        print_line("No group has consumed a message, so only publishing is tested.");
    }
    let mut plan = if options.at.is_empty() {
        CrashPlan::from_visits(&visits, options.max_visits)
    } else {
        CrashPlan::only(CrashSequence(options.at.clone()))
    };
    if plan.omitted_visits > 0 {
        print_line(format_args!("{} later visits are left out; raise --max-visits to try them.", plan.omitted_visits));
    }
    let mut passed = 0;
    let mut unreached = 0;
    while let Some(crashes) = plan.pop() {
        let number = passed + unreached + 1;
        let title = format!("[{number}/{}] {crashes}", number + plan.remaining());
        let round = Round::start(options, subscriptions.clone()).await?;
        match Box::pin(round.crash(&title, &crashes)).await {
            Ok(RoundResult::Passed { recovery_visits }) => {
                print_line(format_args!("{title}: ok"));
                passed += 1;
                if options.at.is_empty() {
                    plan.add_recovery(&crashes, &recovery_visits);
                }
            }
            Ok(RoundResult::Unreached) => {
                print_line(format_args!("{title}: not reached this time"));
                unreached += 1;
            }
            Err(error) => {
                if error.downcast_ref().is_some_and(ScriptError::is_failed_check)
                    && let Some(mistake) = crashes.0.last().and_then(Crash::usual_mistake)
                {
                    print_line(format_args!("\nThe usual cause at this point: {mistake}."));
                }
                let repeat = options.command_for(&crashes)?;
                let document = json!({
                    "passed": passed,
                    "unreached": unreached,
                    "failedCrash": crashes.to_string(),
                    "repeat": repeat,
                });
                let failure = format!("after a crash at {crashes}, {}", crate::format_error(&error));
                return Ok(OutputTable::report(format!("\nTo repeat it: {repeat}"), document).failures(vec![failure]));
            }
        }
    }
    ensure!(
        passed > unreached,
        "only {passed} of {} planned crashes have happened: let --drive do the same in each round, with --reset or new ids, \
         and check the names in --at",
        passed + unreached
    );
    let text = format!("The check has passed after {passed} of {} planned crashes.", passed + unreached);
    let document = json!({"passed": passed, "unreached": unreached, "failedCrash": null, "repeat": null});
    Ok(OutputTable::report(text, document))
}
