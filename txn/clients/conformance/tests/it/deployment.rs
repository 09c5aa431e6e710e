//! What a service needs around it: a broker with its topics, a database and relays. Also reads what the broker has.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::{ControlFlow, Range};

use anyhow::{Context, Result, ensure};
use mq_admin::Admin;
use mq_client::{ClientOptions, Filter, Message, Producer, QueueOffset, ReceivedMessage};
use mq_protocol::body::{HalfMessageRow, SubscriptionGroupConfig, TxnListQuery};
use mq_test_support::{TIMEOUT, equal, eventually};
use mq_testkit::cluster::create_topics;
use mq_testkit::multi_broker::MultiBrokerCluster;
use mq_testkit::process::MqProcess;
use mq_testkit::relay::{RelayProcess, write_shards_config};
use mq_testkit::scaling::put_topic;
use mq_testkit::service::{ServiceOptions, ServiceProcess, Variant};
use tempfile::TempDir;

use super::database::ServiceDatabase;
use super::rust_driver;

pub(super) const GROUP: &str = "orders";
pub(super) const CONSUMER_GROUP: &str = "loyalty";
pub(super) const TOPIC: &str = shop_platform::events::ORDER_EVENTS;
/// The examples publish to this topic.
pub(super) const POINTS_TOPIC: &str = "LOYALTY_POINTS_ADDED";
const QUEUES: u32 = 4;

/// Lines of a broker.conf for tests that wait for checks. A killed producer's half message is checked for a minute.
pub(super) const FREQUENT_CHECKS: &str = "transactionCheckInterval=1000\ntransactionCheckMax=1000\n";

