//! Tests of credentials and TLS: users with the fewest rights against enforcing servers, and each wrong configuration.

use std::future::ready;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use mq_admin::Admin;
use mq_client::{
    ClientOptions, ConsumeAction, ConsumeFrom, Credentials, Filter, Message, Producer, ProducerBuilder, PullConsumer,
    PushConsumer, PushConsumerBuilder, ReceivedMessage, SecurityOptions, TlsConnector, TransactionCheck, Verdict,
};
use mq_embedded::{Action, Cluster, ClusterOptions, UserTable, UserType};
use mq_net::TLS_REQUIRED;
use mq_protocol::body::{TopicRoute, UserInfo};
use mq_protocol::codes::{request, response};
use mq_test_support::{ScriptedServer, equal, eventually};

use crate::cluster::{HandlerLog, TEST_TIMEOUT, body};
use crate::scripted_brokers::stored;

const SECRET: &str = "the-secret-of-this-test";
/// An address for documentation, at which nothing listens.
const REMOTE: &str = "192.0.2.1:9876";

/// `writer` may only publish to T, and `reader` may only consume it as the group G.
async fn start_cluster() -> Cluster {
    let mut users = UserTable::default();
    for (name, user_type) in [("root", UserType::Super), ("writer", UserType::Normal), ("reader", UserType::Normal)] {
        users.add_user(name, SECRET, user_type).expect("valid");
    }
    users.allow("writer", "Topic:T", &[Action::Pub]).expect("valid");
    users.allow("reader", "Topic:T", &[Action::Sub]).expect("valid");
    users.allow("reader", "Group:G", &[Action::Sub]).expect("valid");
    Cluster::start(ClusterOptions { users: Some(users), ..ClusterOptions::fast() }).await.expect("starts")
}

fn trusting(cluster: &Cluster) -> SecurityOptions {
    SecurityOptions::default().tls(TlsConnector::from_ca_file(&cluster.ca_file()).expect("a certificate"))
}

fn user(cluster: &Cluster, name: &str) -> SecurityOptions {
    trusting(cluster).credentials(Credentials::new(name, SECRET))
}

fn client_options(cluster: &Cluster, security: SecurityOptions) -> ClientOptions {
    let options = ClientOptions::new(cluster.name_servers()).security(security);
    ClientOptions { connect_timeout: TEST_TIMEOUT, request_timeout: TEST_TIMEOUT, ..options }
}

fn producer(cluster: &Cluster, security: SecurityOptions) -> ProducerBuilder {
    let options = client_options(cluster, security);
    Producer::builder("").client_options(|own| *own = options).group("P").send_timeout(TEST_TIMEOUT)
}

fn consumer(cluster: &Cluster, security: SecurityOptions, group: &str) -> PushConsumerBuilder {
    let options = client_options(cluster, security);
    let builder = PushConsumer::builder("").client_options(|own| *own = options).group(group);
    builder.subscribe("T", Filter::all()).consume_from(ConsumeFrom::First)
}

async fn acknowledge(_: Vec<ReceivedMessage>) -> ConsumeAction {
    ConsumeAction::Ack
}

/// Starts a cluster in which `writer` has created T by a send.
async fn cluster_with_message() -> (Cluster, Admin) {
    let cluster = start_cluster().await;
    let writer = producer(&cluster, user(&cluster, "writer")).build().await.expect("admitted");
    writer.send(Message::new("T", "first")).await.expect("stored");
    let admin = Admin::new(client_options(&cluster, user(&cluster, "root"))).expect("valid");
    eventually("the route", async || admin.route("T").await).await;
    (cluster, admin)
}

