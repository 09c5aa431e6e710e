//! Tests of users and TLS: sessions, streams, quotas, forwarding, and connections that have not authenticated.
//! `access_matrix.rs` has the rights that each call needs.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use mq_admin::Admin;
use mq_auth::{Action, AuthenticationMode, Credentials, MAX_FAILURES_PER_CONNECTION, UserTable, UserType};
use mq_broker::Security;
use mq_grpc_api::Channel;
use mq_grpc_api::v2::telemetry_command::Command;
use mq_grpc_api::v2::{self, Code, MessageType, TransactionResolution};
use mq_net::{Connector, DEFAULT_NODE_NAME, Http2Handler, Listener, NodeTls, TLS_REQUIRED, TlsConnector, TlsMode};
use mq_protocol::body::{AclInfo, Password, PolicyEntryInfo, PolicyInfo, Quotas, UserChange, UserInfo};
use mq_store::{Clock, ManualClock, SystemClock};
use mq_test_support::{TIMEOUT, eventually};
use prost::Message as _;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::body::Body;
use tower_service::Service;

use crate::consumer::{GROUP, TOPIC};
use crate::fixture::{Client, Cluster, code, producer_settings, resource};
use crate::replica_group::ReplicaGroup;
use crate::routing::send_half;
use crate::send::{message, send, send_one, visible};

/// Every user has it.
pub(crate) const SECRET: &str = "a-secret-for-tests";
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// One self-signed certificate, with which all servers of a test are nodes to each other.
pub(crate) struct Certificate {
    pub(crate) security: Security,
    /// Verifies the server, and has no certificate itself.
    pub(crate) connector: Connector,
}

impl Certificate {
    /// Both modes are enforcing.
    pub(crate) fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let hosts = ["127.0.0.1".to_owned()];
        let tls = NodeTls::self_signed(directory.path(), &hosts, TlsMode::Enforcing, DEFAULT_NODE_NAME).unwrap();
        let roots = TlsConnector::from_ca_file(&directory.path().join(NodeTls::CERTIFICATE_FILE)).unwrap();
        let security = Security { authentication: AuthenticationMode::Enforcing, tls: Some(tls) };
        Self { security, connector: Connector::with_tls(roots) }
    }

    /// The clock stands at the real time, with which clients sign.
    pub(crate) async fn start_broker(&self, users: &UserTable) -> (Cluster, Arc<ManualClock>) {
        let clock = Arc::new(ManualClock::at(SystemClock.now()));
        let cluster = Cluster::start_on(clock.clone(), self.security.clone(), |config| {
            config.live.transaction_timeout = CHECK_INTERVAL;
            config.live.transaction_check_interval = CHECK_INTERVAL;
        })
        .await;
        import(&cluster.admin(), &cluster.address, users).await;
        (cluster, clock)
    }

    pub(crate) async fn start_group(&self, users: &UserTable) -> ReplicaGroup {
        let group = ReplicaGroup::start_at(SystemClock.now(), &self.security).await;
        import(&group.admin, &group.master.address, users).await;
        group
    }

    pub(crate) async fn channel(&self, address: &str) -> Channel {
        Channel::connect_with(self.connector.clone(), address).await.unwrap()
    }
}

async fn import(admin: &Admin, broker: &str, users: &UserTable) {
    admin.users_at(broker).import_users(&users.to_json()).await.all().unwrap();
}

/// Returns an address at which `handler` serves one connection, as if it came from `peer`.
pub(crate) async fn serve_once(handler: Http2Handler, peer: SocketAddr) -> String {
    let listener = Listener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        handler.serve(stream, peer).await;
    });
    address
}

/// `shop` may publish to the topic, and `packer` may consume it. `rival` may use only its own topic and group.
fn users() -> UserTable {
    let mut users = UserTable::default();
    for (name, resources, actions) in [
        ("shop", &["Topic:orders"][..], &[Action::Pub][..]),
        ("packer", &["Topic:orders", "Group:packers"], &[Action::Sub]),
        ("rival", &["Topic:rivals", "Group:rivals"], &[Action::Pub, Action::Sub]),
    ] {
        users.add_user(name, SECRET, UserType::Normal).unwrap();
        for resource in resources {
            users.allow(name, resource, actions).unwrap();
        }
    }
    users
}

