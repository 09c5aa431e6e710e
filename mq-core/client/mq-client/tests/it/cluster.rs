//! A name server and a broker on free ports, and small helpers for waiting and naming.

use std::sync::Arc;
use std::time::Duration;

use mq_admin::Admin;
use mq_client::{ClientOptions, ConsumeFrom, Message, Producer, ProducerBuilder, PullConsumer, ReceivedMessage};
use mq_embedded::ClusterOptions;
use mq_test_support::eventually;
use parking_lot::Mutex;

/// Only a bug needs this long. A busy machine that shares one core with ten others needs a fifth.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(120);

const SETTINGS: &str = "messageDelayLevel=1s 1s 1s 1s 1s 1s 1s 1s 1s 1s 1s 1s 1s 1s 1s 1s 1s 1s\n\
    timerPrecisionMs=100\nrecallMessageEnable=true\ntransactionTimeOut=500\ntransactionCheckInterval=500\n";

/// One name server and one broker.
pub(crate) struct Cluster {
    pub(crate) name_servers: String,
    local: Option<mq_embedded::Cluster>,
}

impl Cluster {
    pub(crate) async fn start() -> Self {
        if let Ok(name_servers) = std::env::var("MQ_TEST_NAMESRV") {
            return Self { name_servers, local: None };
        }
        let options = ClusterOptions { configuration: SETTINGS.into(), ..ClusterOptions::default() };
        let local = mq_embedded::Cluster::start(options).await.expect("starts");
        Self { name_servers: local.name_servers(), local: Some(local) }
    }

    /// Starts a cluster for tests that stop servers. `None`: `MQ_TEST_NAMESRV` names a cluster that they must not
    /// stop.
    pub(crate) async fn start_local() -> Option<Self> {
        let cluster = Self::start().await;
        cluster.local.is_some().then_some(cluster)
    }

    fn local(&mut self) -> &mut mq_embedded::Cluster {
        self.local.as_mut().expect("only of an own cluster")
    }

    pub(crate) async fn restart_broker_without_offsets(mut self) -> Self {
        let store = self.local().store().to_owned();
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
    pub(crate) async fn restart_broker(mut self, meanwhile: impl AsyncFnOnce()) -> Self {
        self.local().stop_broker().await.expect("stops");
        meanwhile().await;
        self.local().restart().await.expect("starts");
        self
    }

    pub(crate) async fn without_name_server(mut self, test: impl AsyncFnOnce()) {
        self.local().stop_name_server().await.expect("stops");
        test().await;
        self.local().stop_broker().await.expect("stops");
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
