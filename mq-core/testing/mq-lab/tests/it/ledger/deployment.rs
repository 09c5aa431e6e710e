//! Starts the processes of the ledger, and injects their faults.

use std::collections::HashSet;
use std::path::PathBuf;
use std::process::Command as ProcessCommand;

use anyhow::{Context, Result, ensure};
use mq_admin::Admin;
use mq_client::ClientOptions;
use mq_lab::group::{GroupNodeId, GroupOptions, ReplicaGroup, SMALL_FILES, succeeded};
use mq_lab::java;
use mq_protocol::body::{self, ConsumerIds, TxnListQuery, TxnPage};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::{GetConsumerList, UnregisterClient};
use mq_test_support::{BlockingFrameClient, TIMEOUT, workspace};
use mq_testkit::child::LoggedChild;
use mq_testkit::cluster::create_topics;
use mq_testkit::database::DatabaseKind;
use mq_testkit::process::{MqProcess, START_TIMEOUT, is_ready_in};

use super::TOPIC;
use super::database::LedgerDatabase;
use super::service::{self, CONSUMER_GROUP, OUTAGE, POISONED_ENTRY, ServiceRole};
use crate::group::clients::QUICK_CHECKS;

/// A [`ReplicaGroup`] creates its topics with this many queues.
pub(super) const FIRST_QUEUES: u32 = 4;
const MORE_QUEUES: u32 = 7;
pub(super) const SECOND_BROKER: &str = "broker-b";
const WRITERS: usize = 3;
const SDK_CONSUMERS: usize = 2;
/// Kills can repeat the one expected dead letter, but not this often.
const MAX_DEAD_LETTERS: u32 = 1_000;
const JAR: &str = "target/java-clients/java-clients.jar";

/// A killed process is started again. The instances of a service are killed in turn.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    KillWriter,
    KillSdkConsumer,
    KillJavaConsumer,
    KillMaster,
    AddQueues,
    AddBroker,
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
    sdk_consumers: Vec<ServiceProcess>,
    java_consumer: ServiceProcess,
    second_broker: Option<MqProcess>,
    group: ReplicaGroup,
    pub(super) database: LedgerDatabase,
    /// It has its own server, so that the writers continue during its outage.
    pub(super) consumer_database: LedgerDatabase,
}

impl Deployment {
    pub(super) fn start(kind: DatabaseKind) -> Result<Self> {
        let jar = workspace().join(JAR);
        ensure!(jar.is_file(), "{} is not there: `make {JAR}` builds it", jar.display());
        let configuration = &format!("{SMALL_FILES}{QUICK_CHECKS}");
        let options = GroupOptions { name_servers: 1, configuration, topics: &[TOPIC], ..GroupOptions::default() };
        let group = ReplicaGroup::start(tempfile::tempdir()?, &options)?;
        let directory = group.directory.path();

        let mut java = java::client(directory);
        java.arg("-cp").arg(jar).arg("checkback.OrderlyReader").arg(group.name_servers()).arg(TOPIC);
        let java_consumer = ServiceProcess::start(java, directory.join("java.log"))?;
        let database = LedgerDatabase::for_writers(kind)?;
        let consumer_database = LedgerDatabase::for_consumers(kind)?;
        let start = |role: ServiceRole, number: usize| {
            let url = if matches!(role, ServiceRole::Consumer) { consumer_database.url() } else { database.url() };
            let command = service::command(role, &group.name_servers(), &url)?;
            ServiceProcess::start(command, directory.join(format!("{role:?}-{number}.log")))
        };
        let sdk_consumers =
            (0..SDK_CONSUMERS).map(|number| start(ServiceRole::Consumer, number)).collect::<Result<Vec<_>>>()?;
        let writers = (0..WRITERS).map(|number| start(ServiceRole::Writer, number)).collect::<Result<Vec<_>>>()?;
        Ok(Self { writers, sdk_consumers, java_consumer, second_broker: None, group, database, consumer_database })
    }

    /// Waits until the writers have committed this many further transactions.
    pub(super) fn wait_for_commits(&self, transactions: usize) -> Result<()> {
        let seq = self.database.last_seq("entries")?;
        self.group.retry("the writers commit", || {
            let committed = self.database.transactions_after(seq)?;
            ensure!(committed >= transactions, "only {committed} of {transactions} transactions are committed");
            Ok(())
        })
    }

    pub(super) fn inject(&mut self, fault: Fault) -> Result<()> {
        match fault {
            Fault::KillWriter => {
                self.writers.rotate_left(1);
                self.writers[0].child.kill()?;
                self.writers[0].restart()
            }
            Fault::KillSdkConsumer => self.kill_sdk_consumer(),
            Fault::KillJavaConsumer => {
                self.wait_for_growth("Java consumes", || Ok(self.java_consumer.log.metadata()?.len()))?;
                self.java_consumer.child.kill()?;
                self.java_consumer.restart()
            }
            Fault::KillMaster => {
                let master = GroupNodeId::Replica(self.group.in_sync()?);
                self.group.kill(master)?;
                // After an earlier restart, the same replica might lead again.
                self.group.master()?;
                self.group.restart(master)
            }
            Fault::DatabaseOutage => self.interrupt_consumer_database(),
            Fault::AddQueues => self.extend_topic(),
            Fault::AddBroker => {
                let configuration = format!("brokerName={SECOND_BROKER}\n{SMALL_FILES}{QUICK_CHECKS}");
                let name_server = self.group.address(GroupNodeId::NameServer(0));
                let broker = MqProcess::new(self.group.directory.path(), &configuration)?.registered_at(name_server);
                self.second_broker.insert(broker).start()?;
                self.extend_topic()
            }
        }
    }

