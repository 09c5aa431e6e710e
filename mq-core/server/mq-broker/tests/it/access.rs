//! Tests of authentication, authorization and quotas, where a request's header does not show what it touches.

use std::time::Duration;

use mq_auth::Action::{All, Get, Pub, Sub, Update};
use mq_auth::{AuthenticationMode, Credentials, MAX_FAILURES_PER_CONNECTION, UserType};
use mq_broker::{Verdict, VerdictRequest, edit_user_table};
use mq_net::AUTHENTICATION_TIMEOUT;
use mq_protocol::batch::{self, BatchItem};
use mq_protocol::body::{
    AuditLine, ConsumeStats, ConsumerData, HeartbeatData, ProducerData, Quotas, TopicConfigTable, UserChange,
    from_json, to_json,
};
use mq_protocol::codes::request;
use mq_protocol::codes::response::{NO_PERMISSION, REQUEST_CODE_NOT_SUPPORTED, SUCCESS, SYSTEM_BUSY};
use mq_protocol::command::Command;
use mq_protocol::header::SendMessageResponse;
use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_protocol::message_id::parse_offset_id;
use mq_protocol::properties::{Properties, name};
use mq_protocol::recall::RecallHandle;
use mq_protocol::sys_flag::{TRANSACTION_COMMIT, TRANSACTION_ROLLBACK};
use mq_protocol::{record, topic};
use mq_test_support::eventually;
use serde_json::json;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use crate::harness::{
    BrokerEnv, Client, ENDLESS_HOLD, PullBuilder, START, SendBuilder, TestBroker, commit_offset, end, query_offset,
};
use crate::pop;
use crate::retries::back;
use crate::topics_and_groups::{create, delete};
use crate::users::{command, view};

pub(crate) const PASSWORD: &str = "correct-horse-battery";

pub(crate) fn signed(user: &str, mut request: Command) -> Command {
    Credentials::new(user, PASSWORD).sign(&mut request);
    request
}

/// Starts a broker on which `alice` and `bob` each have the topics and groups that begin with their name.
async fn start(env: &BrokerEnv, mode: AuthenticationMode) -> TestBroker {
    edit_user_table(env.directory.path(), |users| {
        users.add_user("admin", PASSWORD, UserType::Super)?;
        for user in ["alice", "bob"] {
            users.add_user(user, PASSWORD, UserType::Normal)?;
            users.allow(user, &format!("Topic:{user}*"), &[Pub, Sub, Update])?;
            users.allow(user, &format!("Group:{user}*"), &[Sub, Get])?;
        }
        users.add_user("reader", PASSWORD, UserType::Normal)?;
        users.allow("reader", "*", &[Sub])?;
        users.add_user("a", PASSWORD, UserType::Normal)?;
        users.allow("a", "Group:a", &[Sub])?;
        users.allow("a", "Topic:b*", &[Sub])?;
        users.add_user("counted", PASSWORD, UserType::Super)?;
        let quotas = Quotas { messages_per_second: Some(1), ..Quotas::default() };
        users
            .change_user(&UserChange { username: "counted".into(), quotas, ..UserChange::default() }, UnixMillis(0))?;
        users.add_user("limited", PASSWORD, UserType::Super)?;
        let quotas = Quotas { bytes_per_second: Some(1), connections: Some(1), ..Quotas::default() };
        users.change_user(&UserChange { username: "limited".into(), quotas, ..UserChange::default() }, UnixMillis(0))
    })
    .unwrap();
    env.start_with(|config| {
        config.security.authentication = mode;
        config.metrics_enabled = true;
        config.recall = true;
    })
    .await
}

/// A connection on which one user signs every request.
struct UserClient {
    user: &'static str,
    client: Client,
}

impl UserClient {
    async fn connect(broker: &TestBroker, user: &'static str) -> Self {
        Self { user, client: broker.connect().await }
    }

    async fn call(&mut self, request: Command) -> Command {
        self.client.call(signed(self.user, request)).await
    }

    async fn call_ok(&mut self, request: Command) -> Command {
        let response = self.call(request).await;
        assert_eq!(response.code, SUCCESS, "{:?}", response.remark);
        response
    }

