//! A database with an outbox beside a real broker, and the SQL that a service in any language runs there.

use std::ops::ControlFlow;

use anyhow::ensure;
use mq_admin::{Admin, TopicSettings};
use mq_client::{ClientOptions, Filter, Message, Producer, QueueOffset, property};
use mq_embedded::{Cluster, ClusterOptions, FAST};
use mq_test_support::{equal, eventually};
use txn_sdk::{
    Credentials, DEFAULT_GROUP, MarkerStore, PublishMode, ReceivedMessage, RelayDatabaseOptions, SecurityOptions,
    TlsConnector, TransactionId, TxnProducer, TxnRelay, migrations,
};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase},
    producer::LONG,
};

pub(crate) const TOPIC: &str = "ORDER_PAID";
/// The Super user that a cluster with users must have.
pub(crate) const ADMIN: &str = "admin";
pub(crate) const SECRET: &str = "the-secret-of-this-test";
/// Counts the leases that their relays have not released.
pub(crate) const LEASES: &str = "SELECT count(*) FROM checkback_lease WHERE until_ms > 0";
pub(crate) const MARKERS: &str = "SELECT count(*) FROM checkback_marker WHERE state = 1";
pub(crate) const REJECTED_ROWS: &str = "SELECT count(*) FROM checkback_outbox WHERE state = 'rejected'";

pub(crate) struct OutboxFixture {
    pub(crate) cluster: Cluster,
    pub(crate) database: ScratchDatabase,
    pub(crate) admin: Admin,
}

impl OutboxFixture {
    pub(crate) async fn start(engine: DatabaseEngine) -> Self {
        Self::start_with(Box::pin(ScratchDatabase::with_orders(engine)).await, ClusterOptions::default()).await
    }

    /// Creates the tables and [`TOPIC`]. No relay has run yet.
    pub(crate) async fn start_with(database: ScratchDatabase, options: ClusterOptions) -> Self {
        create_tables(&database).await;
        let has_users = options.users.is_some();
        let configuration = format!("{FAST}transactionCheckMax=10000\n{}", options.configuration);
        let cluster = Box::pin(Cluster::start(ClusterOptions { configuration, ..options })).await.unwrap();
        let security = if has_users { security_of(&cluster, ADMIN) } else { SecurityOptions::default() };
        let admin = Admin::new(ClientOptions::new(cluster.name_servers()).security(security)).unwrap();
        let fixture = Self { cluster, database, admin };
        fixture.create_topic(TOPIC).await;
        fixture
    }

    pub(crate) async fn create_topic(&self, topic: &str) {
        let create = async || Box::pin(self.admin.create_topic(topic, TopicSettings::with_queues(4))).await;
        eventually("the topic is created", create).await;
    }

    /// Starts a second broker, which also has four queues of [`TOPIC`].
    pub(crate) async fn add_broker(&self) -> Cluster {
        let starting = Cluster::start_with(ClusterOptions::fast(), None, |config| {
            config.broker_name = "broker-b".into();
            config.name_servers = vec![self.cluster.name_servers()];
        });
        let second = Box::pin(starting).await.unwrap();
        self.create_topic(TOPIC).await;
        eventually("the topic is on both brokers", async || {
            Box::pin(self.admin.readable_queues(TOPIC)).await.is_ok_and(|queues| queues.len() == 8)
        })
        .await;
        second
    }

    pub(crate) async fn relay<D: TestDatabase>(&self) -> TxnRelay {
        self.relay_on(self.database.open::<D>().await, RelayDatabaseOptions::default()).await
    }

    pub(crate) async fn relay_on<D: TestDatabase>(&self, pool: D, options: RelayDatabaseOptions) -> TxnRelay {
        Box::pin(TxnRelay::start(&self.cluster.name_servers(), pool, options)).await.unwrap()
    }

    /// Builds a producer of the group that a plain INSERT has by default.
    pub(crate) async fn producer<D: TestDatabase>(&self, mode: PublishMode) -> TxnProducer<D> {
        let builder = TxnProducer::builder(self.cluster.name_servers()).group(DEFAULT_GROUP).topics([TOPIC]);
        let builder = builder.database(self.database.open::<D>().await);
        let builder = if mode == PublishMode::Outbox { builder.outbox() } else { builder.send_timeout(LONG) };
        Box::pin(builder.build()).await.unwrap()
    }

    /// Sends a half message as a relay does, and no verdict.
    pub(crate) async fn abandon_half(&self, id: TransactionId, markers: &MarkerStore, body: &'static str) {
        let sender = Producer::builder(self.cluster.name_servers()).group(DEFAULT_GROUP).send_timeout(LONG);
        let sender = sender.build().await.unwrap();
        let half = Message::new(TOPIC, body)
            .property(property::SDK_TRANSACTION, id.to_string())
            .property(property::SDK_DATABASE, markers.database_name())
            .property(property::SDK_OUTBOX_TRANSACTION, body);
        Box::pin(sender.send_half(half)).await.unwrap();
        sender.close().await;
    }

    /// Runs the statements in one transaction.
    pub(crate) async fn commit(&self, sql: impl Into<String>) {
        Box::pin(self.database.lock(sql.into().leak())).await.commit().await.unwrap();
    }

    pub(crate) async fn commit_ordered(&self, key: &str, bodies: &str) {
        self.commit(ordered_insert(self.database.engine, key, bodies)).await;
    }

    pub(crate) async fn waiting_rows(&self) -> i64 {
        self.database.count("SELECT count(*) FROM checkback_outbox").await
    }

