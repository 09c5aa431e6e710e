//! Tests of the registration at name servers.

use std::time::Duration;

use mq_auth::UserTable;
use mq_protocol::body::{self, RegisterBrokerBody};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{BrokerIdentity, CreateTopic, RegisterBroker, RegisterBrokerResponse, RegisterUserTable};
use mq_test_support::{FrameClient, TIMEOUT};
use tokio::net::TcpListener;

use crate::harness::{BrokerEnv, Client, SendBuilder};
use crate::users::{add_offline, create_user};

/// A name server that the test controls.
struct FakeNameServer(TcpListener);

impl FakeNameServer {
    async fn open() -> (Self, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        (Self(listener), address)
    }

    /// Accepts the next connection for registrations. It closes those on which the broker asks for its cluster.
    async fn accept(&self) -> AcceptedBrokerConnection {
        loop {
            let (stream, _) = tokio::time::timeout(TIMEOUT, self.0.accept()).await.expect("the broker comes").unwrap();
            let mut connection = FrameClient::new(stream);
            let first = connection.read().await;
            if first.as_ref().is_some_and(|first| first.code != request::GET_BROKER_CLUSTER_INFO) {
                return AcceptedBrokerConnection { connection, unanswered: first };
            }
        }
    }
}

struct AcceptedBrokerConnection {
    connection: FrameClient,
    /// A request that has been read, until it gets its response.
    unanswered: Option<Command>,
}

impl AcceptedBrokerConnection {
    async fn next(&mut self, response_code: i32) -> Command {
        let command = match &self.unanswered {
            Some(command) => command.clone(),
            None => self.unanswered.insert(self.connection.read().await.expect("the broker stays connected")).clone(),
        };
        self.connection.respond(command.response(response_code)).await;
        self.unanswered = None;
        command
    }

    async fn registration(&mut self, response_code: i32) -> (RegisterBroker, RegisterBrokerBody) {
        let command = self.next(response_code).await;
        assert_eq!(command.code, request::REGISTER_BROKER);
        let header: RegisterBroker = command.header().unwrap();
        assert_eq!(header.body_crc32, Some(crc32fast::hash(&command.body) & 0x7FFF_FFFF));
        (header, body::from_json("registration", &command.body).unwrap())
    }

    async fn expect_topic(&mut self, topic: &str) {
        while let (_, body) = self.registration(response::SUCCESS).await
            && !body.topic_config_serialize_wrapper.topic_config_table.contains_key(topic)
        {}
    }

    async fn accept_registrations(&mut self) -> ! {
        loop {
            self.registration(response::SUCCESS).await;
        }
    }
}

/// Waits for a response while the name servers accept registrations. A registration that began just before a topic was
/// created may list that topic, and yet the broker counts only the next one.
async fn response_code(client: &mut Client, opaque: i32, name_servers: [&mut AcceptedBrokerConnection; 2]) -> i32 {
    let [first, second] = name_servers;
    tokio::select! {
        response = client.response(opaque) => response.code,
        never = first.accept_registrations() => never,
        never = second.accept_registrations() => never,
    }
}

#[tokio::test]
async fn broker_registers_at_start_and_on_change_and_unregisters_at_stop() {
    let (name_server, address) = FakeNameServer::open().await;
    let env = BrokerEnv::new();
    let broker = env.start_with(|config| config.name_servers = vec![address]).await;
    let mut broker_connection = name_server.accept().await;
    let (header, first) = broker_connection.registration(response::SUCCESS).await;
    assert_eq!((&*header.broker_name, header.broker_id), ("broker-a", 0));
    assert_eq!(&*header.broker_addr, broker.address.to_string());
    let first = first.topic_config_serialize_wrapper;
    assert_eq!(first.topic_config_table["TBW102"].perm, 7);

    let mut client = broker.connect().await;
    client.post(SendBuilder::to("orders").command()).await;
    let (_, second) = broker_connection.registration(response::SUCCESS).await;
    let second = second.topic_config_serialize_wrapper;
    assert!(second.topic_config_table.contains_key("orders") && second.topic_config_table.contains_key("TBW102"));
    assert_ne!(second.data_version, first.data_version);

    let stopping = tokio::spawn(broker.stop());
    let unregistration = broker_connection.next(response::SUCCESS).await;
    assert_eq!(unregistration.code, request::UNREGISTER_BROKER);
    assert_eq!(&*unregistration.header::<BrokerIdentity>().unwrap().broker_name, "broker-a");
    stopping.await.unwrap().unwrap();
}

