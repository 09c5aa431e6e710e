//! One round of a crash test, on a broker of its own: drives the service, waits until it has recovered, and runs the check. Then
//! it delivers each message again, and runs the check once more.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use mq_admin::{Admin, OffsetResetTarget};
use mq_client::{ClientOptions, Filter, QueueOffset, SecurityOptions, UnixMillis};
use mq_embedded::TestBroker;
use mq_process::CrashDriver;
use mq_protocol::body::TxnListQuery;
use mq_protocol::topic;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::CrashTestOptions;
use super::plan::CrashSequence;
use super::service::{OutputTail, ScriptError, ShellCommand, visits_file};
use crate::admin;
use crate::banner::print_line;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const SCRIPT_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// One reading can miss work that moves from a half message to its queue, so the broker must be idle for several.
const SETTLED_AFTER: Duration = Duration::from_millis(300);
/// A consumer that has started before its topic existed looks for it again within this time.
const JOINED_AFTER: Duration = Duration::from_secs(3);
/// A service that has been idle for this long will not reach its crash point. An outbox waits six seconds for the lease of a
/// crashed process.
const UNREACHED_AFTER: Duration = Duration::from_secs(10);
/// How long a failing check is repeated. The broker cannot see work that waits inside the service, such as rows of an outbox.
const CHECK_GRACE_PERIOD: Duration = Duration::from_secs(15);
/// The limit of keys whose timelines a failure shows.
const MAX_TIMELINES: usize = 5;

/// Consumer groups with their topics.
pub(super) type Subscriptions = Vec<(String, String)>;

pub(super) enum RoundResult {
    /// It has the points that the service has visited after its last crash.
    Passed { recovery_visits: Vec<String> },
    /// The service has not crashed as planned, for example because it has handled two messages in one batch this time.
    Unreached,
}

pub(super) struct Round<'a> {
    options: &'a CrashTestOptions,
    /// Those of the round without a crash. The broker may not know them while the service restarts.
    subscriptions: Subscriptions,
    admin: Admin,
    broker: TestBroker,
    directory: TempDir,
    service_output: OutputTail,
}

impl<'a> Round<'a> {
    pub(super) async fn start(options: &'a CrashTestOptions, subscriptions: Subscriptions) -> Result<Self> {
        let broker = TestBroker::start().await.context("cannot start the test's broker")?;
        let client = ClientOptions { request_timeout: options.timeout, ..ClientOptions::new(broker.name_servers()) };
        let admin = Admin::new(client.security(SecurityOptions::default()))?;
        let directory = TempDir::new()?;
        let round = Self { options, subscriptions, admin, broker, directory, service_output: OutputTail::default() };
        if let Some(reset) = &options.reset {
            round.command("--reset", reset).run(options.timeout).await?.inspect_err(ScriptError::print_output)?;
        }
        Ok(round)
    }

    /// Runs the service without a crash. Returns the points that it has visited, and what it consumes.
    pub(super) async fn learn(self) -> Result<(Vec<String>, Subscriptions)> {
        let mut service = self.service(&CrashSequence::default());
        let result = Box::pin(self.learn_from(&mut service)).await;
        self.finish("Without a crash", service, result).await
    }

    /// `title` names the round if it fails.
    pub(super) async fn crash(self, title: &str, crashes: &CrashSequence) -> Result<RoundResult> {
        let mut service = self.service(crashes);
        let result = Box::pin(self.crash_and_check(&mut service)).await;
        self.finish(title, service, result).await
    }

    async fn learn_from(&self, service: &mut CrashDriver) -> Result<(Vec<String>, Subscriptions)> {
        service.start()?;
        self.drive(service).await?;
        service.run_during(self.wait_for_first_visit()).await?;
        // Nothing says yet which consumers have to join, so this round is patient.
        service.run_during(self.check(self.options.timeout)).await?;
        service.run_during(self.wait_until_idle(JOINED_AFTER)).await?;
        let visits = self.visits(0)?;
        ensure!(
            !self.admin.user_topics().await?.is_empty(),
            "the service has not used the test's broker: let it read the address from NAMESRV_ADDR"
        );
        let subscriptions = self.current_subscriptions().await?;
        self.deliver_again_and_check(service, &subscriptions).await?;
        Ok((visits, subscriptions))
    }

