//! Starts the processes of the ledger, and injects their faults.

use std::collections::HashSet;
use std::path::PathBuf;
use std::process::Command as ProcessCommand;
use std::slice;

use anyhow::{Context, Result, ensure};
use mq_admin::{DeadLetterAction, DeadLetterOutcome};
use mq_lab::group::{connect, succeeded};
use mq_lab::java;
use mq_protocol::body::{self, ConsumerIds, RetryPolicy, SubscriptionGroupConfig, TxnListQuery};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::dead_letter::DeadLetterFilter;
use mq_protocol::header::GetConsumerList;
use mq_test_support::{TIMEOUT, try_eventually_blocking, workspace};
use mq_testkit::child::LoggedChild;
use mq_testkit::multi_broker::{MultiBrokerCluster, MultiBrokerOptions};
use mq_testkit::process::{START_TIMEOUT, is_ready_in};
use mq_testkit::scaling::{self, BROKER_A};

use super::database::{DatabaseLocation, LedgerDatabase, wait_for_writer};
use super::inboxes::DriverConsumer;
use super::outbox::{self, OutboxServices};
use super::service::{self, CONSUMER_GROUP, HALF_MESSAGE_GROUP, OUTAGE, POISONED_ENTRY, PublishMode, ServiceRole};
use super::{TOPIC, timers, topic};
use mq_lab::group::QUICK_CHECKS;

pub(super) const FIRST_QUEUES: u32 = 4;
const MORE_QUEUES: u32 = 7;
const WRITERS: usize = 3;
const SDK_CONSUMERS: usize = 2;
/// The limit of dead letters that the test reads. It expects one, which kills can duplicate a few times.
const MAX_DEAD_LETTERS: u32 = 1_000;
const JAR: &str = "target/java-clients/java-clients.jar";

