//! A name server and a broker on free ports, and small helpers for waiting and naming.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use mq_admin::Admin;
use mq_broker::{BrokerConfig, LiveConfig, Node, NodeOptions};
use mq_client::{ClientOptions, ConsumeFrom, Message, Producer, ProducerBuilder, PullConsumer, ReceivedMessage};
use mq_namesrv::{NameServer, NamesrvConfig};
use mq_test_support::{ServerThread, eventually};
use parking_lot::Mutex;
use tempfile::TempDir;

/// Only a bug needs this long. A busy machine that shares one core with ten others needs a fifth.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) async fn name_server(port: u16) -> ServerThread {
    let server = NameServer::new(NamesrvConfig::default()).expect("no files");
    ServerThread::start(port, |listener, stop| async { server.run(listener, stop).await.expect("serves") }).await
}

pub(crate) async fn broker(port: u16, name_servers: &str, store: &Path) -> ServerThread {
    let config = BrokerConfig {
        broker_name: "broker-a".into(),
        name_servers: name_servers.split(';').map(str::to_owned).collect(),
        store_root: store.to_owned(),
        commit_log_segment_bytes: 16 << 20,
        delay_levels: ["1s"; 18].join(" ").parse().expect("times"),
        timer_precision: Duration::from_millis(100),
        recall: true,
        live: LiveConfig {
            transaction_timeout: Duration::from_millis(500),
            transaction_check_interval: Duration::from_millis(500),
            ..LiveConfig::default()
        },
        ..BrokerConfig::default()
    };
    ServerThread::start(port, move |listener, stop| async move {
        let listen_port = listener.local_addr().expect("bound").port();
        let node = Node::open(NodeOptions::new(BrokerConfig { listen_port, ..config })).expect("opens");
        node.run(listener.into(), stop).await.expect("serves");
    })
    .await
}

/// One name server and one broker.
pub(crate) struct Cluster {
    pub(crate) name_servers: String,
    local: Option<LocalServers>,
}

struct LocalServers {
    names: ServerThread,
    broker: ServerThread,
    store: TempDir,
}

impl Cluster {
    pub(crate) async fn start() -> Self {
        if let Ok(name_servers) = std::env::var("MQ_TEST_NAMESRV") {
            return Self { name_servers, local: None };
        }
        let store = tempfile::tempdir().expect("a directory");
        let names = name_server(0).await;
        let broker = broker(0, &names.address(), store.path()).await;
        let probe = Producer::builder(names.address()).build().await.expect("valid");
        eventually("the registration", async || probe.queues("TBW102").await).await;
        Self { name_servers: names.address(), local: Some(LocalServers { names, broker, store }) }
    }

    /// Starts a cluster for tests that stop servers. `None`: `MQ_TEST_NAMESRV` names a cluster that they must not
    /// stop.
    pub(crate) async fn start_local() -> Option<Self> {
        let cluster = Self::start().await;
        cluster.local.is_some().then_some(cluster)
    }

    fn local(self) -> LocalServers {
        self.local.expect("only of an own cluster")
    }

    pub(crate) async fn restart_broker_without_offsets(self) -> Self {
        let store = self.local.as_ref().expect("only of an own cluster").store.path().to_owned();
        let forget = async || {
            std::fs::remove_file(store.join("checkback/offset-journal")).expect("removed");
            for entry in std::fs::read_dir(store.join("config")).expect("the configuration") {
                let path = entry.expect("a file").path();
                if path.to_string_lossy().contains("consumerOffset") {
                    std::fs::remove_file(path).expect("removed");
                }
            }
        };
        self.restart_broker(forget).await
    }

    /// Stops the broker, runs `meanwhile`, and starts the broker again with the same port and store.
    pub(crate) async fn restart_broker(self, meanwhile: impl AsyncFnOnce()) -> Self {
        let name_servers = self.name_servers.clone();
        let LocalServers { names, broker: running, store } = self.local();
        let port = running.stop();
        meanwhile().await;
        let broker = broker(port, &name_servers, store.path()).await;
        Self { name_servers, local: Some(LocalServers { names, broker, store }) }
    }

    pub(crate) async fn without_name_server(self, test: impl AsyncFnOnce()) {
        let LocalServers { names, broker, store } = self.local();
        names.stop();
        test().await;
        broker.stop();
        drop(store);
    }

    /// On a busy machine a broker may need more than the default of 3 s for its first message.
    pub(crate) fn producer_builder(&self) -> ProducerBuilder {
        Producer::builder(&self.name_servers).send_timeout(TEST_TIMEOUT)
    }

    pub(crate) async fn producer(&self) -> Producer {
        self.producer_builder().group(unique("producers")).build().await.expect("valid")
    }

    /// Creates the topic with a first message, whose body is `first`.
    pub(crate) async fn topic(&self, name: &str, producer: &Producer) -> String {
        let topic = unique(name);
        producer.send(Message::new(topic.clone(), "first").tags("first")).await.expect("stored");
        // The broker responds a moment before the name server knows the topic that the send created.
        let admin = Admin::new(ClientOptions::new(self.name_servers.clone())).expect("valid");
        eventually("the route", async || admin.route(&topic).await).await;
        topic
    }

    /// Returns all messages of a topic, in the order of its queues.
    pub(crate) async fn read_all(&self, topic: &str) -> Vec<ReceivedMessage> {
        let reader =
            PullConsumer::builder(&self.name_servers).group(unique("readers")).consume_from(ConsumeFrom::First);
        let reader = reader.build().await.expect("valid");
        let queues = eventually("the topic", async || reader.queues(topic).await).await;
        let mut messages = Vec::new();
        for queue in queues {
            let mut from = reader.min_offset(&queue).await.expect("a response");
            while from < reader.max_offset(&queue).await.expect("a response") {
                let pulled = reader.pull(&queue, from, 32, Duration::ZERO).await.expect("a response");
                from = pulled.next;
                messages.extend(pulled.messages);
            }
        }
        reader.close().await;
        messages
    }

    pub(crate) async fn bodies(&self, topic: &str) -> Vec<String> {
        let mut bodies: Vec<String> = self.read_all(topic).await.iter().map(body).collect();
        bodies.sort();
        bodies
    }
}

pub(crate) fn body(message: &ReceivedMessage) -> String {
    String::from_utf8_lossy(&message.body).into_owned()
}

/// Returns a name that no earlier run on the same cluster used.
pub(crate) fn unique(name: &str) -> String {
    format!("{name}-{:016x}", rand::random::<u64>())
}

/// What the handlers saw, in order.
#[derive(Clone, Default)]
pub(crate) struct HandlerLog(Arc<Mutex<Vec<String>>>);

impl HandlerLog {
    pub(crate) fn add(&self, entry: impl Into<String>) {
        self.0.lock().push(entry.into());
    }

    pub(crate) fn all(&self) -> Vec<String> {
        self.0.lock().clone()
    }

    pub(crate) fn sorted(&self) -> Vec<String> {
        let mut all = self.all();
        all.sort();
        all
    }

    pub(crate) async fn reach(&self, count: usize) {
        eventually(format!("{count} entries"), async || self.all().len() >= count).await;
    }
}
