//! What a service needs around it: a broker with its topics, a database and checkers. Also reads what the broker has.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::{ControlFlow, Range};

use anyhow::{Result, ensure};
use mq_admin::Admin;
use mq_client::{ClientOptions, Filter, Message, Producer, QueueOffset, ReceivedMessage};
use mq_protocol::body::{HalfMessageRow, SubscriptionGroupConfig, TxnListQuery};
use mq_test_support::{TIMEOUT, eventually};
use mq_testkit::checker::{CheckerProcess, write_shards_config};
use mq_testkit::cluster::create_topics;
use mq_testkit::names::NamesCluster;
use mq_testkit::process::MqProcess;
use mq_testkit::scaling::put_topic;
use mq_testkit::service::{RUST, ServiceOptions, ServiceProcess, Variant};
use tempfile::TempDir;

use super::database::ServiceDatabase;
use super::rust_driver;

pub(super) const GROUP: &str = "orders";
pub(super) const CONSUMER_GROUP: &str = "loyalty";
pub(super) const TOPIC: &str = shop_platform::events::ORDER_EVENTS;
/// The examples publish to this topic.
pub(super) const POINTS_TOPIC: &str = "LOYALTY_POINTS_ADDED";
const QUEUES: u32 = 4;

/// Lines of a broker.conf for tests that wait for repeated checks.
pub(super) const FREQUENT_CHECKS: &str = "transactionCheckInterval=1000\ntransactionCheckMax=3\n";
/// More checks than [`FREQUENT_CHECKS`] allows.
const MANY_CHECKS: usize = 4;

pub(super) struct Deployment {
    pub(super) name_server: String,
    /// The addresses for gRPC clients.
    pub(super) brokers: String,
    /// The user and TLS of services and checkers.
    pub(super) environment: Vec<(&'static str, String)>,
    pub(super) admin: Admin,
    pub(super) database: ServiceDatabase,
    /// `None` if the test owns the brokers.
    mq: Option<MqProcess>,
    directory: TempDir,
}

impl Deployment {
    /// Starts a single broker. `configuration` has lines of its broker.conf.
    pub(super) async fn start(database: ServiceDatabase, configuration: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let configuration = format!("{}{configuration}", mq_lab::group::SMALL_FILES);
        let mut mq = MqProcess::new(directory.path(), &configuration).unwrap();
        mq.start().unwrap();
        let name_server = mq.name_server.to_string();
        let admin = Admin::new(ClientOptions::new(&name_server)).unwrap();
        let deployment = Self {
            name_server,
            brokers: mq.grpc.to_string(),
            environment: Vec::new(),
            admin,
            database,
            mq: Some(mq),
            directory,
        };
        deployment.create_topics().await;
        deployment.create_consumer_group().await;
        deployment
    }

    /// Uses brokers that run already. It creates no consumer group.
    pub(super) async fn at(database: ServiceDatabase, name_server: SocketAddr, broker: SocketAddr) -> Self {
        let name_server = name_server.to_string();
        let admin = Admin::new(ClientOptions::new(&name_server)).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let deployment = Self {
            name_server,
            brokers: broker.to_string(),
            environment: Vec::new(),
            admin,
            database,
            mq: None,
            directory,
        };
        deployment.create_topics().await;
        deployment
    }

    /// Uses a running cluster, which may have users and TLS. It creates no consumer group.
    pub(super) fn in_cluster(database: ServiceDatabase, cluster: &NamesCluster) -> Self {
        put_topic(cluster, TOPIC, QUEUES).unwrap();
        let name_server = cluster.name_servers();
        let admin = Admin::new(ClientOptions::new(&name_server).security(cluster.operator().unwrap())).unwrap();
        let environment = cluster.user_environment();
        let directory = tempfile::tempdir().unwrap();
        Self { name_server, brokers: cluster.brokers(), environment, admin, database, mq: None, directory }
    }

    async fn create_topics(&self) {
        create_topics(&self.name_server, &[TOPIC, POINTS_TOPIC], QUEUES).await.unwrap();
        for topic in [TOPIC, POINTS_TOPIC] {
            eventually("the topic has a route", async || self.admin.route(topic).await).await;
        }
    }

    async fn create_consumer_group(&self) {
        let group = SubscriptionGroupConfig { group_name: CONSUMER_GROUP.into(), ..SubscriptionGroupConfig::default() };
        eventually("the consumer group is created", async || self.admin.put_group(&group).await).await;
    }

    /// Gives the group no retries, so that any delivery that counts as failed shows up as a dead letter.
    pub(super) async fn forbid_retries(&self) {
        let group =
            SubscriptionGroupConfig { group_name: CONSUMER_GROUP.into(), retry_max_times: 0, ..Default::default() };
        self.admin.put_group(&group).await.unwrap();
    }

    pub(super) fn broker(&mut self) -> &mut MqProcess {
        self.mq.as_mut().expect("the deployment has started its own broker")
    }

    pub(super) async fn driver(&self, variant: Variant) -> ServiceProcess {
        let command = if variant == RUST { rust_driver::command(self) } else { variant.driver(&self.options(), TOPIC) };
        ServiceProcess::start(command).await
    }

    /// Starts the example of the variant's language.
    pub(super) async fn example(&self, variant: Variant) -> ServiceProcess {
        ServiceProcess::start(variant.example(&self.options(), CONSUMER_GROUP)).await
    }