    fn interrupt_consumer_database(&self) -> Result<()> {
        // A consumer cannot start without its database, and it joins its group after the start.
        for consumer in &self.sdk_consumers {
            self.wait_for_membership(consumer)?;
        }
        self.wait_for_growth("the SDK consumes", || self.consumer_database.last_seq("effects"))?;
        self.consumer_database.server.stop()?;
        self.group.retry("the poisoned entry is committed", || {
            while !self.database.has_entry(POISONED_ENTRY)? {
                mq_bench::block_on(service::write_poisoned_booking(&self.group.name_servers(), &self.database.url()))?;
            }
            Ok(())
        })?;
        std::thread::sleep(OUTAGE);
        self.consumer_database.server.resume()?;
        // The consumers have to recover by themselves, before a later fault restarts them.
        self.wait_for_dead_letters().map(drop)
    }

    /// Waits until the SDK's consumers have a dead letter, and returns the entry ids of all. A redelivery can repeat one.
    pub(super) fn wait_for_dead_letters(&self) -> Result<HashSet<i64>> {
        self.group.retry("the SDK's consumers have a dead letter", || {
            let letters = mq_bench::block_on(async {
                let admin = Admin::new(ClientOptions::new(self.group.name_servers()))?;
                Ok(Box::pin(admin.newest_dead_letters(CONSUMER_GROUP, MAX_DEAD_LETTERS)).await?)
            })?;
            ensure!(!letters.is_empty(), "the dead-letter topic is empty");
            letters.iter().map(|letter| letter.json::<i64>().context("the body is no entry id")).collect()
        })
    }

    fn extend_topic(&self) -> Result<()> {
        mq_bench::block_on(create_topics(&self.group.name_servers(), &[TOPIC], MORE_QUEUES))
    }

    /// Kills a consumer and unregisters it, because its queue locks would otherwise last for 60 s.
    fn kill_sdk_consumer(&mut self) -> Result<()> {
        self.sdk_consumers.rotate_left(1);
        let client_id = self.wait_for_membership(&self.sdk_consumers[0])?;
        self.wait_for_growth("the SDK consumes", || self.consumer_database.last_seq("effects"))?;
        self.sdk_consumers[0].child.kill()?;
        let consumer_group = Some(CONSUMER_GROUP.into());
        let header = UnregisterClient { client_id: client_id.into(), producer_group: None, consumer_group };
        let unregister = Command::request_with(request::UNREGISTER_CLIENT, &header);
        self.group.retry("the consumer is unregistered", || self.call_masters(&unregister))?;
        self.sdk_consumers[0].restart()
    }

    /// Returns the consumer's client id.
    fn wait_for_membership(&self, consumer: &ServiceProcess) -> Result<String> {
        let process_id = consumer.child.id().context("the consumer does not run")?;
        self.group.retry("the consumer is a member of its group", || self.client_id(process_id))
    }

    fn client_id(&self, process_id: u32) -> Result<String> {
        let header = GetConsumerList { consumer_group: CONSUMER_GROUP.into() };
        let list = Command::request_with(request::GET_CONSUMER_LIST_BY_GROUP, &header);
        let members: ConsumerIds = body::from_json("members", &succeeded(self.group.call_master(list)?)?.body)?;
        let instance = format!("@{process_id}#");
        members.consumer_id_list.into_iter().find(|id| id.contains(&instance)).context("no member has the process id")
    }

    /// Waits for progress, because the kill of an idle consumer would prove nothing.
    fn wait_for_growth<T: Ord>(&self, what: &str, measure: impl Fn() -> Result<T>) -> Result<()> {
        let before = measure()?;
        self.group.until(what, || (measure().ok()? > before).then_some(()))
    }

    /// Kills all writers, and waits until checkbacks have decided their half messages. Nothing is published after that.
    pub(super) fn stop_writing(&mut self) -> Result<()> {
        for writer in &mut self.writers {
            writer.child.kill()?;
        }
        let checker = &mut self.writers[0];
        checker.command = service::command(ServiceRole::Checker, &self.group.name_servers(), &self.database.url())?;
        checker.restart()?;
        let list = Command::request(request::TXN_LIST).with_body(body::to_json(&TxnListQuery::default()));
        self.group.retry("no half message is open", || {
            for response in self.call_masters(&list)? {
                let page: TxnPage = body::from_json("page", &response.body)?;
                ensure!(page.rows.is_empty(), "these half messages are open: {:?}", page.rows);
            }
            Ok(())
        })
    }

    fn call_masters(&self, command: &Command) -> Result<Vec<Command>> {
        let mut responses = vec![self.group.call_master(command.clone())?];
        if let Some(second) = &self.second_broker {
            responses.push(BlockingFrameClient::connect(second.broker)?.call(command.clone(), TIMEOUT)?);
        }
        responses.into_iter().map(succeeded).collect()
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

impl Drop for Deployment {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for process in self.writers.iter().chain(&self.sdk_consumers).chain([&self.java_consumer]) {
            eprintln!("==== {}\n{}", process.log.display(), process.child.log());
        }
        if let Some(broker) = &self.second_broker {
            eprintln!("==== {SECOND_BROKER}\n{}", broker.log());
        }
    }
}

struct ServiceProcess {
    command: ProcessCommand,
    log: PathBuf,
    child: LoggedChild,
}

impl ServiceProcess {
    fn start(command: ProcessCommand, log: PathBuf) -> Result<Self> {
        let child = LoggedChild::new("a service", log.clone());
        let mut process = Self { command, log, child };
        process.restart()?;
        Ok(process)
    }

    fn restart(&mut self) -> Result<()> {
        self.child.start(&mut self.command, START_TIMEOUT, |skipped_bytes| is_ready_in(&self.log, skipped_bytes))
    }
}