    async fn send(&mut self, send: SendBuilder) -> SendMessageResponse {
        self.call_ok(send.command()).await.header().unwrap()
    }

    /// Returns the reason of the denial.
    async fn denied(&mut self, request: Command) -> String {
        let response = self.call(request).await;
        assert_eq!(response.code, NO_PERMISSION, "{:?}", response.remark);
        response.remark.unwrap().to_string()
    }
}

/// Starts an enforcing broker, and connects `alice` and `bob`.
async fn start_enforcing(env: &BrokerEnv) -> (TestBroker, UserClient, UserClient) {
    let broker = start(env, AuthenticationMode::Enforcing).await;
    let alice = UserClient::connect(&broker, "alice").await;
    let bob = UserClient::connect(&broker, "bob").await;
    (broker, alice, bob)
}

/// Makes a heartbeat for the producer group of [`SendBuilder`] and for one consumer group.
pub(crate) fn heartbeat(client_id: &str, group: &str) -> Command {
    let data = HeartbeatData {
        client_id: client_id.into(),
        producer_data_set: vec![ProducerData { group_name: "producers".into(), ..ProducerData::default() }],
        consumer_data_set: vec![ConsumerData { group_name: group.into(), ..ConsumerData::default() }],
        ..HeartbeatData::default()
    };
    Command::request(request::HEART_BEAT).with_body(to_json(&data))
}

pub(crate) fn pull(group: &str, topic: &str, from: i64) -> PullBuilder {
    let mut pull = PullBuilder::new(topic, 0, from);
    pull.0.consumer_group = group.into();
    pull
}

fn log_offset(receipt: &SendMessageResponse) -> LogOffset {
    parse_offset_id(&receipt.msg_id).unwrap().1
}

fn metric(broker: &TestBroker, name: &str) -> u64 {
    let text = broker.metrics();
    text.lines().find(|line| line.starts_with(name)).unwrap().rsplit(' ').next().unwrap().parse().unwrap()
}

#[tokio::test]
async fn unsigned_request_is_rejected_whatever_its_code() {
    let (broker, mut alice, _) = start_enforcing(&BrokerEnv::new()).await;
    for code in request::ALL.iter().map(|(code, _)| *code).chain([4711]) {
        assert_eq!(broker.connect().await.call(Command::request(code)).await.code, NO_PERMISSION, "{code}");
    }
    assert_eq!(alice.call(Command::request(4711)).await.code, REQUEST_CODE_NOT_SUPPORTED);
}

#[tokio::test]
async fn denial_names_the_command_that_allows_the_request() {
    let (broker, mut alice, _) = start_enforcing(&BrokerEnv::new()).await;
    let reason = alice.denied(SendBuilder::to("bob-orders").command()).await;
    assert_eq!(reason, "user alice may not Pub Topic:bob-orders; run `mq acl allow alice Pub Topic:bob-orders`");
    assert_eq!(metric(&broker, "checkback_denied_requests"), 1);
}

#[tokio::test]
async fn connection_belongs_to_its_first_user() {
    let (_broker, mut alice, _) = start_enforcing(&BrokerEnv::new()).await;
    alice.send(SendBuilder::to("alice-orders")).await;
    let send = SendBuilder::to("alice-orders").command();
    assert_eq!(alice.client.call(signed("admin", send.clone())).await.code, NO_PERMISSION);
    assert_eq!(alice.client.call(send).await.code, NO_PERMISSION);
}

#[tokio::test]
async fn connection_is_closed_after_too_many_failures() {
    let (broker, ..) = start_enforcing(&BrokerEnv::new()).await;
    let mut stranger = UserClient::connect(&broker, "nobody").await;
    for _ in 0..MAX_FAILURES_PER_CONNECTION {
        stranger.denied(Command::request(request::GET_BROKER_CONFIG)).await;
    }
    assert!(stranger.client.read().await.is_none());
    assert_eq!(metric(&broker, "checkback_authentication_failures"), u64::from(MAX_FAILURES_PER_CONNECTION));
}