#[tokio::test]
async fn user_with_only_pub_sends_in_every_way() {
    let (cluster, _) = cluster_with_message().await;
    let builder = producer(&cluster, user(&cluster, "writer")).topics(["T"]);
    let writer = builder.checker(|_: TransactionCheck| ready(Verdict::Commit)).build().await.expect("admitted");
    writer.send_oneway(Message::new("T", "oneway")).await.expect("written");
    let half = writer.send_half(Message::new("T", "ended").max_checks(1000)).await.expect("stored");
    writer.end(&half, Verdict::Commit).await.expect("acknowledged");
    writer.send_half(Message::new("T", "checked")).await.expect("stored");

    let seen = HandlerLog::default();
    let log = seen.clone();
    let handler = move |batch: Vec<ReceivedMessage>| {
        batch.iter().for_each(|message| log.add(body(message)));
        ready(ConsumeAction::Ack)
    };
    let _reader = consumer(&cluster, user(&cluster, "reader"), "G").orderly(handler).start().await.expect("admitted");
    eventually("all messages", async || equal(seen.sorted(), ["checked", "ended", "first", "oneway"])).await;
}

#[tokio::test]
async fn user_with_only_sub_retries_a_message_until_it_is_a_dead_letter() {
    let (cluster, admin) = cluster_with_message().await;
    let builder = consumer(&cluster, user(&cluster, "reader"), "G");
    let builder = builder.options(|options| options.max_reconsume_times = Some(1));
    let failing = |_: Vec<ReceivedMessage>| ready(ConsumeAction::RetryLater);
    let reader = builder.concurrent(failing).start().await.expect("admitted");
    eventually("the dead letter", async || equal(admin.client().lag("G", "%DLQ%G").await.ok(), Some(1_u64))).await;
    eventually("the committed offset", async || equal(reader.client().lag("G", "T").await.ok(), Some(0_u64))).await;
}

#[tokio::test]
async fn user_with_only_sub_pulls() {
    let (cluster, _) = cluster_with_message().await;
    let options = client_options(&cluster, user(&cluster, "reader"));
    let builder = PullConsumer::builder("").client_options(|own| *own = options).group("G");
    let reader = builder.consume_from(ConsumeFrom::First).build().await.expect("admitted");
    reader.assign(reader.queues("T").await.expect("a route")).await.expect("assigned");
    eventually("the message", async || reader.poll(Duration::from_secs(1)).await.expect("allowed").pop()).await;
    reader.commit().await.expect("allowed");
}

#[tokio::test]
async fn wrong_configuration_fails_each_entry_point_with_its_cause() {
    let (cluster, _) = cluster_with_message().await;
    let other = start_cluster().await;
    for (security, cause) in [
        (trusting(&cluster).credentials(Credentials::new("writer", "guess")), "authentication failed"),
        (user(&cluster, "nobody"), "authentication failed"),
        (trusting(&cluster), "not signed"),
        (user(&other, "root"), "unknown CA"),
    ] {
        let built = producer(&cluster, security.clone()).topics(["T"]).build().await.err().expect("denied");
        let started = consumer(&cluster, security.clone(), "G").concurrent(acknowledge).start().await;
        let started = started.err().expect("denied");
        let without_topics = producer(&cluster, security).build().await.expect("it has asked no server");
        let sent = without_topics.send(Message::new("T", "x")).await.expect_err("denied");
        assert!(built.is_denied() && started.is_denied(), "{built}; {started}");
        assert!(sent.is_denied() && sent.attempts == 1 && !sent.may_be_stored(), "{sent}");
        for text in [built.to_string(), started.to_string(), sent.to_string()] {
            assert!(text.contains(cause) && !text.contains(SECRET), "{cause} in: {text}");
        }
    }
}

#[tokio::test]
async fn send_without_pub_is_not_retried() {
    let (cluster, _) = cluster_with_message().await;
    let reader = producer(&cluster, user(&cluster, "reader")).build().await.expect("admitted");
    let error = reader.send(Message::new("T", "x")).await.expect_err("denied");
    assert!(error.is_denied() && error.attempts == 1 && error.to_string().contains("Topic:T"), "{error}");
}

