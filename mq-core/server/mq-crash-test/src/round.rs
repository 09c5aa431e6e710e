//! One round of a crash test, on a broker of its own: drives the service, delivers its messages and timers as the round's scenario
//! says, and runs the check.

use std::collections::BTreeSet;
use std::fmt;
use std::io::ErrorKind;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mq_client::SecurityOptions;
use mq_process::CrashDriver;
use mq_protocol::body::PoppedMessageQuery;
use mq_protocol::topic;
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};
use txn_commands::start_relay;
use txn_sdk::{RelayOptions, TxnRelay};

use crate::broker::RoundBroker;
use crate::hint::{Evidence, ends_in_handler, likely_cause};
use crate::interceptor::{Delivery, DeliveryOrder, Interceptor, Subscription};
use crate::options::{CrashTest, DatabaseOpener};
use crate::pending::{HANDLER_WAIT, WaitGoal};
use crate::plan::{Acknowledgements, Scenario};
use crate::progress::{Observer, Progress};
use crate::service::{OutputTail, ScriptError, ShellCommand, visits_file};
use crate::timers::{Timer, TimerAction, TimerQueue, timers_in};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const SCRIPT_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// One reading can miss work that moves from a half message to its queue, so the broker must be idle for several.
const SETTLED_AFTER: Duration = Duration::from_millis(300);
/// The consumers of one service join within this time of each other.
const JOINED_AFTER: Duration = Duration::from_secs(3);
/// A service that has been idle for this long will not publish, subscribe or crash any more. An outbox waits six seconds for the
/// lease of a crashed process.
const GIVE_UP_AFTER: Duration = Duration::from_secs(10);
/// How long messages wait for the end of `--drive`, which may itself wait for their effect.
const MAX_HOLD: Duration = Duration::from_secs(10);
/// How long a failing check is repeated. The broker cannot see work that waits inside the service.
const CHECK_GRACE_PERIOD: Duration = Duration::from_secs(15);
/// Each kill of a round costs a start of the service.
const MAX_KILLS: usize = 20;
/// Ends a round whose handlers publish in a cycle.
const MAX_DELIVERIES: usize = 500;

/// What a round has observed, if its check has passed.
pub(crate) struct RoundReport {
    pub(crate) subscriptions: BTreeSet<Subscription>,
    /// The subscriptions that have got a message.
    pub(crate) served: BTreeSet<Subscription>,
    /// The points that the service has visited after its last planned crash.
    pub(crate) visits: Vec<String>,
    /// The service has not crashed as planned, for example because it has handled two messages in one batch this time.
    pub(crate) has_missed_crash: bool,
    pub(crate) omissions: BTreeSet<Omission>,
}

/// Why a round has done only a part of its scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Omission {
    HoldExpired,
    KillLimit,
}

impl fmt::Display for Omission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::HoldExpired => {
                write!(
                    f,
                    "--drive did not succeed in the {} s for which its messages were withheld",
                    MAX_HOLD.as_secs()
                )
            }
            Self::KillLimit => write!(f, "it kills the service at most {MAX_KILLS} times"),
        }
    }
}

pub(crate) struct Round<'a> {
    options: &'a CrashTest,
    scenario: &'a Scenario,
    /// The subscriptions of the first round. The broker may not know them while the service starts.
    expected: &'a BTreeSet<Subscription>,
    observer: Observer<'a>,
    relay: Option<TxnRelay>,
    broker: RoundBroker,
    directory: TempDir,
    service_output: OutputTail,
    /// What the test has done to the service, for the report of a failure.
    steps: Vec<String>,
    delivered: Vec<Delivery>,
    kills: usize,
    omissions: BTreeSet<Omission>,
    timers: TimerQueue,
    /// The result of the check before the first timer fired early. Only the first round runs that check.
    check_before_timers: Option<bool>,
}

impl<'a> Round<'a> {
    pub(crate) async fn start(
        options: &'a CrashTest,
        scenario: &'a Scenario,
        expected: &'a BTreeSet<Subscription>,
        observer: Observer<'a>,
    ) -> Result<Self> {
        let interceptor = Interceptor::new(scenario.crashes().is_empty());
        let broker = Box::pin(RoundBroker::start(interceptor, options.timeout)).await;
        let mut round = Self {
            options,
            scenario,
            expected,
            observer,
            relay: None,
            broker: broker.context("cannot start the test's broker")?,
            directory: TempDir::new()?,
            service_output: OutputTail::default(),
            steps: Vec::new(),
            delivered: Vec::new(),
            kills: 0,
            omissions: BTreeSet::new(),
            timers: TimerQueue::default(),
            check_before_timers: None,
        };
        if let Some(reset) = &options.reset {
            let result = round.command("--reset", reset).run(options.timeout).await?;
            result.inspect_err(|error| error.show_output(observer))?;
        }
        // The relay starts after the reset, which may delete the database.
        if let Some(open_database) = &options.database {
            round.relay = Some(Box::pin(round.open_relay(open_database)).await.context("the relay cannot start")?);
        }
        Ok(round)
    }