#[tokio::test]
async fn permissive_mode_accepts_unsigned_requests_unless_they_reach_users_or_keys() {
    let broker = start(&BrokerEnv::new(), AuthenticationMode::Permissive).await;
    let mut unsigned = broker.connect().await;
    unsigned.send(SendBuilder::to("orders")).await;
    assert_eq!(metric(&broker, "checkback_unsigned_requests"), 1);
    assert_eq!(metric(&broker, "checkback_plain_text_connections"), 1);
    for code in [
        request::AUTH_LIST_USER,
        request::LIST_USER_DETAILS,
        request::GET_USER_TABLE,
        request::GET_LOG_BYTES,
        request::GET_LOG_CHECKSUM,
    ] {
        assert_eq!(unsigned.call(Command::request(code)).await.code, NO_PERMISSION, "{code}");
    }
    UserClient::connect(&broker, "alice").await.denied(SendBuilder::to("orders").command()).await;
}

#[tokio::test]
async fn verdict_needs_pub_on_every_topic_of_the_transaction() {
    let (_broker, mut alice, mut bob) = start_enforcing(&BrokerEnv::new()).await;
    let half = alice.send(SendBuilder::to("alice-orders").half("single")).await;
    bob.denied(end(&half, "producers", TRANSACTION_ROLLBACK)).await;
    alice.call_ok(end(&half, "producers", TRANSACTION_COMMIT)).await;

    let part = |topic: &str, part: &'static str| {
        SendBuilder::to(topic).half(topic).property(name::SHARED_ID, "shared").property(name::PART, part)
    };
    alice.send(part("alice-orders", "1/2")).await;
    let intruder = bob.send(part("bob-orders", "2/2")).await;
    assert!(bob.denied(end(&intruder, "producers", TRANSACTION_ROLLBACK)).await.contains("the topic of this message"));
}

#[tokio::test]
async fn check_goes_only_to_a_client_that_may_publish_to_its_topic() {
    let env = BrokerEnv::new();
    let (broker, mut alice, mut bob) = start_enforcing(&env).await;
    bob.call_ok(heartbeat("sender", "bob")).await;
    alice.send(SendBuilder::to("alice-orders").half("key")).await;
    let advance_until = async |counter: &str| {
        eventually("the counter rises", async || {
            env.clock.advance(Duration::from_secs(1));
            metric(&broker, counter) > 0
        })
        .await;
    };
    advance_until("checkback_nobody_to_ask").await;
    assert_eq!(metric(&broker, "checkback_checks_sent"), 0);
    alice.call_ok(heartbeat("sender", "alice")).await;
    advance_until("checkback_checks_sent").await;
    alice.client.request(request::CHECK_TRANSACTION_STATE).await;
}

#[tokio::test]
async fn message_named_by_its_offset_is_authorized_by_its_own_topic() {
    let (_broker, mut alice, mut bob) = start_enforcing(&BrokerEnv::new()).await;
    let at = log_offset(&alice.send(SendBuilder::to("alice-orders")).await);
    alice.call_ok(heartbeat("a", "alice")).await;
    bob.call_ok(heartbeat("b", "bob")).await;
    let id = mq_protocol::message_id::offset_id(([127, 0, 0, 1], 1).into(), at);
    let consume =
        command(request::CONSUME_MESSAGE_DIRECTLY, &[("consumerGroup", "bob"), ("clientId", "b"), ("msgId", &id)]);
    for request in [view(at), back(at, "bob", 0, None), consume] {
        let reason = bob.denied(request).await;
        assert!(reason.contains("the topic of this message") && !reason.contains("alice"), "{reason}");
    }
    alice.call_ok(view(at)).await;
    alice.call_ok(back(at, "alice", 0, None)).await;
}

#[tokio::test]
async fn retry_stays_in_its_retry_topic_despite_forged_properties() {
    let (broker, mut alice, _) = start_enforcing(&BrokerEnv::new()).await;
    alice.call_ok(heartbeat("a", "alice")).await;
    let forged = "REAL_TOPIC\u{1}bob-orders\u{2}".repeat(2);
    let send = SendBuilder { properties: Properties::parse(&forged.into()), ..SendBuilder::to("alice-orders") };
    let at = log_offset(&alice.send(send).await);
    alice.call_ok(back(at, "alice", 1, None)).await;
    let mut admin = UserClient::connect(&broker, "admin").await;
    let waiting = admin.call_ok(pull("admin", topic::SCHEDULE, 0).command()).await;
    assert_eq!(record::decode_all(&waiting.body).unwrap()[0].message.property(name::REAL_TOPIC), Some("%RETRY%alice"));
}