/// A killed process is started again. The instances of a service are killed in turn.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    /// Kills a writer that sends half messages.
    KillWriter,
    /// Starts the outbox's writers and relays.
    AddOutbox,
    KillDriver,
    /// Kills the outbox's Rust writer and the leading relay program.
    KillRelay,
    /// All brokers are down for a minute, while the outbox's writers continue.
    BrokerOutage,
    /// Starts consumers in Java, Go, Python and TypeScript.
    AddDriverConsumers,
    KillDriverConsumer,
    KillSdkConsumer,
    KillJavaConsumer,
    KillMaster(&'static str),
    AddQueues,
    AddBroker(&'static str),
    /// Drains and removes a broker. Its master and the successor's master are killed during the drain.
    RemoveBroker {
        name: &'static str,
        successor: &'static str,
    },
    /// The consumers' database is down for longer than all retries, and the poisoned entry joins the backlog.
    DatabaseOutage,
}

pub(super) struct JavaDelivery {
    pub(super) broker_name: String,
    pub(super) queue_id: u32,
    pub(super) entry_id: i64,
}

/// Dropping it kills all processes. If the thread panics, it prints their logs.
pub(super) struct Deployment {
    writers: Vec<ServiceProcess>,
    pub(super) outbox: Option<OutboxServices>,
    sdk_consumers: Vec<ServiceProcess>,
    pub(super) driver_consumers: Vec<DriverConsumer>,
    java_consumer: ServiceProcess,
    pub(super) cluster: MultiBrokerCluster,
    /// The brokers that are not removed.
    pub(super) brokers: Vec<&'static str>,
    pub(super) has_removed_broker: bool,
    pub(super) database: LedgerDatabase,
    /// If it has its own server, the writers continue during its outage.
    pub(super) consumer_database: LedgerDatabase,
}

impl Deployment {
    /// `options` describes one replica group. Faults add the others.
    pub(super) fn start(location: DatabaseLocation<'_>, mut options: MultiBrokerOptions) -> Result<Self> {
        let jar = workspace().join(JAR);
        ensure!(
            jar.is_file(),
            "{} is not there: `make -C mq-core/testing/mq-compatibility/clients java` builds it",
            jar.display()
        );
        options.settings.extend(QUICK_CHECKS.lines().map(String::from));
        let cluster = MultiBrokerCluster::start(options)?;
        scaling::put_topic(&cluster, TOPIC, FIRST_QUEUES)?;
        put_group(&cluster, CONSUMER_GROUP)?;
        let directory = cluster.directory();

        let mut java = java::client(directory);
        if let Some(security) = cluster.security() {
            java.envs(security.user_environment(MultiBrokerCluster::USER)).envs([java::tls_variable(&security.ca)]);
        }
        java.arg("-cp").arg(jar).arg("checkback.OrderlyReader").arg(cluster.name_servers()).arg(TOPIC);
        let java_consumer = ServiceProcess::start(java, directory.join("java.log"))?;
        let database = LedgerDatabase::for_writers(location)?;
        let consumer_database = LedgerDatabase::for_consumers(location)?;
        let start = |role: ServiceRole, database: &LedgerDatabase, name: String| {
            let command = service::command(role, &cluster, &[database.url()])?;
            ServiceProcess::start(command, directory.join(format!("{name}.log")))
        };
        let sdk_consumers = (0..SDK_CONSUMERS)
            .map(|number| start(ServiceRole::Consumer, &consumer_database, format!("consumer-{number}")))
            .collect::<Result<Vec<_>>>()?;
        let writers = (0..WRITERS)
            .map(|number| start(ServiceRole::Writer(PublishMode::HalfMessages), &database, format!("writer-{number}")))
            .collect::<Result<Vec<_>>>()?;
        Ok(Self {
            writers,
            outbox: None,
            sdk_consumers,
            driver_consumers: Vec::new(),
            java_consumer,
            cluster,
            brokers: vec![BROKER_A],
            has_removed_broker: false,
            database,
            consumer_database,
        })
    }

    /// Starts the outbox's writers, and a relay program on each of these URLs of the writers' database.
    pub(super) fn start_outbox(&mut self, [first, second]: [&str; 2]) -> Result<()> {
        let relays = [outbox::relay(&self.cluster, first)?, outbox::relay(&self.cluster, second)?];
        self.outbox = Some(OutboxServices::start(&self.cluster, slice::from_ref(&self.database), relays)?);
        Ok(())
    }

    /// Waits for this many further transactions. The outbox's writers alone could commit them, so it also waits for one with
    /// a half message.
    pub(super) fn wait_for_commits(&self, transactions: usize) -> Result<()> {
        self.database.wait_for_commits(transactions)?;
        wait_for_writer(slice::from_ref(&self.database), PublishMode::HalfMessages.writer_name())
    }

    pub(super) fn inject(&mut self, fault: Fault) -> Result<()> {
        let shards = slice::from_ref(&self.database);
        let outbox = self.outbox.as_mut().context("the outbox has not been added");
        match fault {
            Fault::KillWriter => {
                self.writers.rotate_left(1);
                self.writers[0].kill()?;
                self.writers[0].restart()
            }
            Fault::AddOutbox => {
                let url = self.database.url();
                self.start_outbox([&url, &url])
            }
            Fault::KillDriver => outbox?.kill_driver(&self.cluster, shards),
            Fault::KillRelay => outbox?.kill_leading_relay(),
            Fault::BrokerOutage => outbox?.interrupt_brokers(&mut self.cluster, &self.brokers, shards),
            Fault::AddDriverConsumers => {
                self.driver_consumers = DriverConsumer::start_all(&self.cluster, &self.database)?;
                Ok(())
            }
            Fault::KillDriverConsumer => {
                self.driver_consumers.rotate_left(1);
                self.driver_consumers[0].kill(&self.cluster)
            }
            Fault::KillSdkConsumer => self.kill_sdk_consumer(),
            Fault::KillJavaConsumer => {
                wait_for_growth("Java consumes", || Ok(self.java_consumer.log.metadata()?.len()))?;
                self.java_consumer.kill()?;
                self.java_consumer.restart()
            }
            Fault::KillMaster(name) => scaling::fail_over(&mut self.cluster, name),
            Fault::DatabaseOutage => self.interrupt_consumer_database(),
            Fault::AddQueues => scaling::put_topic(&self.cluster, TOPIC, MORE_QUEUES),
            Fault::AddBroker(name) => {
                self.brokers.push(name);
                scaling::add(&mut self.cluster, name)
            }
            Fault::RemoveBroker { name, successor } => {
                timers::send(&self.cluster)?;
                timers::wait_for_all(&self.cluster, &self.brokers)?;
                self.brokers.retain(|other| *other != name);
                self.has_removed_broker = true;
                scaling::remove_under_kills(&mut self.cluster, name, successor)?;
                timers::wait_for_all(&self.cluster, &self.brokers)
            }
        }
    }

    fn interrupt_consumer_database(&self) -> Result<()> {
        // A consumer cannot start without its database, and it joins its group after the start.
        for consumer in &self.sdk_consumers {
            self.wait_for_membership(consumer)?;
        }
        wait_for_growth("the SDK consumes", || self.consumer_database.last_seq("effects"))?;
        self.consumer_database.server().stop()?;
        let earlier: HashSet<_> = self.database.entries()?.iter().map(|entry| entry.id).collect();
        retry("the poisoned entry is committed", || {
            while !self.database.has_entry(POISONED_ENTRY)? {
                mq_bench::block_on(service::write_poisoned_booking(&self.cluster, self.database.url()))?;
            }
            Ok(())
        })?;
        std::thread::sleep(OUTAGE);
        self.consumer_database.server().resume()?;
        // The consumers have to recover by themselves, before a later fault restarts them.
        self.wait_for_dead_letters()?;
        // Under a backlog a retry waits for its turn, so an outage could cost retries without making a dead letter.
        let mut retried = self.consumer_database.retried_effects()?;
        retried.retain(|id| !earlier.contains(id) && !service::fails_once(*id));
        ensure!(retried.is_empty(), "the outage has used retries of the entries {retried:?}");
        self.dismiss_dead_letters()
    }

    /// The poisoned entry holds its account until then.
    fn dismiss_dead_letters(&self) -> Result<()> {
        retry("the dead letters are dismissed", || {
            self.cluster.with_admin(async |admin| {
                let mut letters = Box::pin(admin.dead_letters(CONSUMER_GROUP, DeadLetterFilter::default())).await?;
                while !letters.is_done() {
                    Box::pin(letters.change_next(DeadLetterAction::Dismiss, &mut DeadLetterOutcome::default())).await?;
                }
                Ok(())
            })
        })
    }

    /// Waits until the SDK's consumers have a dead letter, and returns the entry ids of all. A redelivery can repeat one.
    pub(super) fn wait_for_dead_letters(&self) -> Result<HashSet<i64>> {
        retry("the SDK's consumers have a dead letter", || {
            let letters = self.cluster.with_admin(async |admin| {
                Box::pin(admin.newest_dead_letters(CONSUMER_GROUP, MAX_DEAD_LETTERS)).await
            })?;
            ensure!(!letters.is_empty(), "the dead-letter topic is empty");
            letters.iter().map(|letter| letter.json::<i64>().context("the body is no entry id")).collect()
        })
    }

    fn kill_sdk_consumer(&mut self) -> Result<()> {
        self.sdk_consumers.rotate_left(1);
        self.wait_for_membership(&self.sdk_consumers[0])?;
        wait_for_growth("the SDK consumes", || self.consumer_database.last_seq("effects"))?;
        self.sdk_consumers[0].kill()?;
        self.sdk_consumers[0].restart()
    }

    fn wait_for_membership(&self, consumer: &ServiceProcess) -> Result<()> {
        let process_id = consumer.child.id().context("the consumer does not run")?;
        retry("the consumer is a member of its group", || self.client_id(process_id)).map(drop)
    }

    fn client_id(&self, process_id: u32) -> Result<String> {
        let header = GetConsumerList { consumer_group: CONSUMER_GROUP.into() };
        let list = Command::request_with(request::GET_CONSUMER_LIST_BY_GROUP, &header);
        let members: ConsumerIds = body::from_json("members", &self.call_master(self.brokers[0], list)?.body)?;
        let instance = format!("@{process_id}#");
        members.consumer_id_list.into_iter().find(|id| id.contains(&instance)).context("no member has the process id")
    }

    /// Kills all writers, and waits until the outbox is empty and checkbacks have decided the writers' half messages.
    pub(super) fn stop_writing(&mut self) -> Result<()> {
        for writer in &mut self.writers {
            writer.kill()?;
        }
        let idle = &mut self.writers[0];
        idle.command = service::command(ServiceRole::IdleWriter, &self.cluster, &[self.database.url()])?;
        idle.restart()?;
        if let Some(outbox) = &mut self.outbox {
            outbox.stop_writing(&self.cluster, &self.brokers, slice::from_ref(&self.database))?;
        }
        let open = TxnListQuery { group: Some(HALF_MESSAGE_GROUP.to_owned()), ..TxnListQuery::default() };
        topic::wait_for_no_half_message(&self.cluster, &self.brokers, &open)
    }

    fn call_master(&self, name: &str, command: Command) -> Result<Command> {
        succeeded(connect(&self.cluster.operator()?, self.cluster.master(name)?)?.call(command, TIMEOUT)?)
    }

    /// Returns what the Java consumer has handled, in that order. It has no inbox, so this skips redeliveries as one would.
    pub(super) fn java_deliveries(&self) -> Result<Vec<JavaDelivery>> {
        let log = std::fs::read_to_string(&self.java_consumer.log)?;
        let mut inbox = HashSet::new();
        let mut deliveries = Vec::new();
        for line in log.lines() {
            let words: Vec<_> = line.split(' ').collect();
            if let ["read", broker_name, queue_id, message_id, entry_id, "end"] = words[..]
                && inbox.insert((message_id, entry_id))
            {
                let broker_name = broker_name.to_owned();
                deliveries.push(JavaDelivery { broker_name, queue_id: queue_id.parse()?, entry_id: entry_id.parse()? });
            }
        }
        Ok(deliveries)
    }
}

/// Creates a consumer group whose retries take no hours.
pub(super) fn put_group(cluster: &MultiBrokerCluster, name: &str) -> Result<()> {
    let group_retry_policy = RetryPolicy::json_of_intervals(&[service::RETRY_DELAY]);
    let group = SubscriptionGroupConfig { group_name: name.into(), group_retry_policy, ..Default::default() };
    retry("the group is created", || cluster.with_admin(async |admin| Box::pin(admin.put_group(&group)).await))
}

pub(super) fn retry<T>(what: &str, attempt: impl FnMut() -> Result<T>) -> Result<T> {
    Ok(try_eventually_blocking(what, attempt)?)
}

/// Waits for progress, because the kill of an idle consumer would prove nothing.
pub(super) fn wait_for_growth<T: Ord>(what: &str, measure: impl Fn() -> Result<T>) -> Result<()> {
    let before = measure()?;
    Ok(try_eventually_blocking(what, || measure().is_ok_and(|now| now > before))?)
}

/// Dropping it kills it. If the thread panics, it prints its log.
pub(super) struct ServiceProcess {
    command: ProcessCommand,
    log: PathBuf,
    child: LoggedChild,
}

impl ServiceProcess {
    pub(super) fn start(command: ProcessCommand, log: PathBuf) -> Result<Self> {
        let child = LoggedChild::new("a service", log.clone());
        let mut process = Self { command, log, child };
        process.restart()?;
        Ok(process)
    }

    pub(super) fn kill(&mut self) -> Result<()> {
        self.child.kill()
    }

    pub(super) fn restart(&mut self) -> Result<()> {
        self.child.start(&mut self.command, START_TIMEOUT, |skipped_bytes| is_ready_in(&self.log, skipped_bytes))
    }
}

impl Drop for ServiceProcess {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("==== {}\n{}", self.log.display(), self.child.log());
        }
    }
}