#[tokio::test]
async fn broker_advertises_its_host_name_when_it_has_one() {
    for host in ["localhost", "rocketmq-broker.invalid"] {
        let (name_server, address) = FakeNameServer::open().await;
        let settings = format!("brokerIP1={host}\nnamesrvAddr={}", address.replace("127.0.0.1", "localhost"));
        let broker = BrokerEnv::new().start_with(|config| drop(config.apply(&settings).unwrap())).await;
        let (header, _) = name_server.accept().await.registration(response::SUCCESS).await;
        assert_eq!(&*header.broker_addr, format!("{host}:{}", broker.address.port()));
        // Message ids have room for an address, but not for a name.
        let sent = broker.connect().await.send(SendBuilder::to("T")).await;
        let (stored_at, _) = mq_protocol::message_id::parse_offset_id(&sent.msg_id).unwrap();
        assert_eq!(stored_at, broker.address);
        drop(name_server);
        broker.stop().await.unwrap();
    }
}

#[tokio::test]
async fn registration_reaches_every_name_server_and_is_retried_after_a_failure() {
    let (first, first_address) = FakeNameServer::open().await;
    let (second, second_address) = FakeNameServer::open().await;
    let env = BrokerEnv::new();
    let broker = env.start_with(|config| config.name_servers = vec![first_address, second_address]).await;
    first.accept().await.registration(response::SYSTEM_ERROR).await;
    drop(second.accept().await);
    let mut once_more = first.accept().await;
    once_more.registration(response::SUCCESS).await;
    let mut other = second.accept().await;
    other.registration(response::SUCCESS).await;
    drop(once_more);
    let mut again = first.accept().await;
    again.registration(response::SUCCESS).await;
    let stopping = tokio::spawn(broker.stop());
    for broker_connection in [&mut again, &mut other] {
        assert_eq!(broker_connection.next(response::SUCCESS).await.code, request::UNREGISTER_BROKER);
    }
    stopping.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_broker_whose_run_is_dropped_does_not_stay_registered() {
    let (name_server, address) = FakeNameServer::open().await;
    let broker = BrokerEnv::new().start_with(|config| config.name_servers = vec![address]).await;
    let mut broker_connection = name_server.accept().await;
    broker_connection.registration(response::SUCCESS).await;
    broker.abandon().await;
    assert_eq!(broker_connection.next(response::SUCCESS).await.code, request::UNREGISTER_BROKER);
}

#[tokio::test]
async fn consumers_are_notified_when_a_topic_gets_its_route_and_once_more() {
    let (name_server, address) = FakeNameServer::open().await;
    let env = BrokerEnv::new();
    let broker = env.start_with(|config| config.name_servers = vec![address]).await;
    let mut broker_connection = name_server.accept().await;
    broker_connection.registration(response::SUCCESS).await;
    let mut consumer = broker.connect().await;
    let mut producer = broker.connect().await;
    consumer.heartbeat("c@1", &[], &[("g", "later", "*")]).await;
    let expect_notification = async |consumer: &mut Client| {
        for _ in 0..2 {
            consumer.request(request::NOTIFY_CONSUMER_IDS_CHANGED).await;
        }
    };
    // The client is a member now. Its new retry topic has no route until the name server responds.
    expect_notification(&mut consumer).await;
    broker_connection.registration(response::SUCCESS).await;
    expect_notification(&mut consumer).await;
    producer.post(SendBuilder::to("later").command()).await;
    broker_connection.registration(response::SUCCESS).await;
    expect_notification(&mut consumer).await;
}

fn create(topic: &str) -> Command {
    let header = CreateTopic {
        topic: topic.into(),
        default_topic: Some("TBW102".into()),
        read_queue_nums: 1,
        write_queue_nums: 1,
        perm: 6,
        topic_filter_type: Some("SINGLE_TAG".into()),
        topic_sys_flag: Some(0),
        order: Some(false),
        attributes: None,
        force: None,
    };
    Command::request_with(request::UPDATE_AND_CREATE_TOPIC, &header)
}

#[tokio::test]
async fn a_new_topic_is_acknowledged_once_every_name_server_that_knows_the_broker_knows_the_topic() {
    let ((first, first_address), (second, second_address)) =
        (FakeNameServer::open().await, FakeNameServer::open().await);
    let env = BrokerEnv::new();
    let broker = env
        .start_with(|config| {
            config.name_servers = vec![first_address, second_address];
            config.route_timeout = Duration::from_secs(3_600);
        })
        .await;
    let mut client = broker.connect().await;
    // There was no name server yet that could return a route.
    assert_eq!(client.call(create("before")).await.code, response::SUCCESS);
    let mut first = first.accept().await;
    let mut second = second.accept().await;
    let opaque = client.post(create("after")).await;
    first.expect_topic("after").await;
    second.expect_topic("after").await;
    assert_eq!(response_code(&mut client, opaque, [&mut first, &mut second]).await, response::SUCCESS);

    for (topic, request) in [("created", create("created")), ("sent", SendBuilder::to("sent").command())] {
        let opaque = client.post(request).await;
        first.expect_topic(topic).await;
        // Requests for other topics do not wait.
        client.send(SendBuilder::to("before")).await;
        assert!(!client.has_response(opaque), "{topic} is acknowledged before the second name server knows it");
        second.expect_topic(topic).await;
        assert_eq!(response_code(&mut client, opaque, [&mut first, &mut second]).await, response::SUCCESS, "{topic}");
    }
}

#[tokio::test]
async fn rejected_increment_is_followed_by_the_whole_table() {
    let (name_server, address) = FakeNameServer::open().await;
    let env = BrokerEnv::new();
    let broker = env.start_with(|config| config.name_servers = vec![address]).await;
    let mut accepted = name_server.accept().await;
    let header = RegisterBrokerResponse { ha_server_addr: None, master_addr: None, accepts_increments: Some(true) };
    let first = accepted.unanswered.take().unwrap();
    accepted.connection.respond(first.response(response::SUCCESS).with_header(&header)).await;
    let mut client = broker.connect().await;
    client.post(create("orders")).await;
    let (header, body) = accepted.registration(response::SYSTEM_ERROR).await;
    let topics: Vec<_> = body.topic_config_serialize_wrapper.topic_config_table.into_keys().collect();
    assert_eq!((header.is_increment, topics), (Some(true), vec!["orders".to_owned()]));
    let (header, body) = accepted.registration(response::SUCCESS).await;
    let topics = body.topic_config_serialize_wrapper.topic_config_table;
    assert!(header.is_increment.is_none() && topics.contains_key("orders") && topics.contains_key("TBW102"));
}

#[tokio::test]
async fn new_topic_is_acknowledged_when_a_name_server_stays_silent() {
    let (name_server, address) = FakeNameServer::open().await;
    let env = BrokerEnv::new();
    let broker = env.start_with(|config| config.name_servers = vec![address]).await;
    let mut connection = name_server.accept().await;
    connection.registration(response::SUCCESS).await;
    broker.broker.registered().await;
    let mut client = broker.connect().await;
    assert_eq!(client.call(create("silence")).await.code, response::SUCCESS);
}

/// Plays a name server without users through one registration, and returns the names of those that it gets.
async fn registered_users(connection: &mut AcceptedBrokerConnection) -> Vec<String> {
    connection.registration(response::SUCCESS).await;
    let question = connection.next(response::SUCCESS).await;
    assert_eq!((question.code, question.body.len()), (request::REGISTER_USER_TABLE, 0));
    let offer = connection.next(response::SUCCESS).await;
    let table = UserTable::from_json(&offer.body).unwrap();
    assert_eq!(offer.header::<RegisterUserTable>().unwrap().version, table.version());
    table.users().map(|user| user.name().to_string()).collect()
}

#[tokio::test]
async fn name_server_gets_the_users_at_registration_and_after_a_change() {
    let (name_server, address) = FakeNameServer::open().await;
    let env = BrokerEnv::new();
    add_offline(env.directory.path(), "alice");
    let broker = env.start_with(|config| config.name_servers = vec![address]).await;
    let mut connection = name_server.accept().await;
    assert_eq!(registered_users(&mut connection).await, ["alice"]);
    let mut client = broker.connect().await;
    let (response, users) = tokio::join!(client.call(create_user("bob")), registered_users(&mut connection));
    assert_eq!(response.code, response::SUCCESS);
    assert_eq!(users, ["alice", "bob"]);
}

#[tokio::test]
async fn apaches_name_server_is_asked_once_and_gets_no_keys() {
    let (name_server, address) = FakeNameServer::open().await;
    let env = BrokerEnv::new();
    add_offline(env.directory.path(), "alice");
    let broker = env.start_with(|config| config.name_servers = vec![address]).await;
    let mut connection = name_server.accept().await;
    connection.registration(response::SUCCESS).await;
    assert!(connection.next(response::REQUEST_CODE_NOT_SUPPORTED).await.body.is_empty());
    let mut client = broker.connect().await;
    for name in ["bob", "carol"] {
        let (response, _) = tokio::join!(client.call(create_user(name)), connection.registration(response::SUCCESS));
        assert_eq!(response.code, response::SUCCESS);
    }
}

#[tokio::test]
async fn authenticating_broker_offers_no_keys_to_a_loopback_port_that_is_no_node() {
    let (name_server, address) = FakeNameServer::open().await;
    let env = BrokerEnv::new();
    add_offline(env.directory.path(), "alice");
    let starting = env.start_with(|config| {
        config.name_servers = vec![address];
        config.security.authentication = mq_auth::AuthenticationMode::Permissive;
        config.register_interval = Duration::from_millis(50);
    });
    let _broker = starting.await;
    let mut connection = name_server.accept().await;
    for _ in 0..2 {
        assert_eq!(connection.next(response::SUCCESS).await.code, request::REGISTER_BROKER);
    }
}