#[tokio::test]
async fn acknowledgement_cannot_forge_properties_by_its_group() {
    let (_broker, mut alice, _) = start_enforcing(&BrokerEnv::new()).await;
    alice.send(SendBuilder::to("alice-orders")).await;
    let fields = [
        ("consumerGroup", "alice\u{2}REAL_TOPIC\u{1}bob-orders"),
        ("topic", "alice-orders"),
        ("queueId", "0"),
        ("offset", "0"),
        ("invisibleTime", "1"),
        ("extraInfo", "0 0 1 0 0 broker-a 0"),
    ];
    for code in [request::ACK_MESSAGE, request::CHANGE_MESSAGE_INVISIBLETIME] {
        let remark = alice.call(command(code, &fields)).await.remark.unwrap_or_default();
        assert!(remark.contains("may only have letters"), "{code}: {remark}");
    }
}

#[tokio::test]
async fn send_to_a_retry_topic_needs_sub_on_its_group() {
    let (_broker, mut alice, mut bob) = start_enforcing(&BrokerEnv::new()).await;
    alice.call_ok(heartbeat("a", "alice")).await;
    alice.send(SendBuilder::to("%RETRY%alice")).await;
    assert!(bob.denied(SendBuilder::to("%RETRY%alice").command()).await.contains("Sub Group:alice"));
}

#[tokio::test]
async fn reply_is_not_stored_in_a_topic_without_pub() {
    let (_broker, _, mut bob) = start_enforcing(&BrokerEnv::new()).await;
    bob.denied(SendBuilder { code: request::SEND_REPLY_MESSAGE_V2, ..SendBuilder::to("alice-orders") }.command()).await;
}

#[tokio::test]
async fn topics_with_the_messages_of_others_need_a_super_user() {
    let (broker, ..) = start_enforcing(&BrokerEnv::new()).await;
    let mut reader = UserClient::connect(&broker, "reader").await;
    let revive = topic::revive_topic("DefaultCluster");
    for topic in [topic::HALF, topic::OP_HALF, topic::CHECK_MAX_TIME, topic::SCHEDULE, topic::TIMER, &revive] {
        assert!(reader.denied(pull("reader", topic, 0).command()).await.contains("Super user"), "{topic}");
    }
}

#[tokio::test]
async fn update_changes_a_topic_but_creates_none() {
    let (_broker, mut alice, _) = start_enforcing(&BrokerEnv::new()).await;
    alice.send(SendBuilder::to("alice-orders")).await;
    alice.call_ok(create("alice-orders", 8, 6, "")).await;
    assert!(alice.denied(create("alice-new", 8, 6, "")).await.contains("Create Topic:alice-new"));
}

#[tokio::test]
async fn list_of_topics_has_only_those_of_the_user() {
    let (_broker, mut alice, mut bob) = start_enforcing(&BrokerEnv::new()).await;
    alice.send(SendBuilder::to("alice-orders")).await;
    bob.send(SendBuilder::to("bob-orders")).await;
    let listed = alice.call_ok(Command::request(request::GET_ALL_TOPIC_CONFIG)).await;
    let table: TopicConfigTable = from_json("topics", &listed.body).unwrap();
    assert_eq!(table.topic_config_table.into_keys().collect::<Vec<_>>(), ["alice-orders"]);
}

#[tokio::test]
async fn held_pull_of_a_disabled_user_gets_no_message() {
    let (broker, mut alice, _) = start_enforcing(&BrokerEnv::new()).await;
    alice.send(SendBuilder::to("alice-orders")).await;
    alice.call_ok(pull("alice", "alice-orders", 0).command()).await;
    let held =
        alice.client.post(signed("alice", pull("alice", "alice-orders", 1).waiting(ENDLESS_HOLD).command())).await;
    // This response shows that the broker has read the pull.
    alice.call_ok(pull("alice", "alice-orders", 0).command()).await;
    let mut admin = UserClient::connect(&broker, "admin").await;
    let disable = json!({"userStatus": "disable"}).to_string();
    admin.call_ok(command(request::AUTH_UPDATE_USER, &[("username", "alice")]).with_body(disable)).await;
    admin.send(SendBuilder::to("alice-orders")).await;
    assert_eq!(alice.client.response(held).await.code, NO_PERMISSION);
}

