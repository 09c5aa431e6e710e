//! Tests of lite topics at the service, and their client. `group/service.rs` has the one with a failover.

mod archive;
mod delivery;
mod expiry;
mod tools;

use std::time::Duration;

use mq_broker::{
    BrokerError, Connection, LiteSubscriptionChange, LiteSubscriptionRequest, NodeHandle, ReceiveRequest,
    ReceivedBatch, ReceivedMessage, Service, SettleResult, Settlement,
};
use mq_protocol::body::{SubscriptionGroupConfig, TopicConfig, from_json, perm};
use mq_protocol::command::Command;
use mq_protocol::properties::name;
use mq_test_support::{TIMEOUT, eventually};
use serde::de::DeserializeOwned;

use crate::harness::{Client, SendBuilder, TestBroker};
use crate::pop::call_ok;
use crate::service::admitted;

pub(crate) const PARENT: &str = "chat";
pub(crate) const GROUP: &str = "readers";
pub(crate) const INVISIBLE: Duration = Duration::from_secs(30);
const NOTHING: [&str; 0] = [];
pub(crate) const ADD: LiteSubscriptionChange = LiteSubscriptionChange::Add(None);

/// A producer and consumer of the parent's lite topics. It holds no permit, so that its broker can stop.
pub(crate) struct LiteClient {
    service: Service,
    connection: Connection,
}

impl LiteClient {
    pub(crate) async fn connect(node: &NodeHandle) -> Self {
        eventually("the node serves clients", async || Self::try_connect(node)).await
    }

    pub(crate) fn try_connect(node: &NodeHandle) -> Option<Self> {
        let service = node.try_acquire()?.service();
        Some(Self { connection: service.connect(([192, 0, 2, 1], 4711).into()), service })
    }

    /// Connects, and creates the parent and its group, which has these further attributes.
    pub(crate) async fn set_up(node: &NodeHandle, attributes: &[(&str, &str)]) -> Self {
        let client = Self::connect(node).await;
        client.create_parent("-1").await;
        let attributes = attributes.iter().copied().chain([("lite.bind.topic", PARENT)]);
        let attributes = attributes.map(|(key, value)| (format!("+{key}"), value.to_owned())).collect();
        let group = SubscriptionGroupConfig { group_name: GROUP.into(), attributes, ..Default::default() };
        admitted(async || client.service.put_groups(&client.connection, vec![group.clone()]).await).await.unwrap();
        client
    }

    async fn create_parent(&self, expiration: &str) {
        let attributes = [("message.type", "LITE"), ("lite.topic.expiration", expiration)];
        let attributes = attributes.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let topic = TopicConfig { attributes, ..TopicConfig::new(PARENT, 4, perm::READ_WRITE) };
        admitted(async || self.service.put_topics(&self.connection, vec![topic.clone()]).await).await.unwrap();
    }

    async fn try_send(&self, lite_topic: &str, body: &str, queue_id: i32) -> Result<(), BrokerError> {
        let mut send = SendBuilder::to(PARENT).body(body.to_owned()).property(name::LITE_TOPIC, lite_topic.to_owned());
        send.header.queue_id = queue_id;
        admitted(async || send.call(&self.service, &self.connection).await).await.map(drop)
    }

    /// Sends each word to the lite topic that its first letter names, and to another queue than the word before.
    pub(crate) async fn send(&self, words: &str) {
        for (word, queue_id) in words.split(' ').zip([3, 2, 1, 0].into_iter().cycle()) {
            self.try_send(&word[..1], word, queue_id).await.unwrap();
        }
    }

    pub(crate) async fn subscribe(&self, change: LiteSubscriptionChange, names: &[&str]) -> Result<(), BrokerError> {
        admitted(async || self.try_subscribe(change, names).await).await
    }

    pub(crate) async fn try_subscribe(
        &self,
        change: LiteSubscriptionChange,
        names: &[&str],
    ) -> Result<(), BrokerError> {
        let request = LiteSubscriptionRequest {
            group: GROUP.into(),
            topic: PARENT.into(),
            client_id: "client".into(),
            change,
            names: names.iter().map(|name| (*name).to_owned()).collect(),
        };
        self.service.subscribe_lite(&self.connection, request).await
    }

    async fn pop_with(&self, wait: Duration, attempt_id: Option<&str>) -> ReceivedBatch {
        admitted(async || self.try_pop(wait, attempt_id).await).await.unwrap()
    }

    pub(crate) async fn try_pop(&self, wait: Duration, attempt_id: Option<&str>) -> Result<ReceivedBatch, BrokerError> {
        let request = ReceiveRequest {
            group: GROUP.into(),
            topic: PARENT.into(),
            filter_type: "TAG".into(),
            filter: String::new(),
            max_messages: 32,
            invisible_time: Some(INVISIBLE),
            wait,
            attempt_id: attempt_id.map(Into::into),
            from_first: false,
            is_orderly: false,
            orders_by_key: false,
            max_retries: None,
        };
        self.service.receive(&self.connection, &request).await
    }

    async fn pop(&self) -> Vec<ReceivedMessage> {
        delivered(self.pop_with(Duration::ZERO, None).await)
    }

    pub(crate) async fn wait(&self) -> Vec<ReceivedMessage> {
        delivered(self.pop_with(TIMEOUT, None).await)
    }

    pub(crate) async fn ack(&self, message: &ReceivedMessage) -> Result<(), BrokerError> {
        self.settle(message, Settlement::Ack).await.map(drop)
    }

    pub(crate) async fn settle(&self, message: &ReceivedMessage, settlement: Settlement) -> SettleResult {
        self.service.settle_one(&self.connection, message.receipt.clone(), settlement).await
    }

    /// Pops without waiting and acknowledges until nothing is left.
    async fn consume(&self) -> Vec<ReceivedMessage> {
        let mut all = Vec::new();
        loop {
            let messages = self.pop().await;
            if messages.is_empty() {
                return all;
            }
            for message in messages {
                self.ack(&message).await.unwrap();
                all.push(message);
            }
        }
    }
}

pub(crate) fn delivered(mut batch: ReceivedBatch) -> Vec<ReceivedMessage> {
    let messages = batch.messages().to_vec();
    batch.confirm_delivery();
    messages
}

/// Returns the bodies, sorted by their lite topics only.
pub(crate) fn bodies(messages: &[ReceivedMessage]) -> Vec<&str> {
    let mut bodies: Vec<_> =
        messages.iter().map(|message| str::from_utf8(&message.stored.message.body).unwrap()).collect();
    bodies.sort_by_key(|body| body.as_bytes()[0]);
    bodies
}

fn offsets(messages: &[ReceivedMessage]) -> Vec<u64> {
    messages.iter().map(|message| message.stored.queue_offset.0).collect()
}

/// Stops the broker, runs `start`, and connects a new client, which has no subscriptions.
async fn restart(
    broker: TestBroker,
    client: LiteClient,
    start: impl Future<Output = TestBroker>,
) -> (TestBroker, LiteClient) {
    drop(client);
    broker.stop().await.unwrap();
    let broker = start.await;
    let client = LiteClient::connect(&broker.node).await;
    (broker, client)
}

async fn read<T: DeserializeOwned>(tool: &mut Client, command: Command) -> T {
    from_json("response", &call_ok(tool, command).await.body).unwrap()
}
