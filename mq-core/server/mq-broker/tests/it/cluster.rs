//! Tests of several brokers: their records, and the placement of keys on them.

use mq_protocol::body::{from_json, to_json};
use mq_protocol::cluster::{BrokerRecord, BrokerState, MOVING, PlacementRequest, PlacementResponse};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::properties::name;
use mq_test_support::{equal, eventually};
use mq_testkit::cluster::TestNameServer;

use crate::commit_order::ordered;
use crate::expansion::{name_server, registered};
use crate::harness::{BrokerEnv, SendBuilder, TestBroker};
use crate::pop::call_ok;
use crate::topics_and_groups::{create, delete};

/// The brokers `a` and `b`, which know each other. Both have the lite topic parent `T` with four queues.
struct TwoBrokers {
    a: TestBroker,
    b: TestBroker,
    name_server: TestNameServer,
    envs: [BrokerEnv; 2],
}

async fn two_brokers() -> TwoBrokers {
    let (address, name_server) = name_server().await;
    let envs = [BrokerEnv::new(), BrokerEnv::new()];
    let a = Box::pin(registered(&envs[0], "a", &address)).await;
    let b = Box::pin(registered(&envs[1], "b", &address)).await;
    for broker in [&a, &b] {
        call_ok(&mut broker.connect().await, create("T", 4, 6, "+message.type=LITE")).await;
        let view = broker.node.watch_cluster();
        eventually("both masters are known", async || equal(view.borrow().masters.len(), 2)).await;
    }
    TwoBrokers { a, b, name_server, envs }
}

pub(crate) fn placement_request(pin: bool) -> Command {
    Command::request(request::TOPIC_PLACEMENT).with_body(to_json(&PlacementRequest {
        topic: "T".into(),
        put: None,
        pin,
    }))
}

pub(crate) fn placement_in(response: &Command) -> Option<String> {
    let response: PlacementResponse = from_json("placement", &response.body).unwrap();
    response.placement.map(|placement| placement.to_string())
}

async fn pin(broker: &TestBroker) -> String {
    placement_in(&call_ok(&mut broker.connect().await, placement_request(true)).await).unwrap()
}

fn put_record(name: &str, version: u64, state: BrokerState, successor: &str) -> Command {
    let record = BrokerRecord { name: name.into(), version, state, successor: Some(successor.into()) };
    Command::request(request::PUT_NAME_RECORD).with_body(to_json(&record))
}

#[tokio::test]
async fn added_broker_adopts_the_placement() {
    let cluster = Box::pin(two_brokers()).await;
    assert_eq!(pin(&cluster.b).await, "a:4;b:4");
    let env = BrokerEnv::new();
    let added = registered(&env, "c", &cluster.name_server.address.to_string()).await;
    call_ok(&mut added.connect().await, create("T", 4, 6, "")).await;
    assert_eq!(pin(&added).await, "a:4;b:4");
}

#[tokio::test]
async fn topic_is_not_pinned_while_a_broker_is_away() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    let away = Command::request(request::PUT_NAME_RECORD).with_body(to_json(&BrokerRecord::active("away")));
    for request in [create("T", 4, 6, ""), away] {
        call_ok(&mut client, request).await;
    }
    let remark = client.call(placement_request(true)).await.remark.unwrap();
    assert!(remark.contains("broker away cannot be reached"), "{remark}");
}

#[tokio::test]
async fn lite_topic_stays_with_its_owner_when_that_stops() {
    let cluster = Box::pin(two_brokers()).await;
    pin(&cluster.b).await;
    let accepted_by = async |broker: &TestBroker| {
        let mut client = broker.connect().await;
        let mut accepted = Vec::new();
        for number in 0..32 {
            let send = SendBuilder::to("T").property(name::LITE_TOPIC, format!("chat-{number}"));
            accepted.push(client.call(send.command()).await.code == response::SUCCESS);
        }
        accepted
    };
    let on_b = accepted_by(&cluster.b).await;
    cluster.b.stop().await.unwrap();
    let on_a = accepted_by(&cluster.a).await;
    assert!(on_a.iter().zip(&on_b).all(|(a, b)| a != b), "{on_a:?} {on_b:?}");
}

#[tokio::test]
async fn only_the_owner_takes_the_first_remoting_sends_of_a_lite_topic() {
    let cluster = Box::pin(two_brokers()).await;
    // The placement `a:4;b:4` has a key with the hash code 0 on `a`.
    let send = || SendBuilder::to("T").property(name::LITE_TOPIC, "f5a5a608").command();
    assert_eq!(cluster.b.connect().await.call(send()).await.code, response::SERVICE_NOT_AVAILABLE);
    eventually("the topic is pinned", async || {
        equal(cluster.a.connect().await.call(send()).await.code, response::SUCCESS)
    })
    .await;
}

#[tokio::test]
async fn pinned_topic_cannot_shrink_until_it_is_deleted() {
    let cluster = Box::pin(two_brokers()).await;
    pin(&cluster.a).await;
    let mut client = cluster.b.connect().await;
    assert_eq!(client.call(create("T", 3, 6, "")).await.code, response::ILLEGAL_OPERATION);
    for request in [delete("T"), create("T", 4, 6, ""), create("T", 3, 6, "")] {
        call_ok(&mut client, request).await;
    }
}

#[tokio::test]
async fn broker_learns_that_it_was_removed_while_it_was_away() {
    let cluster = Box::pin(two_brokers()).await;
    cluster.b.stop().await.unwrap();
    call_ok(&mut cluster.a.connect().await, put_record("b", 1, BrokerState::Removed, "a")).await;
    cluster.envs[1].wait_unlocked().await;
    let back = registered(&cluster.envs[1], "b", &cluster.name_server.address.to_string()).await;
    let view = back.node.watch_cluster();
    eventually("the record arrives", async || equal(view.borrow().brokers["b"].state, BrokerState::Removed)).await;
}

#[tokio::test]
async fn successor_takes_a_home_only_after_the_move() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    let send = || ordered("first").property(name::ORDER_HOME, "old:3");
    for request in [create("T", 4, 6, ""), put_record("old", 1, BrokerState::Draining, "broker-a")] {
        call_ok(&mut client, request).await;
    }
    let remark = client.call(send().command()).await.remark.unwrap();
    assert!(remark.starts_with(MOVING), "{remark}");
    call_ok(&mut client, put_record("old", 2, BrokerState::Moved, "broker-a")).await;
    assert_eq!(client.send(send()).await.queue_id.0, 3);
}

#[tokio::test]
async fn lone_broker_keeps_its_keys_under_another_name() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    call_ok(&mut broker.connect().await, create("T", 4, 6, "")).await;
    assert_eq!(pin(&broker).await, "broker-a:4");
    broker.stop().await.unwrap();
    env.wait_unlocked().await;
    let renamed = env.start_with(|config| config.broker_name = "renamed".into()).await;
    assert_eq!(pin(&renamed).await, "renamed:4");
}
