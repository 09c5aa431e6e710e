//! Tests of sends while a broker is drained.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use mq_client::{Message, Producer, property};
use mq_protocol::body::{BrokerData, QueueData, TopicRoute, perm, to_json};
use mq_protocol::cluster::{BrokerRecord, BrokerState, ClusterView, MOVING};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_test_support::{ScriptedServer, eventually};

use crate::cluster::TEST_TIMEOUT;
use crate::scripted_brokers::stored;

fn moving(command: &Command) -> Command {
    command.error(response::SERVICE_NOT_AVAILABLE, MOVING)
}

async fn producer(namesrv: &ScriptedServer) -> Producer {
    Producer::builder(&namesrv.address).group("g").send_timeout(TEST_TIMEOUT).build().await.expect("valid")
}

/// Returns a route in which each broker has one queue with its permission.
fn route_of(brokers: &[(&str, &ScriptedServer, u32)]) -> TopicRoute {
    let mut route = TopicRoute::default();
    for &(name, broker, perm) in brokers {
        let broker_addrs = [(0, broker.address.clone())].into();
        route.broker_datas.push(BrokerData { broker_name: name.into(), broker_addrs, ..Default::default() });
        let queues =
            QueueData { broker_name: name.into(), perm, read_queue_nums: 1, write_queue_nums: 1, topic_sys_flag: 0 };
        route.queue_datas.push(queues);
    }
    route
}

fn at_old_home() -> Message {
    Message::new("T", "x").property(property::ORDER_HOME, "old:0")
}

#[tokio::test]
async fn half_message_follows_its_home_to_the_successor() {
    let mut view = ClusterView::default();
    view.merge([BrokerRecord {
        name: "old".into(),
        version: 2,
        state: BrokerState::Moved,
        successor: Some("new".into()),
    }]);
    let old = ScriptedServer::broker(|command| Some(moving(command))).await;
    let new = ScriptedServer::start(move |command| match command.code {
        request::SEND_MESSAGE_V2 => Some(stored(command)),
        request::GET_CLUSTER_VIEW => Some(command.response(0).with_body(to_json(&view))),
        _ => Some(command.response(0)),
    })
    .await;
    let successor = ("new", &new, perm::READ_WRITE);
    // The old broker has moved its keys, is removed, and is stopped.
    for brokers in [&[("old", &old, perm::READ), successor][..], &[("old", &old, 0), successor], &[successor]] {
        let route = route_of(brokers);
        let namesrv =
            ScriptedServer::start(move |command| Some(command.response(0).with_body(route.to_json(command.version))))
                .await;
        let half = producer(&namesrv).await.send_half(at_old_home()).await.expect("the successor takes it");
        assert_eq!(&*half.broker_name, "new");
    }
}

#[tokio::test]
async fn half_message_waits_at_its_home_without_using_retries() {
    let attempts = AtomicUsize::new(0);
    let old = ScriptedServer::broker(move |command| {
        Some(if attempts.fetch_add(1, Ordering::Relaxed) < 5 { moving(command) } else { stored(command) })
    })
    .await;
    let new = ScriptedServer::broker(|command| Some(stored(command))).await;
    let namesrv = ScriptedServer::name_server(&[("old", &old), ("new", &new)]).await;
    let half = producer(&namesrv).await.send_half(at_old_home()).await.expect("the fence is lifted");
    assert_eq!(&*half.broker_name, "old");
}

#[tokio::test]
async fn unordered_half_message_leaves_a_broker_that_is_drained() {
    let old = ScriptedServer::broker(|command| Some(moving(command))).await;
    let new = ScriptedServer::broker(|command| Some(stored(command))).await;
    let namesrv = ScriptedServer::name_server(&[("old", &old), ("new", &new)]).await;
    let producer = producer(&namesrv).await;
    for _ in 0..4 {
        assert_eq!(&*producer.send_half(Message::new("T", "x")).await.expect("stored").broker_name, "new");
    }
}

#[tokio::test]
async fn added_broker_gets_a_heartbeat_when_its_route_is_read() {
    let old = ScriptedServer::broker(|command| Some(stored(command))).await;
    let new = ScriptedServer::broker(|command| Some(stored(command))).await;
    let brokers = [("old", &old, perm::READ_WRITE), ("new", &new, perm::READ_WRITE)];
    let routes = [route_of(&brokers[..1]), route_of(&brokers)];
    let current = Arc::new(AtomicUsize::new(0));
    let served = current.clone();
    let namesrv = ScriptedServer::start(move |command| {
        Some(command.response(0).with_body(routes[served.load(Ordering::Relaxed)].to_json(command.version)))
    })
    .await;
    let builder = Producer::builder(&namesrv.address).group("g").topics(["T"]).client_options(|options| {
        options.route_interval = Duration::from_millis(10);
        options.heartbeat_interval = Duration::from_secs(3600);
    });
    let _producer = builder.build().await.expect("valid");
    current.store(1, Ordering::Relaxed);
    eventually("the heartbeat arrives", async || new.request_count(request::HEART_BEAT) > 0).await;
}