pub(crate) fn client(channel: &Channel, user: &str, client_id: &str) -> Client {
    Client::new(channel.with_client_id(client_id).unwrap().with_credentials(Credentials::new(user, SECRET)))
}

async fn heartbeat(client: &mut Client) -> Code {
    code(&client.heartbeat(v2::HeartbeatRequest::default()).await.unwrap().into_inner().status)
}

async fn send_code(client: &mut Client, messages: usize) -> Code {
    let messages = (0..messages).map(|number| message(TOPIC, &format!("M{number}"), |_| {})).collect();
    code(&send(client, messages).await.status)
}

#[tokio::test]
async fn user_with_pub_ends_a_transaction_by_a_check_although_a_rival_uses_its_client_id() {
    let certificate = Certificate::new();
    let (cluster, clock) = certificate.start_broker(&users()).await;
    let channel = certificate.channel(&cluster.address).await;
    let mut shop = client(&channel, "shop", "same");
    let mut stream = shop.start(producer_settings(&["forbidden", TOPIC])).await;
    send_one(&mut shop, message(TOPIC, "A", |system| system.set_message_type(MessageType::Transaction))).await;

    let mut rival = client(&channel, "rival", "same");
    rival.notify_client_termination(v2::NotifyClientTerminationRequest::default()).await.unwrap();
    // In a shared session the newest stream would get the check.
    let _rival_stream = rival.start(producer_settings(&[TOPIC])).await;
    clock.advance(CHECK_INTERVAL);
    let Ok(Command::RecoverOrphanedTransactionCommand(check)) = stream.next().await else { panic!("not a check") };
    let verdict = |resolution: TransactionResolution| v2::EndTransactionRequest {
        topic: resource(TOPIC),
        message_id: "A".into(),
        transaction_id: check.transaction_id.clone(),
        resolution: resolution.into(),
        ..v2::EndTransactionRequest::default()
    };
    let rollback = rival.end_transaction(verdict(TransactionResolution::Rollback)).await.unwrap();
    assert_eq!(code(&rollback.into_inner().status), Code::Forbidden);
    let commit = shop.end_transaction(verdict(TransactionResolution::Commit)).await.unwrap();
    assert_eq!(code(&commit.into_inner().status), Code::Ok);
    assert_eq!(visible(&cluster, TOPIC, "A").await.len(), 1);
}

#[tokio::test]
async fn receipt_handle_is_useless_to_a_user_of_another_topic() {
    let certificate = Certificate::new();
    let (cluster, _) = certificate.start_broker(&users()).await;
    let channel = certificate.channel(&cluster.address).await;
    let mut packer = cluster.set_up_consumer(|_| {}).await;
    packer.client = client(&channel, "packer", "same");
    cluster.create_topic("rivals", 1, "MIXED").await;
    cluster.create_group("rivals", |_| {}).await;
    assert_eq!(send_code(&mut client(&channel, "shop", "shop"), 1).await, Code::Ok);
    let handle = packer.receive().await.remove(0).handle;
    for (group, topic, expected) in [
        (GROUP, TOPIC, Code::Forbidden),
        ("rivals", TOPIC, Code::Forbidden),
        (GROUP, "rivals", Code::Forbidden),
        ("rivals", "rivals", Code::InvalidReceiptHandle),
    ] {
        let mut rival = cluster.consumer("same", group, topic).await;
        rival.client = client(&channel, "rival", "same");
        assert_eq!(rival.ack(&handle).await, expected, "{group} {topic}");
        assert_eq!(rival.change(&handle, Duration::ZERO, false).await, Err(expected), "{group} {topic}");
    }
    assert_eq!(packer.ack(&handle).await, Code::Ok);
}

#[tokio::test]
async fn stream_ends_at_every_replica_when_its_user_is_disabled_or_gets_another_secret() {
    let certificate = Certificate::new();
    let group = certificate.start_group(&users()).await;
    let disabled = UserInfo { username: "shop".into(), user_status: Some("disable".into()), ..UserInfo::default() };
    let password = Some(Password("another-secret-for-tests".into()));
    for change in [disabled, UserInfo { username: "rival".into(), password, ..UserInfo::default() }] {
        let mut streams = Vec::new();
        for replica in [&group.master, &group.slaves[0]] {
            let mut client = client(&certificate.channel(&replica.address).await, &change.username, &replica.address);
            streams.push(client.start(producer_settings(&[TOPIC])).await);
        }
        group.admin.users_at(&group.master.address).update_user(&change).await.all().unwrap();
        for mut stream in streams {
            assert_eq!(stream.next().await.unwrap_err().code(), tonic::Code::Unauthenticated, "{}", change.username);
        }
    }
}

