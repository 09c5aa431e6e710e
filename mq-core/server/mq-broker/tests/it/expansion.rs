//! Tests of queues and brokers that are added while groups consume.

use mq_auth::{AuthenticationMode, UserType};
use mq_broker::{BrokerConfig, edit_user_table};
use mq_net::TlsMode;
use mq_protocol::body::{self, RequestMode, RequestModeSetting, SubscriptionGroupConfig};
use mq_protocol::cluster::ClusterView;
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::GroupName;
use mq_test_support::{TIMEOUT, equal, eventually};
use mq_testkit::cluster::TestNameServer;
use mq_testkit::replica::start_controller;

use crate::harness::{BrokerEnv, Client, SendBuilder, TestBroker, commit_offset};
use crate::node_certificates::NodeCertificates;
use crate::pop::call_ok;
use crate::topics_and_groups::{create, group};
use crate::users::saved_names;

/// Starts a name server that runs until it is dropped. Returns its address.
pub(crate) async fn name_server() -> (String, TestNameServer) {
    let server = TestNameServer::start().await.unwrap();
    (server.address.to_string(), server)
}

/// Starts a broker at which no message counts as young, so that a group without an offset would start at the end.
pub(crate) async fn registered(env: &BrokerEnv, name: &str, name_server: &str) -> TestBroker {
    let starting = env.start_with(|config| {
        config.broker_name = name.into();
        config.name_servers = vec![name_server.to_owned()];
        config.memory_hot_percent = 0;
    });
    let broker = starting.await;
    broker.broker.registered().await;
    broker
}

async fn settings(client: &mut Client, group: &str) -> Option<SubscriptionGroupConfig> {
    let request = Command::request_with(request::GET_SUBSCRIPTIONGROUP_CONFIG, &GroupName { group: group.into() });
    let response = client.call(request).await;
    (response.code == response::SUCCESS).then(|| body::from_json("group", &response.body).unwrap())
}

#[tokio::test]
async fn an_added_broker_gets_the_settings_of_the_existing_groups() {
    let (address, _name_server) = name_server().await;
    let first = registered(&BrokerEnv::new(), "a", &address).await;
    let mut old = first.connect().await;
    let packers = SubscriptionGroupConfig {
        group_name: "packers".into(),
        attributes: [("+consume.from".into(), "first".into())].into(),
        retry_max_times: 3,
        consume_enable: false,
        ..SubscriptionGroupConfig::default()
    };
    let mode = RequestModeSetting {
        consumer_group: "packers".into(),
        mode: RequestMode::Pop,
        pop_share_queue_num: 1,
        topic: "T".into(),
    };
    for request in [
        create("T", 1, 6, ""),
        Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(body::to_json(&packers)),
        Command::request(request::SET_MESSAGE_REQUEST_MODE).with_body(body::to_json(&mode)),
    ] {
        call_ok(&mut old, request).await;
    }

    let second = registered(&BrokerEnv::new(), "b", &address).await;
    let mut new = second.connect().await;
    let all_modes = || Command::request(request::GET_ALL_MESSAGE_REQUEST_MODE);
    let modes = old.call(all_modes()).await.body;
    eventually("the request modes are copied", async || new.call(all_modes()).await.body == modes).await;
    assert_eq!(settings(&mut new, "packers").await, settings(&mut old, "packers").await);
    new.send(SendBuilder::to("T")).await;
    assert_eq!(new.offset("packers", "T", 0, None).await, Ok(0));
}

#[tokio::test]
async fn a_group_that_consumes_a_topic_starts_at_its_first_message_on_an_added_broker() {
    let (address, _name_server) = name_server().await;
    let first = registered(&BrokerEnv::new(), "a", &address).await;
    let mut old = first.connect().await;
    for request in [SendBuilder::to("T").command(), group("g", 3), group("idle", 3), commit_offset("g", "T", 0, 1)] {
        call_ok(&mut old, request).await;
    }
    let second = registered(&BrokerEnv::new(), "b", &address).await;
    let mut new = second.connect().await;
    eventually("the group is copied", async || settings(&mut new, "idle").await.is_some()).await;
    new.send(SendBuilder::to("T")).await;
    eventually("the group starts at the first message", async || equal(new.offset("g", "T", 0, None).await, Ok(0)))
        .await;
    assert_eq!(new.offset("idle", "T", 0, None).await, Err(response::QUERY_NOT_FOUND), "its clients decide");
}

#[tokio::test]
async fn a_group_that_consumes_a_topic_starts_at_the_first_message_of_an_added_queue() {
    let broker = BrokerEnv::new().start_with(|config| config.memory_hot_percent = 0).await;
    let mut client = broker.connect().await;
    let mut send = SendBuilder::to("T");
    send.header.queue_id = 2;
    let setup = [create("T", 2, 6, ""), group("g", 3), commit_offset("g", "T", 0, 0)];
    for request in setup.into_iter().chain([create("T", 3, 6, ""), send.command()]) {
        call_ok(&mut client, request).await;
    }
    assert_eq!(client.offset("g", "T", 2, None).await, Ok(0));
    assert_eq!(client.offset("g", "T", 1, Some(false)).await, Err(response::QUERY_NOT_FOUND), "this queue is not new");
}

#[tokio::test]
async fn an_added_broker_has_the_users_of_its_cluster_instead_of_a_deleted_initial_user() {
    let certificates = NodeCertificates::generate();
    let security = || certificates.security(AuthenticationMode::Enforcing, TlsMode::Enforcing);
    let name_server = start_controller(TIMEOUT, security()).await;
    let configure = |config: &mut BrokerConfig, name: &str| {
        config.apply(r#"initAuthenticationUser={"username":"admin","password":"a long secret"}"#).unwrap();
        config.broker_name = name.into();
        config.name_servers = vec![name_server.address()];
        config.security = security();
    };
    let old = BrokerEnv::new();
    edit_user_table(old.directory.path(), |users| users.add_user("successor", "another secret", UserType::Super))
        .unwrap();
    let first = old.start_with(|config| configure(config, "a")).await;
    first.broker.registered().await;
    let new = BrokerEnv::new();
    let second = new.start_with(|config| configure(config, "b")).await;
    second.broker.registered().await;
    assert_eq!(saved_names(new.directory.path()), "successor");
}

#[tokio::test]
async fn a_store_that_has_left_its_group_reports_no_catalog() {
    let env = BrokerEnv::new();
    let directory = env.directory.path().join("config");
    std::fs::create_dir_all(&directory).unwrap();
    std::fs::write(directory.join("cluster.json"), r#"{"catalog":{"id":7,"version":1}}"#).unwrap();
    let broker = env.start().await;
    let response = broker.connect().await.call(Command::request(request::GET_CLUSTER_VIEW)).await;
    assert_eq!(body::from_json::<ClusterView>("view", &response.body).unwrap().catalog, None);
}
