//! Tests of groups whose deliveries the broker schedules, and their member: it belongs to group `g`, and reads topic `T`.
//!
//! A message is named by its order key and a number, as in `a1`. The key `x` stands for none, and `/t` adds the tag t.

mod durability;
mod members;
mod operators;
mod retries;

use std::time::Duration;

use mq_broker::{Connection, NodeHandle, ReceiveRequest, ReceivedMessage, Service, SettleResult, Settlement};
use mq_protocol::body::{PoppedMessageQuery, PoppedMessageState, SubscriptionGroupConfig, TopicConfig, perm};
use mq_protocol::properties::name;
use mq_test_support::{equal, eventually};

use crate::harness::{BrokerEnv, Client, SendBuilder, TestBroker};
use crate::lite::delivered;
use crate::service::admitted;

const INVISIBLE: Duration = Duration::from_secs(30);
/// The first interval of the default policy, with the most jitter.
const FIRST_RETRY: Duration = Duration::from_secs(11);
pub(crate) const NOTHING: [&str; 0] = [];

/// A producer and consumer. It holds no permit, so that its broker can stop.
pub(crate) struct Member {
    service: Service,
    connection: Connection,
    request: ReceiveRequest,
}

impl Member {
    pub(crate) async fn connect(node: &NodeHandle) -> Self {
        let service = eventually("the node serves clients", async || node.try_acquire()).await.service();
        let request = ReceiveRequest {
            group: "g".into(),
            topic: "T".into(),
            filter_type: "TAG".into(),
            filter: "*".into(),
            max_messages: 32,
            invisible_time: Some(INVISIBLE),
            wait: Duration::ZERO,
            attempt_id: None,
            from_first: true,
            is_orderly: false,
            orders_by_key: true,
            max_retries: None,
        };
        Self { connection: service.connect(([192, 0, 2, 1], 4711).into()), service, request }
    }

    /// Connects, and creates the topic and the group.
    async fn set_up(node: &NodeHandle) -> Self {
        let member = Self::connect(node).await;
        member.set_queues(2).await;
        member.set_group(|_| {}).await;
        member
    }

    async fn set_queues(&self, queues: u32) {
        let topic = TopicConfig::new("T", queues, perm::READ_WRITE);
        admitted(async || self.service.put_topics(&self.connection, vec![topic.clone()]).await).await.unwrap();
    }

    async fn set_group(&self, adjust: impl FnOnce(&mut SubscriptionGroupConfig)) {
        let mut group = SubscriptionGroupConfig { group_name: "g".into(), ..Default::default() };
        adjust(&mut group);
        admitted(async || self.service.put_groups(&self.connection, vec![group.clone()]).await).await.unwrap();
    }

    pub(crate) async fn send(&self, words: &str) {
        self.send_to(0, words).await;
    }

    async fn send_to(&self, queue_id: i32, words: &str) {
        for word in words.split(' ') {
            let (body, tag) = word.split_once('/').unwrap_or((word, "any"));
            let mut send = SendBuilder::to("T").body(body.to_owned()).property(name::TAGS, tag.to_owned());
            send = send.property(name::UNIQ_KEY, body.to_owned());
            if !body.starts_with('x') {
                send = send.property(name::SHARDING_KEY, body[..1].to_owned());
            }
            send.header.queue_id = queue_id;
            admitted(async || send.call(&self.service, &self.connection).await).await.unwrap();
        }
    }

    /// Returns what the group can get now.
    pub(crate) async fn receive(&self) -> Vec<ReceivedMessage> {
        delivered(admitted(async || self.service.receive(&self.connection, &self.request).await).await.unwrap())
    }

    /// Waits until a receive has messages, and asserts their bodies.
    pub(crate) async fn expect(&self, expected: &[&str]) -> Vec<ReceivedMessage> {
        let some = async || Some(self.receive().await).filter(|messages| !messages.is_empty());
        let messages = eventually("a message is delivered", some).await;
        assert_eq!(bodies(&messages), expected);
        messages
    }

    async fn try_settle(&self, message: &ReceivedMessage, settlement: Settlement) -> SettleResult {
        admitted(async || self.service.settle_one(&self.connection, message.receipt.clone(), settlement.clone()).await)
            .await
    }

    pub(crate) async fn ack(&self, messages: &[ReceivedMessage]) {
        for message in messages {
            self.try_settle(message, Settlement::Ack).await.unwrap();
        }
    }

    pub(crate) async fn fail(&self, message: &ReceivedMessage) {
        let settlement = Settlement::RetryByPolicy { fallback: INVISIBLE, error: "the partner is down".into() };
        self.try_settle(message, settlement).await.unwrap();
    }

    /// Reports a permanent error, and waits until the message is a dead letter.
    async fn give_up(&self, message: &ReceivedMessage) {
        self.try_settle(message, Settlement::PermanentFailure { error: "the order is invalid".into() }).await.unwrap();
        eventually("it is a dead letter", async || equal(self.state(message.stored.queue_offset.0).await.wait, None))
            .await;
    }

    /// Acknowledges so many messages as they come, and returns their bodies.
    async fn finish(&self, count: usize) -> Vec<String> {
        let mut finished = Vec::new();
        eventually("all messages are delivered", async || {
            while let messages = self.receive().await
                && !messages.is_empty()
            {
                self.ack(&messages).await;
                finished.extend(bodies(&messages).into_iter().map(str::to_owned));
            }
            equal(finished.len(), count)
        })
        .await;
        finished
    }

    /// Describes a message of queue 0.
    async fn state(&self, offset: u64) -> PoppedMessageState {
        let query = PoppedMessageQuery { group: "g".into(), topic: "T".into(), queue_id: 0, offset };
        self.service.is_popped(&self.connection, query).await.unwrap()
    }
}

pub(crate) fn bodies(messages: &[ReceivedMessage]) -> Vec<&str> {
    messages.iter().map(|message| str::from_utf8(&message.stored.message.body).unwrap()).collect()
}

/// Returns the names of a key's messages with these numbers.
fn backlog(key: char, numbers: std::ops::Range<usize>) -> Vec<String> {
    numbers.map(|number| format!("{key}{number}")).collect()
}

async fn start() -> (BrokerEnv, TestBroker, Member, Client) {
    let env = BrokerEnv::new();
    let broker =
        env.start_with(|config| assert_eq!(config.apply("serverChannelMaxIdleTimeSeconds=0").unwrap(), [])).await;
    let (member, client) = (Member::set_up(&broker.node).await, broker.connect().await);
    (env, broker, member, client)
}