#[tokio::test]
async fn users_go_on_at_every_replica_after_a_hand_over() {
    let certificate = Certificate::new();
    let group = certificate.start_group(&users()).await;
    let mut producers = Vec::new();
    for replica in group.slaves.iter().chain([&group.master]) {
        let mut client = client(&certificate.channel(&replica.address).await, "shop", &replica.address);
        producers.push((client.start(producer_settings(&[TOPIC])).await, client));
    }
    group.transfer(&group.slaves[0]).await;
    for (mut stream, mut client) in producers {
        stream.sync_settings(producer_settings(&[TOPIC])).await.unwrap();
        assert_eq!(send_code(&mut client, 1).await, Code::Ok);
    }
}

#[tokio::test]
async fn forwarded_call_is_judged_by_the_address_of_its_client() {
    let certificate = Certificate::new();
    let mut users = users();
    let entry = PolicyEntryInfo {
        resource: format!("Topic:{TOPIC}"),
        actions: vec!["Pub".into()],
        source_ips: vec!["192.0.2.7".into()],
        decision: "Allow".into(),
    };
    let policies = vec![PolicyInfo { policy_type: None, entries: vec![entry] }];
    users.put_acl(&AclInfo { subject: "User:shop".into(), policies }).unwrap();
    let group = certificate.start_group(&users).await;
    for (peer, expected) in [("192.0.2.7:1", Code::Ok), ("192.0.2.8:1", Code::Forbidden)] {
        let address = serve_once(group.slaves[0].handler.clone(), peer.parse().unwrap()).await;
        let mut shop = client(&certificate.channel(&address).await, "shop", "same");
        assert_eq!(send_code(&mut shop, 1).await, expected, "{peer}");
    }
}

#[tokio::test]
async fn only_a_node_may_name_another_address() {
    for mode in [AuthenticationMode::Enforcing, AuthenticationMode::Permissive] {
        let mut certificate = Certificate::new();
        certificate.security.authentication = mode;
        let group = certificate.start_group(&users()).await;
        let channel = certificate.channel(&group.master.address).await;
        let announcement = http::Request::post("/checkback.Replica/ForwardFor")
            .header("x-checkback-origin", "192.0.2.1:1 192.0.2.2:2 1")
            .body(Body::empty());
        let response =
            channel.with_credentials(Credentials::new("shop", SECRET)).call(announcement.unwrap()).await.unwrap();
        assert_eq!(Status::from_header_map(response.headers()).unwrap().code(), tonic::Code::PermissionDenied);
    }
}

#[tokio::test]
async fn dead_letter_beyond_the_quota_stays_in_flight() {
    let certificate = Certificate::new();
    let (cluster, clock) = certificate.start_broker(&users()).await;
    let set_quota = async |bytes: u64| {
        let quotas = Quotas { bytes_per_second: Some(bytes), ..Quotas::default() };
        let change = UserChange { username: "packer".into(), quotas, ..UserChange::default() };
        cluster.admin().users_at(&cluster.address).change_user(&change).await.all().unwrap();
    };
    set_quota(1).await;
    let channel = certificate.channel(&cluster.address).await;
    let mut packer = cluster.set_up_consumer(|_| {}).await.with_auto_renew();
    packer.client = client(&channel, "packer", "c");
    let mut handles = Vec::new();
    for id in ["A", "B", "C"] {
        let large = v2::Message { body: "x".repeat(1000).into(), ..message(TOPIC, id, |_| {}) };
        send_one(&mut client(&channel, "shop", "shop"), large).await;
        handles.push(packer.receive().await.remove(0).handle);
    }
    assert_eq!(packer.forward(&handles[0]).await, Code::Ok);
    assert_eq!(packer.forward(&handles[1]).await, Code::TooManyRequests);
    assert_eq!(packer.forward(&handles[2]).await, Code::TooManyRequests);
    set_quota(0).await;
    assert_eq!(packer.forward(&handles[1]).await, Code::Ok);
    let dead_letters = format!("%DLQ%{GROUP}");
    eventually("it is a dead letter", async || visible(&cluster, &dead_letters, "B").await.len() == 1).await;
    // C is still in flight, so it returns when its client stops. No message returns in the millisecond of its pop.
    clock.advance(Duration::from_secs(1));
    packer.client.notify_client_termination(v2::NotifyClientTerminationRequest::default()).await.unwrap();
    packer.client = client(&channel, "packer", "other");
    assert_eq!(packer.receive().await[0].system.message_id, "C");
}