#[tokio::test]
async fn consumer_does_not_get_the_signature_of_an_operator() {
    let (broker, mut alice, _) = start_enforcing(&BrokerEnv::new()).await;
    alice.call_ok(heartbeat("a", "alice")).await;
    let describe = command(request::GET_CONSUMER_RUNNING_INFO, &[("consumerGroup", "alice"), ("clientId", "a")]);
    let mut admin = broker.connect().await;
    admin.post(signed("admin", describe)).await;
    let passed_on = alice.client.request(request::GET_CONSUMER_RUNNING_INFO).await;
    assert!(passed_on.ext.get("clientId").is_some());
    assert!(passed_on.ext.get(mq_auth::SIGNATURE_FIELD).is_none());
}

#[tokio::test]
async fn exceeded_quota_is_reported_as_busy() {
    let (broker, ..) = start_enforcing(&BrokerEnv::new()).await;
    let mut first = UserClient::connect(&broker, "limited").await;
    // It uses up the bytes of more than an hour.
    first.send(SendBuilder::to("orders").body(vec![0_u8; 4096])).await;
    assert_eq!(first.call(SendBuilder::to("orders").command()).await.code, SYSTEM_BUSY);
    let mut second = UserClient::connect(&broker, "limited").await;
    assert_eq!(second.call(Command::request(request::GET_BROKER_CONFIG)).await.code, SYSTEM_BUSY);
    assert_eq!(metric(&broker, "checkback_quota_rejections"), 2);
    drop(first);
    eventually("the closed connection no longer counts", async || {
        let mut next = UserClient::connect(&broker, "limited").await;
        next.call(Command::request(request::GET_BROKER_CONFIG)).await.code == SUCCESS
    })
    .await;
}

#[tokio::test]
async fn quota_of_messages_counts_each_message_of_a_batch() {
    let (broker, ..) = start_enforcing(&BrokerEnv::new()).await;
    let mut user = UserClient::connect(&broker, "counted").await;
    // They use up the quota of ten minutes.
    let items: Vec<_> = (0..600).map(|_| BatchItem { flag: 0, body: "x".into(), properties: "".into() }).collect();
    let send = SendBuilder { code: request::SEND_BATCH_MESSAGE, ..SendBuilder::to("orders") };
    user.send(send.body(batch::encode(&items).unwrap())).await;
    let response = user.call(SendBuilder::to("orders").command()).await;
    assert_eq!(response.code, SYSTEM_BUSY);
    assert!(response.remark.unwrap().contains("messages a second"));
}

#[tokio::test]
async fn held_pop_of_a_disabled_user_gets_no_message() {
    let (broker, mut alice, _) = start_enforcing(&BrokerEnv::new()).await;
    let mut admin = UserClient::connect(&broker, "admin").await;
    admin.call_ok(create("alice-orders", 1, 6, "")).await;
    alice.call_ok(heartbeat("a", "alice")).await;
    let header = pop::pop("alice", "alice-orders");
    alice.call(pop::command(&header)).await;
    let held = alice.client.post(signed("alice", pop::command(&pop::waiting(header.clone())))).await;
    // This response shows that the broker has read the pop.
    alice.call(pop::command(&header)).await;
    let disable = json!({"userStatus": "disable"}).to_string();
    admin.call_ok(command(request::AUTH_UPDATE_USER, &[("username", "alice")]).with_body(disable)).await;
    admin.send(SendBuilder::to("alice-orders")).await;
    assert_eq!(alice.client.response(held).await.code, NO_PERMISSION);
}

#[tokio::test]
async fn deadline_closes_only_the_connection_that_has_not_authenticated() {
    let (broker, mut alice, _) = start_enforcing(&BrokerEnv::new()).await;
    alice.send(SendBuilder::to("alice-orders")).await;
    let mut stranger = TcpStream::connect(broker.address).await.unwrap();
    // The timeout of idle connections is longer than this.
    let read = tokio::time::timeout(6 * AUTHENTICATION_TIMEOUT, stranger.read_u8()).await;
    assert!(read.expect("the connection is closed").is_err());
    alice.send(SendBuilder::to("alice-orders")).await;
}

