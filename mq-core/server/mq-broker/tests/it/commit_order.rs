//! Tests of half messages with an order key: their admission, their queue and their published form.

use mq_protocol::codes::response;
use mq_protocol::properties::name;
use mq_protocol::sys_flag::TRANSACTION_COMMIT;

use crate::harness::{BrokerEnv, PullBuilder, SendBuilder, end};
use crate::pop::call_ok;
use crate::topics_and_groups::{create, delete};

pub(crate) fn ordered(id: &'static str) -> SendBuilder {
    SendBuilder::to("T")
        .half(id)
        .body(id)
        .property(name::ORDER_KEY, "account-7")
        .property(name::ORDER_HOME, "broker-a:3")
        .property(name::SDK_TRANSACTION, id)
        .property(name::SDK_DATABASE, "db")
}

#[tokio::test]
async fn ordered_messages_appear_in_their_home_queue_with_only_a_sharding_key() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    call_ok(&mut client, create("T", 4, 6, "")).await;
    client.send(ordered("a").property(name::SHARDING_KEY, "of a consumed message")).await;
    let last = client.send(ordered("b").property(name::ORDER_AFTER, "a")).await;
    call_ok(&mut client, end(&last, "producers", TRANSACTION_COMMIT)).await;
    let pulled = client.pull(PullBuilder::new("T", 3, 0)).await;
    let names = [name::UNIQ_KEY, name::SHARDING_KEY, name::ORDER_KEY, name::ORDER_AFTER, name::ORDER_HOME];
    let found: Vec<_> = pulled.iter().map(|stored| names.map(|name| stored.message.property(name))).collect();
    assert_eq!(found, ["a", "b"].map(|id| [Some(id), Some("account-7"), None, None, None]));
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn message_that_cannot_be_ordered_is_rejected() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    call_ok(&mut client, create("T", 4, 6, "")).await;
    for (property, value) in [
        (name::ORDER_HOME, "broker-b:3"),
        (name::ORDER_HOME, "broker-a:4"),
        (name::ORDER_HOME, "3"),
        (name::ORDER_HOME, ""),
        (name::ORDER_KEY, ""),
        (name::SDK_TRANSACTION, ""),
        (name::SDK_DATABASE, ""),
        (name::TRANSACTION_PREPARED, "false"),
        (name::DELAY_FROM_COMMIT_MS, "5"),
    ] {
        let code = client.call(ordered("a").property(property, value).command()).await.code;
        assert_eq!(code, response::MESSAGE_ILLEGAL, "{property}={value}");
    }
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn commit_is_rejected_while_the_home_queue_is_gone() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    call_ok(&mut client, create("T", 4, 6, "")).await;
    let sent = client.send(ordered("a")).await;
    for (queues, code) in [(2, response::SYSTEM_BUSY), (4, response::SUCCESS)] {
        call_ok(&mut client, create("T", queues, 6, "")).await;
        assert_eq!(client.call(end(&sent, "producers", TRANSACTION_COMMIT)).await.code, code);
    }
    assert_eq!(client.pull(PullBuilder::new("T", 3, 0)).await.len(), 1);
    broker.stop().await.unwrap();
}

/// A message set can span topics. Rejecting its commit would block its order keys in the topics that still exist.
#[tokio::test]
async fn commit_is_accepted_after_the_topic_was_deleted() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    call_ok(&mut client, create("T", 4, 6, "")).await;
    let sent = client.send(ordered("a")).await;
    call_ok(&mut client, delete("T")).await;
    call_ok(&mut client, end(&sent, "producers", TRANSACTION_COMMIT)).await;
    broker.stop().await.unwrap();
}