#[tokio::test]
async fn node_certificate_gives_a_call_no_rights() {
    let certificate = Certificate::new();
    let (cluster, _) = certificate.start_broker(&users()).await;
    let channel = Channel::connect_with(certificate.security.connector(), &cluster.address).await.unwrap();
    assert_eq!(heartbeat(&mut Client::new(channel.with_client_id("node").unwrap())).await, Code::Unauthorized);
}

#[tokio::test]
async fn stranger_is_rejected_at_every_replica_although_its_request_never_ends() {
    let certificate = Certificate::new();
    let group = certificate.start_group(&users()).await;
    for replica in [&group.master, &group.slaves[0]] {
        let mut channel =
            certificate.channel(&replica.address).await.with_credentials(Credentials::new("shop", "wrong"));
        let endless = Body::new(StreamBody::new(stream::pending::<Result<Frame<Bytes>, Status>>()));
        let request = http::Request::post("/apache.rocketmq.v2.MessagingService/SendMessage").body(endless).unwrap();
        let response = timeout(TIMEOUT, channel.call(request)).await.unwrap().unwrap();
        let bytes = response.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(code(&v2::SendMessageResponse::decode(&bytes[5..]).unwrap().status), Code::Unauthorized);
    }
}

/// An earlier response would reset the stream, which some clients report instead of the status.
#[tokio::test]
async fn wrong_secret_is_rejected_after_the_end_of_its_request() {
    let certificate = Certificate::new();
    let (cluster, _) = certificate.start_broker(&users()).await;
    let mut channel = certificate.channel(&cluster.address).await.with_credentials(Credentials::new("shop", "wrong"));
    // A connection without a valid signature has no room for the longer message.
    for length in [10_u32, 10_000] {
        let has_ended = Arc::new(AtomicBool::new(false));
        let signal = has_ended.clone();
        let frame = |chunk: Vec<u8>| Ok::<_, Status>(Frame::data(Bytes::from(chunk)));
        let prefix = frame([&[0_u8][..], &length.to_be_bytes()[..]].concat());
        let rest = stream::once(async move {
            sleep(Duration::from_millis(100)).await;
            signal.store(true, Ordering::Relaxed);
            frame(vec![0; length as usize])
        });
        let body = Body::new(StreamBody::new(futures_util::StreamExt::chain(stream::iter([prefix]), rest)));
        let request = http::Request::post("/apache.rocketmq.v2.MessagingService/SendMessage").body(body).unwrap();
        let bytes = channel.call(request).await.unwrap().into_body().collect().await.unwrap().to_bytes();
        assert!(has_ended.load(Ordering::Relaxed), "{length}");
        assert_eq!(code(&v2::SendMessageResponse::decode(&bytes[5..]).unwrap().status), Code::Unauthorized);
    }
}

#[tokio::test]
async fn connection_is_closed_after_too_many_failures() {
    let certificate = Certificate::new();
    let (cluster, _) = certificate.start_broker(&users()).await;
    let channel = certificate.channel(&cluster.address).await;
    // After a valid signature the connection has no deadline.
    assert_eq!(heartbeat(&mut client(&channel, "shop", "c")).await, Code::Ok);
    let mut stranger = client(&channel, "nobody", "c");
    for _ in 0..MAX_FAILURES_PER_CONNECTION {
        assert_eq!(heartbeat(&mut stranger).await, Code::Unauthorized);
    }
    eventually("the connection is closed", async || channel.is_closed()).await;
}