#[tokio::test]
async fn recall_cannot_add_properties() {
    let (_broker, _, mut bob) = start_enforcing(&BrokerEnv::new()).await;
    bob.send(SendBuilder::to("bob-orders")).await;
    let forged = "x\u{2}COLOR\u{1}blue";
    for (key, group, is_accepted) in [("key", "producers", true), (forged, "producers", false), ("key", forged, false)]
    {
        let handle = RecallHandle {
            topic: "bob-orders".into(),
            broker_name: "broker-a".into(),
            deliver_ms: START.0 + 60_001,
            unique_key: key.into(),
        };
        let handle = handle.encode();
        let fields = [("topic", "bob-orders"), ("producerGroup", group), ("recallHandle", handle.as_str())];
        let response = bob.call(command(request::RECALL_MESSAGE, &fields)).await;
        assert_eq!(response.code == SUCCESS, is_accepted, "{key:?} {group:?}: {:?}", response.remark);
    }
}

#[tokio::test]
async fn copied_client_id_does_not_attract_the_checks_of_another_user() {
    let env = BrokerEnv::new();
    let (broker, mut alice, _) = start_enforcing(&env).await;
    let mut other = UserClient::connect(&broker, "admin").await;
    other.call_ok(heartbeat("sender", "admin")).await;
    alice.call_ok(heartbeat("sender", "alice")).await;
    // Equal candidates take turns, so each would get one check.
    for key in ["first", "second"] {
        alice.send(SendBuilder::to("alice-orders").half(key)).await;
    }
    eventually("both are checked", async || {
        env.clock.advance(Duration::from_secs(1));
        metric(&broker, "checkback_checks_sent") >= 2
    })
    .await;
    for _ in 0..2 {
        alice.client.request(request::CHECK_TRANSACTION_STATE).await;
    }
}

#[tokio::test]
async fn copied_key_in_another_topic_does_not_hide_a_half_message() {
    let broker = BrokerEnv::new().start().await;
    let mut client = broker.connect().await;
    for topic in ["alice-orders", "bob-orders"] {
        client.send(SendBuilder::to(topic).half("key")).await;
    }
    let service = broker.node.acquire().await.service();
    let from = service.connect(broker.address);
    let verdict = VerdictRequest {
        producer: None,
        producer_group: "producers".into(),
        topic: Some("alice-orders".into()),
        unique_key: Some("key".into()),
        position: None,
        verdict: Verdict::Commit,
        is_check_response: false,
        is_store_unavailable: false,
    };
    eventually("the index has the key", async || service.end_transaction(&from, verdict.clone()).await.is_ok()).await;
}

#[tokio::test]
async fn group_does_not_read_the_retries_of_a_group_whose_name_extends_its_own() {
    let (broker, ..) = start_enforcing(&BrokerEnv::new()).await;
    let mut admin = UserClient::connect(&broker, "admin").await;
    admin.call_ok(create("b", 1, 6, "")).await;
    admin.call_ok(heartbeat("admin", "a_b")).await;
    admin.send(SendBuilder::to("%RETRY%a_b")).await;
    let mut user = UserClient::connect(&broker, "a").await;
    user.call_ok(heartbeat("a", "a")).await;
    for retries in ["%RETRY%a_b", "%RETRY%a_b+orders"] {
        assert!(user.denied(pull("a", retries, 0).command()).await.contains("Group:a_b"), "{retries}");
    }
    let header = pop::pop("a", "b");
    assert!(pop::messages(&header, &user.call(pop::command(&header)).await).is_empty());
    admin.call_ok(delete("b")).await;
    admin.call_ok(pull("a_b", "%RETRY%a_b", 0).command()).await;
}

#[tokio::test]
async fn progress_of_a_group_has_no_offsets_of_a_foreign_topic() {
    let (_broker, mut alice, mut bob) = start_enforcing(&BrokerEnv::new()).await;
    alice.send(SendBuilder::to("alice-orders")).await;
    let ask = command(request::GET_CONSUME_STATS, &[("consumerGroup", "bob"), ("topic", "alice-orders")]);
    let stats: ConsumeStats = from_json("progress", &bob.call_ok(ask).await.body).unwrap();
    assert!(stats.offset_table.is_empty());
}