    fn options(&self) -> ServiceOptions<'_> {
        let Self { database, brokers, name_server, environment, .. } = self;
        ServiceOptions { database: &database.proxy.url, group: GROUP, brokers, name_servers: name_server, environment }
    }

    /// Prepares a checker that creates its tables, and does not start it.
    pub(super) fn checker_of(&self, database: &ServiceDatabase) -> CheckerProcess {
        self.checker_with(database, &["--create-tables"])
    }

    /// Prepares a checker of the group. It is given neither topics nor consumer groups.
    pub(super) fn checker_with(&self, database: &ServiceDatabase, flags: &[&str]) -> CheckerProcess {
        let mut arguments = vec!["--group", GROUP, "--database", &database.url, "--nameserver", &self.name_server];
        arguments.extend_from_slice(flags);
        CheckerProcess::new(self.directory.path(), &arguments).unwrap().with_environment(&self.environment)
    }

    /// Prepares one checker of the group for databases that have their tables.
    pub(super) fn checker_of_shards(&self, shards: &[&ServiceDatabase]) -> CheckerProcess {
        let urls: Vec<_> = shards.iter().map(|shard| shard.url.clone()).collect();
        let file = write_shards_config(self.directory.path(), GROUP, &urls).unwrap();
        let arguments = ["--config", &file, "--nameserver", &self.name_server];
        CheckerProcess::new(self.directory.path(), &arguments).unwrap().with_environment(&self.environment)
    }

    pub(super) fn start_checker(&self) -> CheckerProcess {
        let mut checker = self.checker_of(&self.database);
        checker.start().unwrap();
        checker
    }

    /// Sends every message of a topic to the same queue.
    pub(super) async fn send(&self, message: Message) {
        let producer = Producer::builder(&self.name_server).send_timeout(TIMEOUT).build().await.unwrap();
        producer.send_by_hash(message, "one queue").await.unwrap();
        producer.close().await;
    }

    /// Spreads one message for each number over all queues. `test` tells a driver's handler what to do.
    pub(super) async fn send_numbers(&self, numbers: Range<usize>, test: Option<&'static str>) {
        let producer = Producer::builder(&self.name_server).send_timeout(TIMEOUT).build().await.unwrap();
        for number in numbers {
            let mut message = Message::new(TOPIC, number.to_string());
            if let Some(test) = test {
                message = message.property("test", test);
            }
            producer.send(message).await.unwrap();
        }
        producer.close().await;
    }

    pub(super) async fn messages(&self, topic: &str) -> Result<Vec<ReceivedMessage>> {
        let mut messages = Vec::new();
        for queue in self.admin.readable_queues(topic).await? {
            let collect = |message| {
                messages.push(message);
                ControlFlow::Continue(())
            };
            self.admin.scan(&queue, QueueOffset(0), &Filter::all(), u32::MAX, collect).await?;
        }
        Ok(messages)
    }

    /// Waits until the topic has a message with this key.
    pub(super) async fn wait_for_message(&self, topic: &str, key: &str) -> ReceivedMessage {
        eventually(format!("{key} is published"), async || {
            let messages = self.messages(topic).await.ok()?;
            messages.into_iter().find(|message| message.keys().any(|its_key| its_key == key))
        })
        .await
    }

    /// Waits until an open half message has outlasted more checks than `transactionCheckMax`. Each check plans the next one.
    pub(super) async fn wait_for_many_checks(&self, key: &str) {
        let mut planned_times = BTreeSet::new();
        eventually(format!("{key} is checked {MANY_CHECKS} times"), async || {
            self.ensure_none_parked().await?;
            let open = self.open_half_messages().await?;
            planned_times.extend(open.iter().filter(|half| half.keys == key).filter_map(|half| half.next_check_at));
            ensure!(planned_times.len() > MANY_CHECKS, "checks were planned for {planned_times:?}");
            anyhow::Ok(())
        })
        .await;
    }

    pub(super) async fn open_half_messages(&self) -> Result<Vec<HalfMessageRow>> {
        self.half_messages(&TxnListQuery::default()).await
    }

    /// Panics if a half message is parked, because waiting would not change that.
    async fn ensure_none_parked(&self) -> Result<()> {
        let parked = self.half_messages(&TxnListQuery { parked: true, ..TxnListQuery::default() }).await?;
        assert!(parked.is_empty(), "these half messages are parked: {parked:#?}");
        Ok(())
    }

    /// Fails unless every half message has its verdict.
    pub(super) async fn ensure_all_decided(&self) -> Result<()> {
        let open: Vec<String> = self.open_half_messages().await?.into_iter().map(|half| half.keys).collect();
        self.ensure_none_parked().await?;
        ensure!(open.is_empty(), "these half messages are open: {open:?}");
        Ok(())
    }

    async fn half_messages(&self, query: &TxnListQuery) -> Result<Vec<HalfMessageRow>> {
        let masters = self.admin.masters().await?;
        Ok(self.admin.transactions(&masters[0], query).await?.rows)
    }
}

impl Drop for Deployment {
    fn drop(&mut self) {
        if let Some(mq) = self.mq.as_ref().filter(|_| std::thread::panicking()) {
            eprintln!("==== mq\n{}", mq.log());
        }
    }
}