#[tokio::test]
async fn consumer_of_a_foreign_group_does_not_start() {
    let (cluster, _) = cluster_with_message().await;
    let started = consumer(&cluster, user(&cluster, "reader"), "foreign").concurrent(acknowledge).start().await;
    let error = started.err().expect("denied");
    assert!(error.is_denied() && error.to_string().contains("Group:foreign"), "{error}");
}

#[tokio::test]
async fn admin_reports_users_for_each_broker() {
    let (_cluster, admin) = cluster_with_message().await;
    let users = admin.users(None).await.expect("a master");
    let new = UserInfo {
        username: "new".into(),
        password: Some(mq_client::Secret::from(SECRET).into()),
        ..UserInfo::default()
    };
    assert_eq!(users.create_user(&new).await.all().expect("created"), [("broker-a".to_owned(), ())]);
    let found = users.user("new").await.first().expect("allowed").expect("it exists");
    assert_eq!((found.username.as_str(), found.password), ("new", None));
    users.delete_user("new").await.all().expect("deleted");
    assert_eq!(users.user("new").await.first().expect("allowed"), None);
}

/// A real server accepts plain text from loopback, so this one is scripted.
#[tokio::test]
async fn plain_client_learns_that_the_broker_requires_tls() {
    let broker = ScriptedServer::start(|command| Some(command.error(response::NO_PERMISSION, TLS_REQUIRED))).await;
    let namesrv = ScriptedServer::name_server(&[("b", &broker)]).await;
    let builder = || Producer::builder(&namesrv.address).send_timeout(TEST_TIMEOUT);
    let built = builder().topics(["T"]).build().await.err().expect("denied");
    let sent = builder().build().await.expect("valid").send(Message::new("T", "x")).await.expect_err("denied");
    assert!(built.is_denied() && built.to_string().contains(TLS_REQUIRED), "{built}");
    assert!(sent.is_denied() && !sent.may_be_stored() && sent.to_string().contains(TLS_REQUIRED), "{sent}");
}

#[tokio::test]
async fn credentials_do_not_leave_the_machine_in_plain_text() {
    let security = SecurityOptions::default().credentials(Credentials::new("writer", SECRET));
    let error = Producer::builder(REMOTE).security(security.clone()).topics(["T"]).build().await.err().expect("denied");
    assert!(error.is_denied() && error.to_string().contains("MQ_ALLOW_PLAINTEXT"), "{error}");
    for (address, is_allowed) in
        [("127.0.0.2:1", true), ("[::1]:1", true), ("localhost:1", true), ("localhost.example:1", false)]
    {
        assert_eq!(security.connector(address).is_ok(), is_allowed, "{address}");
    }
    assert!(security.allow_plaintext(true).connector(REMOTE).is_ok());
}

#[tokio::test]
async fn passwords_do_not_leave_the_machine_in_plain_text() {
    let admin = Admin::new(ClientOptions::new(REMOTE).security(SecurityOptions::default())).expect("valid");
    let error = admin.users_at(REMOTE).create_user(&UserInfo::default()).await.first().expect_err("denied");
    assert!(error.is_denied(), "{error}");
}

#[tokio::test]
async fn send_over_a_quota_is_retried_beyond_the_limit_of_retries() {
    let sends = AtomicU32::new(0);
    let broker = ScriptedServer::broker(move |command| match sends.fetch_add(1, Ordering::Relaxed) {
        0..5 => Some(command.error(response::FLOW_CONTROL, "quota")),
        _ => Some(stored(command)),
    });
    let broker = broker.await;
    let namesrv = ScriptedServer::name_server(&[("b", &broker)]).await;
    let producer = Producer::builder(&namesrv.address).send_timeout(TEST_TIMEOUT).build().await.expect("valid");
    producer.send(Message::new("T", "x")).await.expect("stored");
    assert_eq!(broker.request_count(request::SEND_MESSAGE_V2), 6);
}