    async fn open_relay(&self, open_database: &DatabaseOpener) -> Result<TxnRelay> {
        let database = open_database()?;
        let name_servers = self.broker.addresses().name_servers;
        let options = RelayOptions { name_servers, security: Some(SecurityOptions::default()), max_connections: None };
        let relay = start_relay(options, vec![database])?;
        timeout(self.options.timeout, relay.opened()).await.context("the database does not respond")??;
        Ok(relay)
    }

    /// `title` names the round if it fails.
    pub(crate) async fn run(mut self, title: &str) -> Result<RoundReport> {
        let command = self.command("--run", &self.options.run);
        let directory = self.directory.path().to_owned();
        let mut service = command.into_service(directory, self.scenario.crashes(), self.service_output.clone());
        let result = Box::pin(self.play(&mut service)).await;
        // The timelines come first, because the service reads its inbox for them.
        if let Err(error) = &result {
            self.observer.line(format_args!("{title}: FAILED"));
            Box::pin(self.show_failure(error)).await;
        }
        service.kill().await?;
        if let Err(error) = &result {
            self.service_output.show("--run", self.observer);
            if let Some(cause) = likely_cause(self.scenario, self.evidence(error)) {
                self.observer.line(format_args!("\nThe likely cause: {cause}."));
            }
            // This is shown even without a hint, because a check that needs a timer's effect always fails before the timer.
            if self.check_before_timers.is_some() {
                self.observer.notify(Progress::TimersFired);
            }
        }
        if let Some(relay) = self.relay.take() {
            Box::pin(relay.shutdown()).await;
        }
        self.broker.close();
        result
    }

    async fn play(&mut self, service: &mut CrashDriver) -> Result<RoundReport> {
        service.start()?;
        self.drive(service).await?;
        if self.scenario.crashes().is_empty() {
            service.run_during(self.wait_for_first_message()).await?;
        }
        match self.scenario {
            Scenario::InOrder => service.run_during(self.wait_for_consumers()).await?,
            Scenario::Reversed | Scenario::KillInHandler => {}
            Scenario::Twice => {
                self.settle(service).await?;
                self.broker.interceptor.repeat(&self.delivered);
            }
            Scenario::Restart => {
                service.run_during(self.wait_for(WaitGoal::AllRead, SETTLED_AFTER)).await?;
                self.restart(service, Acknowledgements::Keep).await?;
            }
            Scenario::Crashes(_) => self.wait_for_crashes(service).await?,
        }
        self.check(service).await?;
        Ok(RoundReport {
            subscriptions: self.broker.subscriptions().await?,
            served: self.broker.interceptor.served(),
            visits: self.visits(service.crashes())?,
            has_missed_crash: service.has_planned_crash(),
            omissions: self.omissions.clone(),
        })
    }

    /// Runs the script until it succeeds or the service has crashed. Any other failure may mean that the service is still starting.
    async fn drive(&mut self, service: &mut CrashDriver) -> Result<()> {
        let deadline = Instant::now() + self.options.timeout;
        while service.crashes() == 0 {
            let result = service.run_during(self.drive_once()).await?;
            // A request may fail because it needs the effect of a withheld message.
            if self.scenario.waits_for_requests() && self.broker.interceptor.has_withheld_for(MAX_HOLD) {
                self.omissions.insert(Omission::HoldExpired);
                break;
            }
            if result.is_ok() || Instant::now() > deadline {
                return Ok(result?);
            }
            service.run_during(pause(SCRIPT_RETRY_INTERVAL)).await?;
        }
        Ok(())
    }

    /// Runs the script, and meanwhile delivers the messages that need not wait for its end.
    async fn drive_once(&mut self) -> Result<Result<(), ScriptError>> {
        let hold = if self.scenario.waits_for_requests() { MAX_HOLD } else { Duration::ZERO };
        let script = self.command("--drive", &self.options.drive);
        let mut running = Box::pin(script.run(self.options.timeout));
        loop {
            if self.broker.interceptor.has_withheld() && self.broker.interceptor.has_withheld_for(hold) {
                let copy = self.send_next(DeliveryOrder::OldestFirst).await?;
                self.wait_for_attempt(&copy, HANDLER_WAIT).await?;
            }
            if let Ok(result) = timeout(POLL_INTERVAL, &mut running).await {
                return result;
            }
        }
    }