pub(super) struct Deployment {
    pub(super) name_server: String,
    /// The addresses for gRPC clients.
    pub(super) brokers: String,
    /// The user and TLS of services and relays.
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
        let mut deployment = Self::prepare(database, configuration);
        deployment.start_broker().await;
        deployment
    }

    /// Chooses the addresses of a single broker, and does not start it.
    pub(super) fn prepare(database: ServiceDatabase, configuration: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let configuration = format!("{}{configuration}", mq_lab::group::SMALL_FILES);
        let mq = MqProcess::new(directory.path(), &configuration).unwrap();
        let name_server = mq.name_server.to_string();
        let admin = Admin::new(ClientOptions::new(&name_server)).unwrap();
        let brokers = mq.grpc.to_string();
        Self { name_server, brokers, environment: Vec::new(), admin, database, mq: Some(mq), directory }
    }

    /// Starts the prepared broker, and creates the topics and the consumer group.
    pub(super) async fn start_broker(&mut self) {
        self.broker().start().unwrap();
        self.create_topics().await;
        self.create_consumer_group().await;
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
    pub(super) fn in_cluster(database: ServiceDatabase, cluster: &MultiBrokerCluster) -> Self {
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

    pub(super) async fn create_consumer_group(&self) {
        let group = SubscriptionGroupConfig { group_name: CONSUMER_GROUP.into(), ..SubscriptionGroupConfig::default() };
        eventually("the consumer group is created", async || self.admin.put_group(&group).await).await;
    }

    /// Gives the group no retries, so that any delivery that counts as failed shows up as a dead letter.
    pub(super) async fn forbid_retries(&self) {
        self.limit_retries(0).await;
    }

    pub(super) async fn limit_retries(&self, retry_max_times: i32) {
        let group =
            SubscriptionGroupConfig { group_name: CONSUMER_GROUP.into(), retry_max_times, ..Default::default() };
        self.admin.put_group(&group).await.unwrap();
    }

    pub(super) fn broker(&mut self) -> &mut MqProcess {
        self.mq.as_mut().expect("the deployment has its own broker")
    }

    pub(super) async fn driver(&self, variant: Variant) -> ServiceProcess {
        let command = match variant.language {
            "rust" => rust_driver::command(self, variant),
            _ => variant.driver(&self.options(), TOPIC),
        };
        ServiceProcess::start(command).await
    }

    /// Starts a driver whose `command` consumes as [`CONSUMER_GROUP`].
    pub(super) async fn consumer(&self, variant: Variant, command: &str) -> ServiceProcess {
        let mut service = self.driver(variant).await;
        assert_eq!(service.run(command, CONSUMER_GROUP).await, "done");
        service
    }

    /// Starts the example of the variant's language.
    pub(super) async fn example(&self, variant: Variant) -> ServiceProcess {
        ServiceProcess::start(variant.example(&self.options(), CONSUMER_GROUP)).await
    }

    pub(super) fn options(&self) -> ServiceOptions<'_> {
        let Self { database, brokers, environment, .. } = self;
        ServiceOptions { database: database.service_url(), group: GROUP, brokers, environment }
    }

    /// Prepares a relay that creates its tables, and does not start it.
    pub(super) fn relay_of(&self, database: &ServiceDatabase) -> RelayProcess {
        self.relay_with(database, &["--create-tables"])
    }

    /// Prepares a relay of the group. It is given no consumer groups.
    pub(super) fn relay_with(&self, database: &ServiceDatabase, flags: &[&str]) -> RelayProcess {
        let mut arguments = vec!["--group", GROUP, "--database", &database.url, "--namesrv", &self.name_server];
        arguments.extend_from_slice(flags);
        RelayProcess::new(self.directory.path(), &arguments).unwrap().with_environment(&self.environment)
    }

    /// Prepares one relay of the group for databases that have their tables.
    pub(super) fn relay_of_shards(&self, shards: &[&ServiceDatabase]) -> RelayProcess {
        let urls: Vec<_> = shards.iter().map(|shard| shard.url.clone()).collect();
        let file = write_shards_config(self.directory.path(), GROUP, &urls).unwrap();
        let arguments = ["--config", &file, "--namesrv", &self.name_server];
        RelayProcess::new(self.directory.path(), &arguments).unwrap().with_environment(&self.environment)
    }

    pub(super) fn start_relay(&self) -> RelayProcess {
        let mut relay = self.relay_of(&self.database);
        relay.start().unwrap();
        relay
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

    /// Returns the bodies of the topic's messages that begin with `prefix`. Panics unless they are in one queue.
    pub(super) async fn ordered_bodies(&self, topic: &str, prefix: &str) -> Vec<String> {
        let mut messages = self.messages(topic).await.unwrap();
        messages.retain(|message| message.body.starts_with(prefix.as_bytes()));
        assert!(messages.iter().all(|message| message.queue == messages[0].queue), "they are in several queues");
        messages.iter().map(|message| String::from_utf8_lossy(&message.body).into_owned()).collect()
    }

    /// Waits until the dead letters of [`CONSUMER_GROUP`] have exactly these bodies, which must be sorted.
    pub(super) async fn wait_for_dead_letters(&self, expected: &[&str]) {
        eventually("the dead letters are the expected ones", async || {
            // Their topic does not exist before the first one.
            let letters = self.admin.newest_dead_letters(CONSUMER_GROUP, 32).await.unwrap_or_default();
            let bodies =
                BTreeSet::from_iter(letters.iter().map(|letter| String::from_utf8_lossy(&letter.body).into_owned()));
            equal(Vec::from_iter(bodies), expected)
        })
        .await;
    }

    pub(super) async fn open_half_messages(&self) -> Result<Vec<HalfMessageRow>> {
        self.half_messages(&TxnListQuery::default()).await
    }

    /// Panics if a half message is parked, because waiting would not change that.
    pub(super) async fn ensure_none_parked(&self) -> Result<()> {
        let parked = self.half_messages(&TxnListQuery { parked: true, ..TxnListQuery::default() }).await?;
        assert!(parked.is_empty(), "these half messages are parked: {parked:#?}");
        Ok(())
    }

    /// Fails unless the outbox is empty and every half message has its verdict.
    pub(super) async fn ensure_all_decided(&self) -> Result<()> {
        // A relay sends a row's half message before it deletes the row, so this order misses no message.
        let waiting = self.database.outbox_keys().await;
        ensure!(waiting.is_empty(), "these rows of the outbox wait: {waiting:?}");
        let open: Vec<String> = self.open_half_messages().await?.into_iter().map(|half| half.keys).collect();
        self.ensure_none_parked().await?;
        ensure!(open.is_empty(), "these half messages are open: {open:?}");
        Ok(())
    }

    async fn half_messages(&self, query: &TxnListQuery) -> Result<Vec<HalfMessageRow>> {
        let masters = self.admin.masters().await?;
        let master = masters.first().context("no master is known")?;
        Ok(self.admin.transactions(master, query).await?.rows)
    }
}

impl Drop for Deployment {
    fn drop(&mut self) {
        if let Some(mq) = self.mq.as_ref().filter(|_| std::thread::panicking()) {
            eprintln!("==== mq\n{}", mq.log());
        }
    }
}
