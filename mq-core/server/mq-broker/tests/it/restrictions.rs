//! Tests of an operator's restrictions: what they reject, what still works, and how long they hold.

use std::time::Duration;

use mq_protocol::body::{self, ConsumerData, HeartbeatData, MessageModel, SubscriptionGroupConfig, TopicRoute, perm};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{GetRouteInfo, WritePermOfBroker};
use mq_protocol::sys_flag::TRANSACTION_COMMIT;
use mq_test_support::{equal, eventually};

use crate::expansion::{name_server, registered};
use crate::harness::{BrokerEnv, Client, PullBuilder, SendBuilder, commit_offset, end};
use crate::pop::{self, call_ok};
use crate::rewinds::pull;
use crate::settings::update;
use crate::topics_and_groups::{create, group, read};

fn put_group(change: impl FnOnce(&mut SubscriptionGroupConfig)) -> Command {
    let mut group = SubscriptionGroupConfig { group_name: "g".into(), ..SubscriptionGroupConfig::default() };
    change(&mut group);
    Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(body::to_json(&group))
}

#[tokio::test]
async fn a_read_only_broker_rejects_every_kind_of_send() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    for request in [SendBuilder::to("T").command(), group("g", 3), update("brokerPermission=4")] {
        call_ok(&mut client, request).await;
    }
    let with_code = |code| SendBuilder { code, ..SendBuilder::to("T") };
    for send in [
        with_code(request::SEND_MESSAGE),
        with_code(request::SEND_MESSAGE_V2),
        with_code(request::SEND_BATCH_MESSAGE),
        with_code(request::SEND_REPLY_MESSAGE_V2),
        SendBuilder::to("T").half("K"),
        SendBuilder::to("T").property("DELAY", "1"),
        SendBuilder::to("T").property("TIMER_DELAY_SEC", "5"),
        SendBuilder::to("%RETRY%g"),
        SendBuilder::to("New"),
    ] {
        let request = send.command();
        assert_eq!(client.call(request.clone()).await.code, response::NO_PERMISSION, "{request:?}");
    }
    assert_eq!(client.call(read("New")).await.code, response::TOPIC_NOT_EXIST);
}

#[tokio::test]
async fn a_read_only_broker_or_topic_finishes_what_it_has_accepted() {
    for restriction in [update("brokerPermission=4"), create("T", 1, 4, "")] {
        let broker = BrokerEnv::new().start().await;
        let mut client = broker.connect().await;
        let half = client.send(SendBuilder::to("T").half("K")).await;
        let verdict = end(&half, "producers", TRANSACTION_COMMIT);
        for request in [group("g", 3), group("poppers", 3), restriction, verdict] {
            call_ok(&mut client, request).await;
        }
        let popped = pop::popped(&mut client, &pop::waiting(pop::pop("poppers", "T"))).await;
        for request in [popped[0].ack(), pull(0), commit_offset("g", "T", 0, 1)] {
            call_ok(&mut client, request).await;
        }
    }
}

#[tokio::test]
async fn a_restriction_applies_to_requests_that_already_wait() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    call_ok(&mut client, create("T", 1, 6, "")).await;
    client.heartbeat("c", &[], &[("g", "T", "*")]).await;
    let held = [
        client.post(PullBuilder::new("T", 0, 0).by("g").waiting(Duration::from_secs(60)).command()).await,
        client.post(pop::command(&pop::waiting(pop::pop("g", "T")))).await,
    ];
    call_ok(&mut client, put_group(|group| group.consume_enable = false)).await;
    client.send(SendBuilder::to("T")).await;
    for opaque in held {
        // On a starved machine a request may expire before the restriction.
        assert_ne!(client.response(opaque).await.code, response::SUCCESS);
    }
}

#[tokio::test]
async fn a_group_that_may_not_broadcast_gets_no_messages_in_that_mode() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("T")).await;
    call_ok(&mut client, put_group(|group| group.consume_broadcast_enable = false)).await;
    for (message_model, code) in
        [(MessageModel::Clustering, response::SUCCESS), (MessageModel::Broadcasting, response::NO_PERMISSION)]
    {
        let consumer = ConsumerData { group_name: "g".into(), message_model, ..ConsumerData::default() };
        let data = HeartbeatData { client_id: "c".into(), consumer_data_set: vec![consumer], ..Default::default() };
        call_ok(&mut client, Command::request(request::HEART_BEAT).with_body(body::to_json(&data))).await;
        assert_eq!(client.call(pull(0)).await.code, code);
    }
}

async fn routed_perm(name_server: &mut Client, topic: &str) -> u32 {
    let header = GetRouteInfo { topic: topic.into(), accept_standard_json_only: Some(true) };
    let response = call_ok(name_server, Command::request_with(request::GET_ROUTEINFO_BY_TOPIC, &header)).await;
    body::from_json::<TopicRoute>("route", &response.body).unwrap().queue_datas[0].perm
}

#[tokio::test]
async fn a_wiped_write_permission_holds_until_it_is_added_again() {
    let (address, _name_server) = name_server().await;
    let mut tool = Client::connect(address.parse().unwrap()).await;
    let of_broker = |code| Command::request_with(code, &WritePermOfBroker { broker_name: "a".into() });
    let env = BrokerEnv::new();
    let broker = registered(&env, "a", &address).await;
    call_ok(&mut broker.connect().await, create("T", 1, 6, "")).await;
    call_ok(&mut tool, of_broker(request::WIPE_WRITE_PERM_OF_BROKER)).await;
    broker.stop().await.unwrap();

    let broker = registered(&env, "a", &address).await;
    let mut client = broker.connect().await;
    call_ok(&mut client, create("Archive", 1, 4, "")).await;
    assert_eq!(routed_perm(&mut tool, "T").await, perm::READ);
    assert_eq!(client.call(SendBuilder::to("T").command()).await.code, response::NO_PERMISSION);

    call_ok(&mut tool, of_broker(request::ADD_WRITE_PERM_OF_BROKER)).await;
    client.send(SendBuilder::to("T")).await;
    eventually("the route is writable", async || equal(routed_perm(&mut tool, "T").await, perm::READ_WRITE)).await;
    assert_eq!(routed_perm(&mut tool, "Archive").await, perm::READ, "the topic's own restriction stays");
}