    async fn crash_and_check(&self, service: &mut CrashDriver) -> Result<RoundResult> {
        service.start()?;
        self.drive(service).await?;
        while service.has_planned_crash() {
            tokio::select! {
                crashed = service.wait_for_crash() => crashed?,
                idle = self.wait_until_idle(UNREACHED_AFTER) => {
                    idle?;
                    service.run_during(self.check(CHECK_GRACE_PERIOD)).await?;
                    return Ok(RoundResult::Unreached);
                }
            }
            service.start()?;
        }
        service.run_during(self.check(CHECK_GRACE_PERIOD)).await?;
        let recovery_visits = self.visits(service.crashes())?;
        self.deliver_again_and_check(service, &self.current_subscriptions().await?).await?;
        Ok(RoundResult::Passed { recovery_visits })
    }

    /// Ends the round. After a failure it first prints the timelines, for which the service reads its inbox.
    async fn finish<T>(&self, title: &str, mut service: CrashDriver, result: Result<T>) -> Result<T> {
        if let Err(error) = &result {
            print_line(format_args!("{title}: FAILED"));
            if let Some(script) = error.downcast_ref::<ScriptError>() {
                script.print_output();
            }
            if !self.visits(0)?.is_empty()
                && let Err(error) = Box::pin(self.print_timelines()).await
            {
                print_line(format_args!("Cannot read the timelines of the messages: {error:#}"));
            }
        }
        service.kill().await?;
        if result.is_err() {
            self.service_output.print("--run");
        }
        self.admin.client().close();
        result
    }

    /// Runs the script until it succeeds or the service has crashed. Any other failure may mean that the service is still starting.
    async fn drive(&self, service: &mut CrashDriver) -> Result<()> {
        let deadline = Instant::now() + self.options.timeout;
        let script = self.command("--drive", &self.options.drive);
        while service.crashes() == 0 {
            let result = service.run_during(script.run(self.options.timeout)).await?;
            if result.is_ok() || Instant::now() > deadline {
                return Ok(result?);
            }
            let pause = async {
                sleep(SCRIPT_RETRY_INTERVAL).await;
                anyhow::Ok(())
            };
            service.run_during(pause).await?;
        }
        Ok(())
    }