#[tokio::test]
async fn audit_names_who_changed_settings_offsets_or_quotas() {
    let env = BrokerEnv::new();
    let (broker, ..) = start_enforcing(&env).await;
    let mut admin = UserClient::connect(&broker, "admin").await;
    admin.send(SendBuilder::to("orders")).await;
    admin.call_ok(heartbeat("a", "billing")).await;
    admin.call_ok(Command::request(request::UPDATE_BROKER_CONFIG).with_body("transactionCheckMax=7")).await;
    let reset = [("group", "billing"), ("topic", "orders"), ("timestamp", "0"), ("isForce", "true")];
    admin.call_ok(command(request::INVOKE_BROKER_TO_RESET_OFFSET, &reset)).await;
    let quotas = Quotas { messages_per_second: Some(5), connections: Some(0), ..Quotas::default() };
    let change = UserChange { username: "bob".into(), quotas, ..UserChange::default() };
    admin.call_ok(Command::request(request::CHANGE_USER).with_body(to_json(&change))).await;
    let audit: Vec<AuditLine> =
        from_json("audit", &admin.call_ok(Command::request(request::LIST_AUDIT)).await.body).unwrap();
    let actions: Vec<_> = audit.iter().map(|line| line.action.as_str()).collect();
    assert_eq!(
        actions,
        ["change user bob", "reset offsets billing in orders", "change settings transactionCheckMax=7"]
    );
    assert!(audit.iter().all(|line| line.by.starts_with("User:admin (")), "{audit:?}");
    assert_eq!(audit[0].change.as_deref(), Some("at most 5 messages per second, no limit of connections"));
}

#[tokio::test]
async fn audit_shows_changes_of_users_only_to_super_users() {
    let env = BrokerEnv::new();
    edit_user_table(env.directory.path(), |users| {
        users.add_user("auditor", PASSWORD, UserType::Normal)?;
        users.allow("auditor", "Cluster:DefaultCluster", &[Get])
    })
    .unwrap();
    let (broker, ..) = start_enforcing(&env).await;
    let mut admin = UserClient::connect(&broker, "admin").await;
    let quotas = Quotas { messages_per_second: Some(5), ..Quotas::default() };
    let change = UserChange { username: "bob".into(), quotas, ..UserChange::default() };
    admin.call_ok(Command::request(request::CHANGE_USER).with_body(to_json(&change))).await;
    let mut auditor = UserClient::connect(&broker, "auditor").await;
    let audit: Vec<AuditLine> =
        from_json("audit", &auditor.call_ok(Command::request(request::LIST_AUDIT)).await.body).unwrap();
    assert_eq!((audit[0].action.as_str(), audit[0].change.as_deref()), ("change user bob", None));
}

/// Makes the recall of a message that is due a minute after the start.
pub(crate) fn recall(topic: &str) -> Command {
    let handle = RecallHandle {
        topic: topic.into(),
        broker_name: "broker-a".into(),
        deliver_ms: START.0 + 60_001,
        unique_key: "key".into(),
    };
    command(request::RECALL_MESSAGE, &[("topic", topic), ("recallHandle", handle.encode().as_str())])
}

#[tokio::test]
async fn every_request_that_stores_a_message_uses_up_the_quota() {
    for kind in ["reply without a requester", "retry", "dead letter", "recall"] {
        let env = BrokerEnv::new();
        let (broker, mut alice, _) = start_enforcing(&env).await;
        alice.call_ok(heartbeat("a", "alice")).await;
        let send = || SendBuilder::to("alice-orders").body(vec![0_u8; 4096]);
        let at = log_offset(&alice.send(send()).await);
        let write = match kind {
            "retry" => back(at, "alice", 0, None),
            "dead letter" => back(at, "alice", -1, None),
            "recall" => recall("alice-orders"),
            _ => SendBuilder { code: request::SEND_REPLY_MESSAGE_V2, ..send() }.command(),
        };
        let mut limited = UserClient::connect(&broker, "limited").await;
        assert_ne!(limited.call(write.clone()).await.code, SYSTEM_BUSY, "{kind}");
        assert_eq!(limited.call(write).await.code, SYSTEM_BUSY, "{kind}");
    }
}

