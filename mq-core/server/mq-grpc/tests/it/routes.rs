//! Routes and assignments: their queues, the addresses that they name, and the creation of missing topics.

use mq_grpc_api::v2::{self, AddressScheme, ClientType, Code, MessageType};

use crate::fixture::{Client, Cluster, code, consumer_settings, producer_settings, resource};
use crate::send::{message, send_one};

/// An address behind a port mapping, which the broker cannot know.
fn dialled() -> v2::Endpoints {
    let addresses = vec![v2::Address { host: "mq.example".into(), port: 30081 }];
    v2::Endpoints { scheme: AddressScheme::DomainName.into(), addresses }
}

pub(crate) async fn route(client: &mut Client, topic: &str) -> v2::QueryRouteResponse {
    let request = v2::QueryRouteRequest { topic: resource(topic), endpoints: Some(dialled()) };
    client.query_route(request).await.unwrap().into_inner()
}

#[tokio::test]
async fn route_lists_each_queue_at_the_dialled_address() {
    let cluster = Cluster::start().await;
    cluster.create_topic("orders", 3, "FIFO").await;
    let queues = route(&mut cluster.client("c").await, "orders").await.message_queues;
    let queue = |id| v2::MessageQueue {
        topic: resource("orders"),
        id,
        permission: v2::Permission::ReadWrite.into(),
        broker: Some(v2::Broker { name: "broker-a".into(), id: 0, endpoints: Some(dialled()) }),
        accept_message_types: vec![MessageType::Fifo.into()],
    };
    assert_eq!(queues, [0, 1, 2].map(queue));
}

#[tokio::test]
async fn missing_topic_is_created_for_all_kinds_of_messages() {
    let cluster = Cluster::start().await;
    let queues = route(&mut cluster.client("c").await, "orders").await.message_queues;
    assert_eq!(queues.len(), 4);
    let kinds = [MessageType::Normal, MessageType::Fifo, MessageType::Delay, MessageType::Transaction];
    assert_eq!(queues[0].accept_message_types, kinds.map(i32::from), "Java's 5.0.5 fails on newer kinds");
    let configs = cluster.admin().topic_configs("orders").await.unwrap();
    assert_eq!(configs[0].1.attributes["message.type"], "MIXED");
}

#[tokio::test]
async fn deleted_topic_is_created_again_by_a_send_and_not_by_a_refresh_of_its_route() {
    let cluster = Cluster::start().await;
    let mut client = cluster.client("c").await;
    let first = route(&mut client, "orders").await;
    cluster.admin().delete_topic("orders").await.unwrap();
    assert_eq!(route(&mut client, "orders").await, first);
    let mut consumer = cluster.consumer("c", "g", "orders").await;
    cluster.create_group("g", |_| {}).await;
    assert_eq!(consumer.try_receive().await.unwrap_err(), Code::TopicNotFound);
    send_one(&mut client, message("orders", "A", |_| {})).await;
}

#[tokio::test]
async fn producer_that_asks_for_a_route_is_known_for_that_topic() {
    let cluster = Cluster::start().await;
    let mut streams = Vec::new();
    let consumer = consumer_settings(ClientType::SimpleConsumer, "g", "orders");
    for (client_id, settings) in [("producer", producer_settings(&[])), ("consumer", consumer)] {
        let mut client = cluster.client(client_id).await;
        streams.push(client.start(settings).await);
        route(&mut client, "orders").await;
    }
    let (_, producers) = cluster.admin().producers("orders").await.unwrap().remove(0);
    let client_ids: Vec<&str> = producers.connection_set.iter().map(|seen| seen.client_id.as_str()).collect();
    assert_eq!(client_ids, ["producer"]);
}

#[tokio::test]
async fn rejected_route_says_what_to_change() {
    let cluster = Cluster::start_with(|config| config.live.auto_create_topic = false).await;
    let mut client = cluster.client("c").await;
    for (topic, expected, text) in [
        ("orders", Code::TopicNotFound, "mq admin topic create orders"),
        ("", Code::IllegalTopic, "is empty"),
        ("a b", Code::IllegalTopic, "letters, digits"),
        ("RMQ_SYS_TRANS_HALF_TOPIC", Code::IllegalTopic, "belongs to the system"),
    ] {
        let status = route(&mut client, topic).await.status.unwrap();
        assert_eq!(status.code(), expected, "{topic}");
        assert!(status.message.contains(text), "{}", status.message);
    }
}

#[tokio::test]
async fn another_broker_is_named_by_its_address_only_to_a_client_that_has_dialled_a_registered_one() {
    let first = Cluster::start().await;
    first.create_topic("orders", 1, "NORMAL").await;
    let second = Cluster::start_with(|config| {
        config.broker_name = "broker-b".into();
        config.name_servers = vec![first.name_server.clone()];
    })
    .await;
    second.await_masters(2).await;
    let mut client = second.client("c").await;
    // Without endpoints, the address at which the call has arrived counts as dialled.
    for (endpoints, expected) in [(None, first.address.as_str()), (Some(dialled()), "mq.example:30081")] {
        let request = v2::QueryRouteRequest { topic: resource("orders"), endpoints };
        let response = client.query_route(request).await.unwrap().into_inner();
        let [queue] = &response.message_queues[..] else { panic!("{response:?}") };
        let broker = queue.broker.as_ref().unwrap();
        let v2::Address { host, port } = &broker.endpoints.as_ref().unwrap().addresses[0];
        assert_eq!((broker.name.as_str(), format!("{host}:{port}").as_str()), ("broker-a", expected));
    }
}

#[tokio::test]
async fn only_an_orderly_group_is_assigned_single_queues() {
    let cluster = Cluster::start().await;
    cluster.create_topic("orders", 3, "FIFO").await;
    cluster.create_group("orderly", |group| group.consume_message_orderly = true).await;
    let mut client = cluster.client("c").await;
    for (group, expected) in [("orderly", &[0, 1, 2][..]), ("concurrent", &[-1])] {
        let request = v2::QueryAssignmentRequest {
            topic: resource("orders"),
            group: resource(group),
            endpoints: Some(dialled()),
        };
        let assignments = client.query_assignment(request).await.unwrap().into_inner().assignments;
        let ids: Vec<i32> = assignments.into_iter().map(|assigned| assigned.message_queue.unwrap().id).collect();
        assert_eq!(ids, expected, "{group}");
    }
}

#[tokio::test]
async fn unreadable_topic_has_no_assignment() {
    let cluster = Cluster::start().await;
    cluster.create_topic("orders", 1, "NORMAL").await;
    cluster.admin().set_topic_perm("orders", mq_protocol::body::perm::WRITE).await.unwrap();
    let request = v2::QueryAssignmentRequest { topic: resource("orders"), group: resource("g"), endpoints: None };
    let response = cluster.client("c").await.query_assignment(request).await.unwrap().into_inner();
    assert_eq!(code(&response.status), Code::Forbidden);
}
