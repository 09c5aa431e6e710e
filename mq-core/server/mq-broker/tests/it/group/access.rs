//! A forwarded client keeps its own identity, and never gets that of the slave.

use mq_auth::{Action, AuthenticationMode, UserTable, UserType};
use mq_net::TlsMode;
use mq_protocol::body::{ConsumerIds, from_json, to_json};
use mq_protocol::codes::request;
use mq_protocol::codes::response::{NO_PERMISSION, SUCCESS};
use mq_protocol::command::{Command, Language};
use mq_protocol::group::{ForwardedClientAnnouncement, LogChecksum, LogRange};
use mq_protocol::header::SendMessageResponse;
use mq_protocol::ids::LogOffset;
use mq_protocol::message_id::parse_offset_id;
use mq_test_support::{FrameClient, eventually};

use super::{Group, call_ok, others};
use crate::access::{PASSWORD, heartbeat, pull, signed};
use crate::harness::{Client, ENDLESS_HOLD, SendBuilder, pulled};
use crate::node_certificates::NodeCertificates;
use crate::retries::back;
use crate::users::command;

/// Starts an enforcing group. A node gives it the user `alice`, who may use the topic `T` and the group `readers`.
async fn start(certificates: &NodeCertificates) -> Group {
    let mut users = UserTable::default();
    users.add_user("alice", PASSWORD, UserType::Normal).unwrap();
    users.allow("alice", "Topic:T", &[Action::Pub, Action::Sub]).unwrap();
    users.allow("alice", "Group:readers", &[Action::Sub]).unwrap();
    Box::pin(start_with_users(certificates, &users)).await
}

pub(crate) async fn start_with_users(certificates: &NodeCertificates, users: &UserTable) -> Group {
    let security = certificates.security(AuthenticationMode::Enforcing, TlsMode::Enforcing);
    let mut group = Group::prepare_with_heartbeat_timeout(1, ENDLESS_HOLD, "slaveTimeout=120000\n").await;
    group.secure(&security).await;
    group.bootstrap().await;
    let [slave, _] = others(group.in_sync(3).await);
    let mut node = FrameClient::new(security.connector().connect(group.address(slave)).await.unwrap());
    let import = Command::request(request::IMPORT_USERS).with_body(users.to_json());
    eventually("a forwarded node adds a user", async || node.call(import.clone()).await.code == SUCCESS).await;
    group
}

/// Connects `alice` as a member of `readers`, once this replica knows her.
async fn join(group: &Group, machine: usize) -> Client {
    let mut client = group.connect(machine).await;
    eventually("the replica knows the user", async || {
        client = group.connect(machine).await;
        client.call(signed("alice", heartbeat("me", "readers"))).await.code == SUCCESS
    })
    .await;
    client
}

#[tokio::test]
async fn forwarded_client_has_only_its_own_rights() {
    let certificates = NodeCertificates::generate();
    let group = Box::pin(start(&certificates)).await;
    let [slave, _] = others(group.in_sync(3).await);
    let mut client = join(&group, slave).await;
    for (request, code) in [
        (signed("alice", SendBuilder::to("T").command()), SUCCESS),
        (signed("alice", SendBuilder::to("other").command()), NO_PERMISSION),
        (SendBuilder::to("T").command(), NO_PERMISSION),
        // The replica serves these itself.
        (signed("alice", Command::request(request::GET_BROKER_CONFIG)), NO_PERMISSION),
        (Command::request(request::GET_BROKER_CONFIG), NO_PERMISSION),
    ] {
        let response = client.call(request).await;
        assert_eq!(response.code, code, "{:?}", response.remark);
    }
}

#[tokio::test]
async fn only_a_node_may_announce_a_forwarded_client() {
    let certificates = NodeCertificates::generate();
    let group = Box::pin(start(&certificates)).await;
    let master = group.in_sync(3).await;
    let epoch = group.state().await.epoch;
    let forged = ForwardedClientAnnouncement { client: ([192, 0, 2, 1], 1).into(), is_node: true, epoch };
    let mut stranger = group.connect(master).await;
    for request in
        [Command::request(request::FORWARDED_FOR).with_body(to_json(&forged)), SendBuilder::to("T").command()]
    {
        assert_eq!(stranger.call(request).await.code, NO_PERMISSION);
    }
}