#[tokio::test]
async fn denial_by_a_name_server_keeps_the_cached_route() {
    let broker = ScriptedServer::broker(|command| Some(stored(command))).await;
    let healthy = ScriptedServer::name_server(&[("b", &broker)]).await;
    let admin = Admin::new(ClientOptions::new(&healthy.address)).expect("valid");
    let route: TopicRoute = eventually("the route", async || admin.route("T").await).await;
    let queries = AtomicU32::new(0);
    let namesrv = ScriptedServer::start(move |command| match queries.fetch_add(1, Ordering::Relaxed) {
        0 => Some(command.response(0).with_body(route.to_json(command.version))),
        _ => Some(command.error(response::NO_PERMISSION, "authentication failed")),
    });
    let namesrv = namesrv.await;
    let builder = Producer::builder(&namesrv.address).send_timeout(TEST_TIMEOUT).client_options(|options| {
        options.request_timeout = TEST_TIMEOUT;
    });
    let producer = builder.build().await.expect("valid");
    producer.send(Message::new("T", "x")).await.expect("stored");
    let refreshed = mq_client::RawClient::new(producer.client().clone()).refresh_queues("T").await;
    assert_eq!((refreshed.expect("cached").len(), namesrv.request_count(request::GET_ROUTEINFO_BY_TOPIC)), (1, 2));
    producer.send(Message::new("T", "x")).await.expect("stored");
}

#[test]
fn environment_is_complete_or_an_error() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("secret");
    std::fs::write(&file, format!("{SECRET}\n")).expect("written");
    let file = file.to_str().expect("UTF-8");
    let signature = Credentials::new("u", SECRET).grpc_authorization("now");
    let access_key = ("MQ_ACCESS_KEY", "u");
    let secret_key = ("MQ_SECRET_KEY", SECRET);
    for (variables, expected) in [
        (vec![], "unsigned"),
        (vec![("MQ_ACCESS_KEY", ""), ("MQ_CA_FILE", "")], "unsigned"),
        (vec![access_key, secret_key], signature.as_str()),
        (vec![access_key, ("MQ_SECRET_KEY_FILE", file)], signature.as_str()),
        (vec![access_key, ("MQ_SECRET_KEY", "\u{fffd}")], "not text in UTF-8"),
        (vec![access_key], "MQ_ACCESS_KEY is set, but MQ_SECRET_KEY"),
        (vec![secret_key], "MQ_SECRET_KEY is set, but MQ_ACCESS_KEY"),
        (vec![access_key, secret_key, ("MQ_SECRET_KEY_FILE", file)], "set only one"),
        (vec![access_key, ("MQ_SECRET_KEY_FILE", SECRET)], "MQ_SECRET_KEY_FILE: cannot read"),
        (vec![("MQ_CA_FILE", file)], "MQ_CA_FILE: "),
        (vec![("MQ_CERT_FILE", file)], "but MQ_KEY_FILE is not"),
        (vec![("MQ_CERT_FILE", file), ("MQ_KEY_FILE", file)], "but MQ_CA_FILE is not"),
        (vec![("MQ_TLS", "false")], "unsigned"),
        (vec![("MQ_TLS", "yes")], "MQ_TLS: the value must be true or false"),
        (vec![("MQ_ALLOW_PLAINTEXT", "yes")], "true or false"),
    ] {
        let lookup = |name: &str| variables.iter().find(|(set, _)| *set == name).map(|(_, value)| (*value).to_owned());
        let outcome = match SecurityOptions::from_variables(lookup) {
            Ok(security) => security.signer().map_or_else(|| "unsigned".into(), |user| user.grpc_authorization("now")),
            Err(error) => error.to_string(),
        };
        assert!(outcome.contains(expected) && !outcome.contains(SECRET), "{variables:?}: {outcome}");
    }
}
