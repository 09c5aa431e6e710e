//! The Super user's clients. Their calls block, and they use the only queue that a topic has on [`BROKER`].

use std::fmt::Display;
use std::future::ready;
use std::sync::Arc;

use mq_admin::{Admin, Master};
use mq_client::{
    Client, ClientOptions, Credentials, Filter, Message, MessageQueue, Producer, QueueOffset, RawClient,
    ReceivedMessage, SecurityOptions, SendReceipt, TransactionCheck, Verdict,
};
use mq_test_support::{equal, eventually_blocking};
use tokio::runtime::Handle;

use crate::process::TIMEOUT;

pub(super) const BROKER: &str = "broker-a";
pub(super) const SECRET: &str = "the-secret-of-all-upgrade-fixtures";

pub(super) struct Clients {
    pub(super) admin: Admin,
    pub(super) raw: RawClient,
    pub(super) producer: Producer,
    name_servers: String,
}

impl Clients {
    /// Returns once the name servers know the Super user. The thread must have entered a runtime.
    pub(super) fn connect(name_servers: &str) -> Self {
        let admin = Admin::new(options(name_servers, "admin", SECRET)).unwrap();
        retry("the name servers know the broker and its users", || admin.groups());
        let raw = RawClient::new(admin.client().clone());
        let producer = plain_producer(admin.client().clone());
        Self { admin, raw, producer, name_servers: name_servers.to_owned() }
    }

    pub(super) fn producer_of(&self, user: &str, secret: &str) -> Producer {
        plain_producer(Client::new(options(&self.name_servers, user, secret)).unwrap())
    }

    /// Returns a producer that responds to every check of a payment with `verdict`.
    pub(super) fn bank(&self, verdict: Verdict) -> Producer {
        self.queue("payments");
        let builder = Producer::builder("").client(self.admin.client().clone()).group("bank");
        let builder = builder.topics(["payments"]).send_timeout(TIMEOUT);
        block_on(builder.checker(move |_: TransactionCheck| ready(verdict)).build()).unwrap()
    }

    pub(super) fn master(&self) -> Master {
        retry("the broker has a master", || self.admin.masters_named(Some(BROKER))).remove(0)
    }

    /// Returns a topic's queue once the clients have a route to it.
    pub(super) fn queue(&self, topic: &str) -> MessageQueue {
        let queue = MessageQueue { topic: topic.to_owned(), broker_name: BROKER.to_owned(), queue_id: 0 };
        eventually_blocking(format!("{topic} has a route to {BROKER}"), || {
            block_on(self.raw.refresh_queues(topic)).is_ok_and(|queues| queues.iter().any(|known| **known == queue))
        });
        queue
    }

    pub(super) fn send(&self, message: Message) -> SendReceipt {
        let queue = self.queue(message.topic());
        block_on(self.producer.send_to_queue(message, &queue)).unwrap()
    }

    /// Reads a queue from offset 0 to its end.
    pub(super) fn read(&self, topic: &str) -> Vec<ReceivedMessage> {
        let queue = Arc::new(self.queue(topic));
        let mut messages: Vec<ReceivedMessage> = Vec::new();
        eventually_blocking(format!("{topic} is read to its end"), || -> Result<(), String> {
            let from = QueueOffset(messages.len() as u64);
            let pulled =
                block_on(self.raw.peek(&queue, from, 32, &Filter::all())).map_err(|error| error.to_string())?;
            messages.extend(pulled.messages);
            equal(messages.len() as u64, pulled.max.0)
        });
        messages
    }

    pub(super) fn bodies(&self, topic: &str) -> Vec<String> {
        self.read(topic).iter().map(body).collect()
    }

    /// Succeeds if a queue has exactly these messages, in any order.
    pub(super) fn has_bodies(&self, topic: &str, expected: &[&str]) -> Result<(), String> {
        equal(sorted(self.bodies(topic)), sorted(expected.to_vec()))
    }

    #[track_caller]
    pub(super) fn wait_for_bodies(&self, topic: &str, expected: &[&str]) {
        eventually_blocking(format!("the messages of {topic}"), || self.has_bodies(topic, expected));
    }

    pub(super) fn committed(&self, group: &str, topic: &str) -> Option<u64> {
        let queue = self.queue(topic);
        retry("an offset is read", || self.admin.client().committed(group, &queue)).map(|offset| offset.0)
    }

    #[track_caller]
    pub(super) fn wait_for_offset(&self, group: &str, topic: &str, expected: u64) {
        eventually_blocking(format!("the offset of {group} in {topic}"), || {
            equal(self.committed(group, topic), Some(expected))
        });
    }

    #[track_caller]
    pub(super) fn wait_for_key(&self, topic: &str, key: &str, expected: &[&str]) {
        eventually_blocking(format!("the messages with the key {key}"), || {
            let found = retry("a key is searched", || self.admin.messages_by_key(topic, key, false));
            equal(found.iter().map(body).collect::<Vec<String>>(), expected)
        });
    }
}

fn options(name_servers: &str, user: &str, secret: &str) -> ClientOptions {
    let security = SecurityOptions::default().credentials(Credentials::new(user, secret));
    ClientOptions { request_timeout: TIMEOUT, ..ClientOptions::new(name_servers) }.security(security)
}

fn plain_producer(client: Client) -> Producer {
    block_on(Producer::builder("").client(client).send_timeout(TIMEOUT).build()).unwrap()
}

pub(super) fn block_on<F: Future>(future: F) -> F::Output {
    Handle::current().block_on(future)
}

/// Repeats a request until it succeeds. A broker rejects reads until it has listed its archive, and a group may hold an
/// election at any time.
#[track_caller]
pub(super) fn retry<T, E: Display, F: Future<Output = Result<T, E>>>(what: &str, mut request: impl FnMut() -> F) -> T {
    eventually_blocking(what, || block_on(request()))
}

pub(super) fn body(message: &ReceivedMessage) -> String {
    String::from_utf8_lossy(&message.body).into_owned()
}

pub(super) fn sorted<T: Ord>(mut items: Vec<T>) -> Vec<T> {
    items.sort();
    items
}