    /// Waits until the outbox is empty, and the topics have exactly these bodies. The bodies are sorted, but the messages of an
    /// order key are in their queue's order, at the place of that key.
    pub(crate) async fn expect_published(&self, expected: &[&str]) -> Vec<ReceivedMessage> {
        self.expect_published_while_rows_wait(expected, 0).await
    }

    pub(crate) async fn expect_published_while_rows_wait(&self, expected: &[&str], rows: i64) -> Vec<ReceivedMessage> {
        eventually("the messages are published", async || {
            let waiting = self.waiting_rows().await;
            ensure!(waiting == rows, "{waiting} rows wait instead of {rows}");
            let mut messages = Box::pin(self.settled_messages()).await?;
            messages.sort_by_cached_key(|message| order_key(message).map_or_else(|| body(message), str::to_owned));
            let bodies: Vec<_> = messages.iter().map(body).collect();
            ensure!(bodies == expected, "{bodies:?} instead of {expected:?}");
            anyhow::Ok(messages)
        })
        .await
    }

    /// Reads all topics at the running brokers. Fails while a half message is open, because it might still be published.
    async fn settled_messages(&self) -> anyhow::Result<Vec<ReceivedMessage>> {
        for master in self.admin.masters().await? {
            let statistics = self.admin.runtime(&master).await?;
            for name in ["pendingHalfMessages", "dispatchBehindBytes"] {
                ensure!(statistics[name] == "0", "{name} is {}", statistics[name]);
            }
        }
        let mut messages = Vec::new();
        for topic in self.admin.user_topics().await? {
            for queue in self.admin.readable_queues(&topic).await? {
                let collect = |message: ReceivedMessage| {
                    messages.push(message);
                    ControlFlow::Continue(())
                };
                self.admin.scan(&queue, QueueOffset(0), &Filter::all(), u32::MAX, collect).await?;
            }
        }
        Ok(messages)
    }
}

fn body(message: &ReceivedMessage) -> String {
    String::from_utf8_lossy(&message.body).into_owned()
}

pub(crate) fn order_key(message: &ReceivedMessage) -> Option<&str> {
    message.property(property::SHARDING_KEY)
}

pub(crate) fn security_of(cluster: &Cluster, user: &str) -> SecurityOptions {
    let tls = TlsConnector::from_ca_file(&cluster.ca_file()).unwrap();
    SecurityOptions::default().tls(tls).credentials(Credentials::new(user, SECRET))
}

/// Waits until the relay has published each row, or has given it another state.
pub(crate) async fn expect_no_ready_row(database: &ScratchDatabase) {
    let ready = "SELECT count(*) FROM checkback_outbox WHERE state = 'ready'";
    eventually("no row is ready", async || equal(database.count(ready).await, 0)).await;
}

pub(crate) async fn expect_database_error(relay: &TxnRelay, text: &str) {
    eventually(text, async || relay.database_error().is_some_and(|error| error.contains(text))).await;
}

/// Runs the migrations as a service's own tool does.
pub(crate) async fn create_tables(database: &ScratchDatabase) {
    for migration in migrations::ALL {
        let sql = match database.engine {
            DatabaseEngine::Sqlite => migration.sqlite,
            DatabaseEngine::MariaDb | DatabaseEngine::MySql => migration.mysql,
            DatabaseEngine::Postgres => migration.postgres,
        };
        database.run(sql).await;
    }
}

pub(crate) fn speaks_mysql(engine: DatabaseEngine) -> bool {
    matches!(engine, DatabaseEngine::MariaDb | DatabaseEngine::MySql)
}

/// Lets a statement change a row that is newer than its snapshot. All servers but MariaDB skip the comment.
pub(crate) fn without_snapshot_check(statement: &str) -> String {
    format!("/*M!101108 SET STATEMENT innodb_snapshot_isolation = OFF FOR */ {statement}")
}

/// Returns one INSERT with a row for each word of `bodies`.
pub(crate) fn plain_insert(bodies: &str) -> String {
    format!("INSERT INTO checkback_outbox (topic, body) VALUES {}", rows(bodies, ""))
}

/// Works like [`plain_insert`], with an order key. On MySQL it adds the statement that locks the key.
pub(crate) fn ordered_insert(engine: DatabaseEngine, key: &str, bodies: &str) -> String {
    ordered_insert_statements(engine, key, bodies).join("; ")
}

pub(crate) fn ordered_insert_statements(engine: DatabaseEngine, key: &str, bodies: &str) -> Vec<String> {
    if !speaks_mysql(engine) {
        let rows = rows(bodies, &format!(", '{key}'"));
        return vec![format!("INSERT INTO checkback_outbox (topic, body, order_key) VALUES {rows}")];
    }
    let lock = without_snapshot_check(&format!(
        "INSERT INTO checkback_outbox_key (topic, order_key) VALUES ('{TOPIC}', '{key}')
        ON DUPLICATE KEY UPDATE version = version + 1"
    ));
    let version = format!(
        "SELECT version FROM checkback_outbox_key k LEFT JOIN checkback_direct_topic d USING (producer_group, topic)
        WHERE k.producer_group = 'default' AND k.topic = '{TOPIC}' AND k.order_key = '{key}' AND d.topic IS NULL"
    );
    let rows = rows(bodies, &format!(", '{key}', ({version})"));
    vec![lock, format!("INSERT INTO checkback_outbox (topic, body, order_key, key_version) VALUES {rows}")]
}

fn rows(bodies: &str, further_values: &str) -> String {
    Vec::from_iter(bodies.split(' ').map(|body| format!("('{TOPIC}', '{body}'{further_values})"))).join(", ")
}