#[tokio::test]
async fn search_among_waiting_messages_needs_get_on_their_own_topic() {
    let env = BrokerEnv::new();
    edit_user_table(env.directory.path(), |users| {
        users.add_user("support", PASSWORD, UserType::Normal)?;
        users.allow("support", "Topic:alice*", &[Get])
    })
    .unwrap();
    let (broker, mut alice, mut bob) = start_enforcing(&env).await;
    for (user, topic) in [(&mut bob, "bob-orders"), (&mut alice, "alice-orders")] {
        let send = || SendBuilder::to(topic).property(name::KEYS, "key");
        for send in [send().half(topic), send().property(name::DELAY, "1"), send().property("TIMER_DELAY_SEC", "60")] {
            user.send(send).await;
        }
    }
    let mut support = UserClient::connect(&broker, "support").await;
    for topic in [topic::HALF, topic::SCHEDULE, topic::TIMER] {
        let fields = [
            ("topic", topic),
            ("key", "key"),
            ("maxNum", "32"),
            ("beginTimestamp", "0"),
            ("endTimestamp", "9000000000000"),
        ];
        let search = command(request::QUERY_MESSAGE, &fields);
        eventually("the index has the key", async || support.call(search.clone()).await.code == SUCCESS).await;
        let found = record::decode_all(&support.call_ok(search.clone()).await.body).unwrap();
        let topics: Vec<_> = found.iter().map(|stored| stored.message.property(name::REAL_TOPIC)).collect();
        assert_eq!(topics, [Some("alice-orders")], "{topic}");
        assert!(alice.denied(search).await.contains("Get Topic:alice-orders"), "{topic}");
    }
}

#[tokio::test]
async fn denied_action_stops_only_the_requests_that_it_protects() {
    let env = BrokerEnv::new();
    edit_user_table(env.directory.path(), |users| {
        users.add_user("wide", PASSWORD, UserType::Normal)?;
        users.allow("wide", "*", &[All])
    })
    .unwrap();
    let (broker, ..) = start_enforcing(&env).await;
    let mut admin = UserClient::connect(&broker, "admin").await;
    let mut user = UserClient::connect(&broker, "wide").await;
    let at = log_offset(&admin.send(SendBuilder::to("T")).await);
    admin.call_ok(heartbeat("a", "g")).await;
    let put_group = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(r#"{"groupName":"g"}"#);
    let queue = [("topic", "T"), ("queueId", "0"), ("timestamp", "0")];
    let requests = [
        (create("T", 4, 6, ""), "Create Update"),
        (put_group, "Create Update"),
        (view(at), "Sub Get"),
        (pull("g", "T", 0).command(), "Sub"),
        (commit_offset("g", "T", 0, 0), "Sub"),
        (query_offset("g", "T", 0, None), ""),
        (command(request::GET_MAX_OFFSET, &queue), ""),
        (command(request::SEARCH_OFFSET_BY_TIMESTAMP, &queue), ""),
    ];
    for action in ["Pub", "Sub", "Get", "Create", "Update"] {
        let entries =
            ["Topic:T", "Group:g"].map(|name| json!({"resource": name, "actions": [action], "decision": "Deny"}));
        let acl = json!({"policies": [{"entries": entries}]}).to_string();
        admin.call_ok(command(request::AUTH_UPDATE_ACL, &[("subject", "User:wide")]).with_body(acl)).await;
        for (request, denied_by) in &requests {
            let expected = if denied_by.contains(action) { NO_PERMISSION } else { SUCCESS };
            assert_eq!(user.call(request.clone()).await.code, expected, "request {}, Deny {action}", request.code);
        }
    }
}

#[tokio::test]
async fn producer_unregisters_with_an_empty_consumer_group() {
    let (_broker, mut alice, _) = start_enforcing(&BrokerEnv::new()).await;
    let fields = [("clientID", "a"), ("producerGroup", "producers"), ("consumerGroup", "")];
    alice.call_ok(command(request::UNREGISTER_CLIENT, &fields)).await;
}