#[tokio::test]
async fn user_beyond_its_quotas_gets_too_many_requests() {
    let certificate = Certificate::new();
    let mut users = users();
    let quotas = Quotas { messages_per_second: Some(1), bytes_per_second: None, connections: Some(1) };
    let change = UserChange { username: "shop".into(), quotas, ..UserChange::default() };
    users.change_user(&change, SystemClock.now()).unwrap();
    let (cluster, _) = certificate.start_broker(&users).await;
    let channel = certificate.channel(&cluster.address).await;
    let mut first = client(&channel, "shop", "first");
    let mut second = client(&channel, "shop", "second");
    // This uses up the quota of an hour.
    assert_eq!(send_code(&mut first, 3600).await, Code::Ok);
    assert_eq!(send_code(&mut first, 1).await, Code::TooManyRequests);
    assert_eq!(heartbeat(&mut second).await, Code::TooManyRequests);
    first.notify_client_termination(v2::NotifyClientTerminationRequest::default()).await.unwrap();
    assert_eq!(heartbeat(&mut second).await, Code::Ok);
}

#[tokio::test]
async fn permissive_mode_accepts_unsigned_calls_and_judges_signed_ones() {
    let mut certificate = Certificate::new();
    certificate.security.authentication = AuthenticationMode::Permissive;
    let group = certificate.start_group(&users()).await;
    for replica in [&group.master, &group.slaves[0]] {
        let channel = certificate.channel(&replica.address).await;
        assert_eq!(send_code(&mut Client::new(channel.with_client_id("c").unwrap()), 1).await, Code::Ok);
        for (user, expected) in [("shop", Code::Ok), ("rival", Code::Forbidden), ("nobody", Code::Unauthorized)] {
            assert_eq!(send_code(&mut client(&channel, user, "c"), 1).await, expected, "{user}");
        }
    }
}

#[tokio::test]
async fn plain_text_from_another_machine_is_told_to_use_tls() {
    let handler = mq_grpc::name_server_handler(Certificate::new().security.tls);
    let address = serve_once(handler, "192.0.2.1:1".parse().unwrap()).await;
    let mut plain = Client::new(Channel::connect(&address).await.unwrap());
    let status = plain.heartbeat(v2::HeartbeatRequest::default()).await.unwrap_err();
    assert_eq!((status.code(), status.message()), (tonic::Code::PermissionDenied, TLS_REQUIRED));
}

#[tokio::test]
async fn receive_moves_exhausted_messages_whatever_the_quota() {
    let certificate = Certificate::new();
    let (cluster, _) = certificate.start_broker(&users()).await;
    let quotas = Quotas { bytes_per_second: Some(1), ..Quotas::default() };
    let change = UserChange { username: "packer".into(), quotas, ..UserChange::default() };
    cluster.admin().users_at(&cluster.address).change_user(&change).await.all().unwrap();
    let channel = certificate.channel(&cluster.address).await;
    let mut packer = cluster
        .set_up_consumer(|group| {
            group.retry_max_times = 0;
            group.consume_message_orderly = true;
        })
        .await;
    packer.client = client(&channel, "packer", "c");
    packer.request.batch_size = 1;
    for id in ["A", "B", "C"] {
        let large = v2::Message { body: "x".repeat(1000).into(), ..message(TOPIC, id, |_| {}) };
        send_one(&mut client(&channel, "shop", "shop"), large).await;
        let received = packer.receive().await.remove(0);
        assert_eq!(received.system.message_id, id);
        packer.fail(&received).await;
    }
}

#[tokio::test]
async fn routed_call_has_the_rights_of_its_user_and_not_those_of_the_node() {
    let certificate = Certificate::new();
    let (a, clock) = certificate.start_broker(&users()).await;
    // A new broker copies the users.
    let b = Box::pin(Cluster::start_on(clock, certificate.security.clone(), |config| {
        config.broker_name = "broker-b".into();
        config.name_servers = vec![a.name_server.clone()];
    }))
    .await;
    a.await_masters(2).await;
    b.await_masters(2).await;
    a.create_topic(TOPIC, 1, "MIXED").await;
    let channel = certificate.channel(&a.address).await;
    let commit = v2::EndTransactionRequest {
        topic: resource(TOPIC),
        message_id: "D".into(),
        transaction_id: send_half(&mut client(&channel, "shop", "p")).await,
        resolution: TransactionResolution::Commit.into(),
        ..v2::EndTransactionRequest::default()
    };
    assert!(commit.transaction_id.ends_with(".broker-b"), "{commit:?}");
    for (user, expected) in [("rival", Code::Forbidden), ("shop", Code::Ok)] {
        let response = client(&channel, user, "p").end_transaction(commit.clone()).await.unwrap().into_inner();
        assert_eq!(code(&response.status), expected, "{user}");
    }
}