    async fn wait_for_first_message(&self) -> Result<()> {
        let deadline = Instant::now() + GIVE_UP_AFTER;
        while self.broker.message_keys().await?.is_empty() {
            // A row that is still in an outbox fails this wait with its own reason.
            self.wait_for(WaitGoal::AllRead, Duration::ZERO).await?;
            ensure!(
                Instant::now() < deadline,
                "the test's broker has received no message. --drive must publish in each round, and must fail while the \
                 service does not listen yet, as `curl --fail` does. An outbox needs --database. A Rust service must read \
                 NAMESRV_ADDR"
            );
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits until the consumers have joined. A service may have none, so the timeout is no error.
    async fn wait_for_consumers(&self) -> Result<()> {
        let started = Instant::now();
        let mut is_announced = false;
        while self.broker.subscriptions().await?.is_empty() {
            if started.elapsed() > self.options.timeout {
                return Ok(());
            }
            if !is_announced && started.elapsed() > GIVE_UP_AFTER {
                is_announced = true;
                self.observer.line("No consumer has joined yet. The test waits for one until --timeout ends.");
            }
            sleep(POLL_INTERVAL).await;
        }
        self.wait_for(WaitGoal::AllRead, JOINED_AFTER).await
    }

    /// Returns after the last planned crash, or once the service is idle without it.
    async fn wait_for_crashes(&mut self, service: &mut CrashDriver) -> Result<()> {
        loop {
            self.settle(service).await?;
            if !service.has_planned_crash() {
                return Ok(());
            }
            tokio::select! {
                crashed = service.wait_for_crash() => crashed?,
                idle = self.wait_for(WaitGoal::AllHandled, GIVE_UP_AFTER) => return idle,
            }
            service.start()?;
        }
    }

    /// Settles the round, and runs the check until it passes or the grace period ends.
    async fn check(&mut self, service: &mut CrashDriver) -> Result<()> {
        self.settle(service).await?;
        let deadline = Instant::now() + CHECK_GRACE_PERIOD;
        let mut result = service.run_during(self.check_once()).await?;
        if result.is_err() {
            self.observer.line(format_args!(
                "The check of {} fails for now, and is repeated for up to {} s.",
                self.scenario,
                CHECK_GRACE_PERIOD.as_secs()
            ));
        }
        while result.is_err() && Instant::now() < deadline {
            self.settle(service).await?;
            result = service.run_during(self.check_once()).await?;
        }
        Ok(result?)
    }

    async fn check_once(&self) -> Result<Result<(), ScriptError>> {
        self.command("--check", &self.options.check).run(self.options.timeout).await
    }

    /// Delivers all messages, and then the timers one by one. A long timer therefore overtakes no other message.
    async fn settle(&mut self, service: &mut CrashDriver) -> Result<()> {
        loop {
            self.deliver_all(service).await?;
            let mut records = self.broker.read_topic(topic::TIMER).await?;
            records.extend(self.broker.read_topic(topic::SCHEDULE).await?);
            let timers = timers_in(&records, self.broker.delay_levels());
            let Some(timer) = self.timers.next(timers) else { return Ok(()) };
            service.run_during(self.fire(&timer)).await?;
        }
    }

    async fn fire(&mut self, timer: &Timer) -> Result<()> {
        match timer.action(mq_client::now()) {
            TimerAction::Wait(duration) => sleep(duration).await,
            TimerAction::FireEarly if self.options.no_early_timers => {}
            TimerAction::FireEarly => {
                if *self.scenario == Scenario::InOrder && self.check_before_timers.is_none() {
                    self.check_before_timers = Some(self.check_once().await?.is_ok());
                }
                self.steps.push(format!("fired the timer {} early", timer.message));
                self.broker.send(&timer.message).await?;
            }
        }
        Ok(())
    }

    /// Returns when no message is withheld, and each group has handled its messages.
    async fn deliver_all(&mut self, service: &mut CrashDriver) -> Result<()> {
        loop {
            service.run_during(self.wait_for(WaitGoal::AllHandled, SETTLED_AFTER)).await?;
            if !self.broker.interceptor.has_withheld() {
                return Ok(());
            }
            self.deliver_next(service).await?;
        }
    }

    async fn deliver_next(&mut self, service: &mut CrashDriver) -> Result<()> {
        let copy = service.run_during(self.send_next(self.scenario.delivery_order())).await?;
        match self.scenario.kill_timeout() {
            Some(limit) if self.kills < MAX_KILLS => {
                let has_attempted = service.run_during(self.wait_for_attempt(&copy, limit)).await?;
                self.restart(service, self.scenario.acknowledgements(has_attempted)).await?;
            }
            Some(_) => self.omissions.extend([Omission::KillLimit]),
            None => {}
        }
        service.run_during(self.wait_for_attempt(&copy, HANDLER_WAIT)).await?;
        Ok(())
    }

    /// Sends one withheld message to its group, and returns where the copy is.
    async fn send_next(&mut self, order: DeliveryOrder) -> Result<PoppedMessageQuery> {
        ensure!(
            self.delivered.len() < MAX_DELIVERIES,
            "the round has more than {MAX_DELIVERIES} deliveries: let --drive send fewer requests"
        );
        self.wait_for(WaitGoal::AllRead, SETTLED_AFTER).await?;
        let delivery = self.broker.interceptor.take(order).expect("the caller has seen a withheld message");
        let copy = self.broker.deliver(&delivery).await?;
        self.steps.push(format!("delivered {} to group {}", delivery.message, delivery.group));
        self.delivered.push(delivery);
        Ok(copy)
    }

    /// Kills the service, and waits until the new process reads its queues.
    async fn restart(&mut self, service: &mut CrashDriver, acknowledgements: Acknowledgements) -> Result<()> {
        let consumers = self.broker.consumers().await?;
        service.kill().await?;
        self.kills += 1;
        self.steps.push("killed the service".to_owned());
        // The broker must see the closed connections, or a waiting pop of the dead process would take a message.
        sleep(SETTLED_AFTER).await;
        Box::pin(self.broker.unregister(consumers)).await?;
        if acknowledgements == Acknowledgements::Discard {
            Box::pin(self.broker.rewind()).await?;
            self.steps.push("discarded its acknowledgements".to_owned());
        }
        service.start()?;
        service.run_during(self.wait_for(WaitGoal::AllRead, Duration::ZERO)).await
    }

    /// Waits until a handler has succeeded or failed with a copy. Returns false if `limit` ends first.
    async fn wait_for_attempt(&self, copy: &PoppedMessageQuery, limit: Duration) -> Result<bool> {
        let deadline = Instant::now() + limit;
        while !self.broker.has_attempted(copy).await? {
            if Instant::now() > deadline {
                return Ok(false);
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(true)
    }

    /// Waits until a goal has held for this long. A wait for the handlers also ends at a withheld message, which they may need.
    async fn wait_for(&self, goal: WaitGoal, duration: Duration) -> Result<()> {
        let started = Instant::now();
        let mut idle_since = started;
        loop {
            if goal == WaitGoal::AllHandled && self.broker.interceptor.has_withheld() {
                return Ok(());
            }
            let mut pending = Box::pin(self.broker.pending_work(self.expected)).await?;
            let waited = started.elapsed();
            pending.retain(|work| work.kind.delays(goal, waited));
            if let Some(work) = pending.first() {
                let limit = work.kind.limit(self.options.timeout);
                ensure!(waited <= limit, "{} after {} s", work.description, limit.as_secs());
                idle_since = Instant::now();
            } else if idle_since.elapsed() >= duration {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the points that the service has visited after this many crashes.
    fn visits(&self, crashes: usize) -> Result<Vec<String>> {
        match std::fs::read_to_string(visits_file(self.directory.path(), crashes)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            text => Ok(text?.lines().map(str::to_owned).collect()),
        }
    }

    async fn show_failure(&self, error: &anyhow::Error) {
        if let Some(script) = error.downcast_ref::<ScriptError>() {
            script.show_output(self.observer);
        }
        if !self.steps.is_empty() {
            self.observer.line("\nWhat the test did:");
            for step in &self.steps {
                self.observer.line(format_args!("    {step}"));
            }
        }
        // In the other rounds, a timeline would show the test's copies as the service's messages.
        if !self.scenario.crashes().is_empty()
            && let Err(error) = Box::pin(self.broker.show_timelines(self.observer)).await
        {
            self.observer.line(format_args!("Cannot read the timelines of the messages: {error:#}"));
        }
    }

    fn evidence(&self, error: &anyhow::Error) -> Evidence {
        let before_last_crash = self.scenario.crashes().len().saturating_sub(1);
        Evidence {
            has_crashed_in_handler: self.visits(before_last_crash).is_ok_and(|visits| ends_in_handler(&visits)),
            has_failed_check: error.downcast_ref().is_some_and(ScriptError::is_failed_check),
            has_passed_before_timers: self.check_before_timers == Some(true),
            has_reordered: !self.delivered.is_sorted_by_key(|delivery| delivery.log_offset),
            follows_all_rounds: self.options.at.is_none(),
        }
    }

    fn command(&self, flag: &'static str, line: &str) -> ShellCommand {
        ShellCommand { flag, line: line.to_owned(), addresses: self.broker.addresses() }
    }
}

async fn pause(duration: Duration) -> Result<()> {
    sleep(duration).await;
    Ok(())
}