    async fn wait_for_first_visit(&self) -> Result<()> {
        let deadline = Instant::now() + UNREACHED_AFTER;
        while self.visits(0)?.is_empty() {
            if Instant::now() > deadline {
                ensure!(
                    visits_file(self.directory.path(), 0).exists(),
                    "the service has no crash points: build it with `cargo build --features txn-sdk/failpoints`"
                );
                bail!(
                    "--drive has reached no crash point: let it send a request that publishes a message, and let it fail \
                     while the service does not listen yet, as `curl --fail` does"
                );
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits until the broker is idle, and runs the check until it passes or the grace period ends.
    async fn check(&self, grace_period: Duration) -> Result<()> {
        self.wait_until_idle(SETTLED_AFTER).await?;
        let deadline = Instant::now() + grace_period;
        let mut is_repeated = false;
        loop {
            let result = self.command("--check", &self.options.check).run(self.options.timeout).await?;
            if result.is_ok() || Instant::now() > deadline {
                return Ok(result?);
            }
            if !is_repeated {
                print_line(format_args!(
                    "The check fails for now, and is repeated for up to {} s.",
                    grace_period.as_secs()
                ));
                is_repeated = true;
            }
            self.wait_until_idle(SETTLED_AFTER).await?;
        }
    }

    async fn deliver_again_and_check(&self, service: &mut CrashDriver, subscriptions: &Subscriptions) -> Result<()> {
        service.run_during(self.wait_until_idle(SETTLED_AFTER)).await?;
        // A running consumer could commit its old offsets over the reset ones.
        service.kill().await?;
        let topics = self.admin.user_topics().await?;
        for (group, topic) in subscriptions.iter().filter(|(_, topic)| topics.contains(topic)) {
            self.admin.reset(group, topic, OffsetResetTarget::Time(UnixMillis(0))).await?;
        }
        service.start()?;
        service.run_during(self.check(CHECK_GRACE_PERIOD)).await.context("when each message was delivered again")
    }

    /// Waits until nothing has been pending for this long.
    async fn wait_until_idle(&self, duration: Duration) -> Result<()> {
        let started = Instant::now();
        let mut idle_since = started;
        loop {
            match Box::pin(self.pending_work()).await? {
                None if idle_since.elapsed() >= duration => return Ok(()),
                None => {}
                Some(work) if started.elapsed() > self.options.timeout => {
                    bail!("{work} after {} s", self.options.timeout.as_secs());
                }
                Some(_) => idle_since = Instant::now(),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Describes something that the broker still waits for. A delayed message does not count. Fails for a dead letter, because
    /// only an operator would deliver it.
    async fn pending_work(&self) -> Result<Option<String>> {
        for broker in self.admin.masters().await? {
            if let Some(dead) = self.admin.dead_letters(&broker).await?.iter().find(|dead| dead.count > 0) {
                bail!("group {} has a dead letter", dead.group);
            }
            if let Some(half) = self.admin.transactions(&broker, &TxnListQuery::default()).await?.rows.first() {
                return Ok(Some(format!("a half message of group {} still has no verdict", half.group)));
            }
        }
        let behind = self.admin.lags(&self.subscriptions).await?.into_iter().find(|lag| lag.messages > 0);
        Ok(behind.map(|lag| format!("group {} still has not handled all messages of {}", lag.group, lag.topic)))
    }

    async fn current_subscriptions(&self) -> Result<Subscriptions> {
        Ok(self.admin.lags(&self.subscriptions).await?.into_iter().map(|lag| (lag.group, lag.topic)).collect())
    }

    /// Returns the points that the service has visited after this many crashes.
    fn visits(&self, crashes: usize) -> Result<Vec<String>> {
        match std::fs::read_to_string(visits_file(self.directory.path(), crashes)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            text => Ok(text?.lines().map(str::to_owned).collect()),
        }
    }

    async fn print_timelines(&self) -> Result<()> {
        let mut keys = BTreeSet::new();
        // A message that was rolled back is only in the half topic.
        for name in self.admin.user_topics().await?.into_iter().chain([topic::HALF.to_owned()]) {
            for queue in self.admin.readable_queues(&name).await? {
                let add_key = |message: mq_client::ReceivedMessage| {
                    keys.insert(message.keys().next().unwrap_or(&message.message_id).to_owned());
                    ControlFlow::Continue(())
                };
                self.admin.scan(&queue, QueueOffset(0), &Filter::all(), u32::MAX, add_key).await?;
            }
        }
        if keys.is_empty() {
            print_line("\nThe broker at NAMESRV_ADDR has received no message, not even a half message.");
        } else {
            print_line(
                "\nA timeline has only what is stored. It does not show a run of a handler that the crash has ended.",
            );
        }
        for key in keys.iter().take(MAX_TIMELINES) {
            print_line(format_args!("\nThe timeline of {key}:"));
            admin::print_timeline(&self.admin.explain(key, None).await?);
        }
        if keys.len() > MAX_TIMELINES {
            print_line(format_args!("\n{} more keys have a timeline.", keys.len() - MAX_TIMELINES));
        }
        Ok(())
    }

    fn command(&self, flag: &'static str, line: &str) -> ShellCommand {
        ShellCommand { flag, line: line.to_owned(), name_servers: self.broker.name_servers() }
    }

    fn service(&self, crashes: &CrashSequence) -> CrashDriver {
        let command = self.command("--run", &self.options.run);
        command.into_service(self.directory.path().to_owned(), crashes, self.service_output.clone())
    }
}