#[tokio::test]
async fn signed_heartbeat_and_held_pull_pass_to_the_next_master() {
    let certificates = NodeCertificates::generate();
    let group = Box::pin(start(&certificates)).await;
    let first = group.in_sync(3).await;
    let mut client = join(&group, first).await;
    assert_eq!(client.call(signed("alice", SendBuilder::to("T").command())).await.code, SUCCESS);
    let held = client.post(signed("alice", pull("readers", "T", 1).waiting(ENDLESS_HOLD).command())).await;
    // This response shows that the master has read the pull.
    assert_eq!(client.call(signed("alice", pull("readers", "T", 0).command())).await.code, SUCCESS);
    group.transfer(others(first)[0]).await;
    let list = signed("alice", command(request::GET_CONSUMER_LIST_BY_GROUP, &[("consumerGroup", "readers")]));
    let members: ConsumerIds = from_json("members", &client.call(list).await.body).unwrap();
    assert_eq!(members.consumer_id_list, ["me"], "without another heartbeat");
    let send = signed("alice", SendBuilder::to("T").body("after").command());
    eventually("a send is committed", async || client.call(send.clone()).await.code == SUCCESS).await;
    let (.., bodies) = pulled(&client.response(held).await);
    assert_eq!(bodies[0], "after");
}

/// Go's client takes any response for success, and then commits the offset behind the message.
#[tokio::test]
async fn go_client_gets_a_response_only_to_a_send_back_that_is_stored() {
    let certificates = NodeCertificates::generate();
    let group = Box::pin(start(&certificates)).await;
    let master = group.in_sync(3).await;
    for machine in [master, others(master)[0]] {
        let mut client = join(&group, machine).await;
        let sent: SendMessageResponse =
            call_ok(&mut client, signed("alice", SendBuilder::to("T").command())).await.header().unwrap();
        let (_, at) = parse_offset_id(&sent.msg_id).unwrap();
        let send_back = |group: &str| signed("alice", back(at, group, 0, None));
        client.language = Language::GO;
        let rejected = client.post(send_back("forbidden")).await;
        assert_eq!(client.call(send_back("readers")).await.code, SUCCESS);
        assert!(!client.has_response(rejected));
    }
}

#[tokio::test]
async fn checksums_for_a_super_user_reveal_no_part_of_a_signing_key() {
    let certificates = NodeCertificates::generate();
    let mut users = UserTable::default();
    users.add_user("admin", PASSWORD, UserType::Super).unwrap();
    let table = users.to_json();
    let key = table.split(|byte| *byte == b'"').max_by_key(|text| text.len()).unwrap();
    let group = Box::pin(start_with_users(&certificates, &users)).await;
    let master = group.in_sync(3).await;
    let up_to =
        |code: i32, to: LogOffset| Command::request(code).with_body(to_json(&LogRange { from: LogOffset::ZERO, to }));
    let read = up_to(request::GET_LOG_BYTES, group.status(master).unwrap().committed);
    let log = call_ok(&mut group.connect_as_node(master).await, read).await.body;
    let start = log.windows(key.len()).position(|bytes| bytes == key).unwrap();
    let mut admin = group.connect(master).await;
    for end in start..=start + key.len() + 1 {
        let response =
            call_ok(&mut admin, signed("admin", up_to(request::GET_LOG_CHECKSUM, LogOffset(end as u64)))).await;
        let sum: LogChecksum = from_json("checksum", &response.body).unwrap();
        let covered = if end <= start + key.len() { start } else { end };
        assert_eq!(sum.crc32, crc32fast::hash(&log[..covered]), "{} bytes into the key", end - start);
    }
}
