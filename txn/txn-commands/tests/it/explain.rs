//! What `mq explain` and `mq admin relay` learn from the relays. None of these commands gets a database's URL.

use std::time::Duration;

use mq_client::{ConsumeAction, ConsumeFrom, Filter, Message, Producer, PushConsumer};
use mq_test_support::{TIMEOUT, eventually, matching};
use mq_testkit::multi_broker::{MultiBrokerCluster, MultiBrokerOptions};
use mq_testkit::relay::RelayProcess;
use mq_testkit::scaling::put_topic;
use mq_testkit::security::UserTarget;
use serde_json::Value;
use tokio_util::sync::CancellationToken;
use txn_sdk::{Consumer, DedupeKey, Inbox, Msg, TxnProducer};

use crate::fixture::{
    GROUP, ProgramOutput, Relay, ServiceDatabase, TOPIC, execute, expect_published, insert_row, insert_rows, mq,
    start_cluster,
};

const DAYS_45_MS: u64 = 45 * 24 * 3600 * 1000;

/// Runs `mq` as one user of a cluster.
struct Operator {
    name_servers: String,
    environment: Vec<(&'static str, String)>,
}

impl Operator {
    fn anonymous(name_servers: String) -> Self {
        Self { name_servers, environment: Vec::new() }
    }

    async fn run(&self, words: &str) -> ProgramOutput {
        let (subcommand, arguments) = words.split_once(' ').unwrap();
        let mut command = mq(subcommand);
        command.args(arguments.split(' ')).env("NAMESRV_ADDR", &self.name_servers).env("COLUMNS", "1000");
        ProgramOutput::of(command.envs(self.environment.iter().cloned())).await
    }

    /// Repeats a command until its output has all these texts.
    async fn wait_for(&self, words: &str, texts: &[&str]) -> String {
        let has_all = |output: &ProgramOutput| texts.iter().all(|text| output.stdout.contains(text));
        eventually(format!("`mq {words}` prints {texts:?}"), async || matching(self.run(words).await, has_all))
            .await
            .stdout
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_row_is_shown_to_the_users_who_may_read_its_topic() {
    let cluster =
        MultiBrokerCluster::start(MultiBrokerOptions { secure: true, ..MultiBrokerOptions::default() }).unwrap();
    put_topic(&cluster, TOPIC, 1).unwrap();
    let security = cluster.security().unwrap();
    let target = UserTarget::NameServer(cluster.name_server());
    let user = |name: &str, resources: &[&str]| {
        security.add_user(target, name, &[]).unwrap();
        security.run(target, &[&["acl", "allow", name, "Get"][..], resources].concat()).unwrap();
        Operator { name_servers: cluster.name_servers(), environment: security.user_environment(name) }
    };
    let support = user("support", &["Topic:ORDER_PAID", "Group:default"]);
    let of_other_topic = user("marketing", &["Topic:COUPONS", "Group:default"]);
    let of_other_group = user("billing", &["Topic:ORDER_PAID", "Group:billing"]);
    let database = ServiceDatabase::new().await;
    let insert = format!(
        "INSERT INTO checkback_outbox (topic, body_text, message_keys, delay_ms)
         VALUES ('{TOPIC}', 'secret body', 'order-7', NULL), ('{TOPIC}', 'secret body', 'order-7', {DAYS_45_MS})"
    );
    execute(&database.pool, &insert).await;
    let arguments = ["--database", &database.url, "--namesrv", &cluster.name_servers()];
    let mut relay =
        RelayProcess::new(cluster.directory(), &arguments).unwrap().with_environment(&cluster.user_environment());
    relay.start().unwrap();

    let rejection = ["visible at offset 0", "row #2 of the outbox was rejected", "transactionMaxDelaySec"];
    let output = support.wait_for("explain order-7", &rejection).await;
    assert!(output.contains("`mq outbox retry 2 --database URL`") && !output.contains("secret body"), "{output}");
    let output =
        of_other_topic.wait_for("explain order-7", &["not searched: the topics and relays on which your user"]).await;
    assert!(!output.contains("transactionMaxDelaySec"), "{output}");
    let output = of_other_group.wait_for("admin relay list", &["your user lacks Get on the cluster"]).await;
    assert!(!output.contains("shop.db"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_waiting_row_has_its_reason() {
    let cluster = start_cluster("autoCreateTopicEnable=false").await;
    let operator = Operator::anonymous(cluster.name_servers());
    let database = ServiceDatabase::new().await;
    let rows =
        "('default', 'first', 'user-7', 'rejected', 'too large'), ('default', 'second', 'user-7', 'ready', NULL),
        ('misspelt', 'unserved', NULL, 'ready', NULL), ('default', 'no-topic', NULL, 'ready', NULL)";
    insert_rows(&database.pool, "producer_group, message_keys, order_key, state, last_error", rows).await;
    execute(&database.pool, "UPDATE checkback_outbox SET topic = 'UNKNOWN' WHERE seq = 4").await;
    let relay = Relay::spawn(&cluster.name_servers(), &["--database", &database.url]);
    for (command, expected) in [
        ("explain second", ["waits behind row #1 of its order key, which was rejected: too large", "retry 1 "]),
        ("explain unserved", ["no relay serves its producer group misspelt", "`mq relay --group misspelt "]),
        ("explain no-topic", ["row #4 of the outbox is waiting for", "UNKNOWN"]),
        ("admin relay list", ["misspelt", "no relay serves this producer group"]),
    ] {
        operator.wait_for(command, &expected).await;
    }
    relay.wait_for_log("no relay leads their producer group").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outbox_that_was_not_searched_is_named() {
    let mut cluster = start_cluster("").await;
    let operator = Operator::anonymous(cluster.name_servers());
    operator
        .wait_for("explain order-7", &["not searched: outboxes, if your services use any: no relay is connected"])
        .await;

    let database = ServiceDatabase::without_tables();
    let mut relay = Relay::spawn(&cluster.name_servers(), &["--database", &database.url]);
    operator.wait_for("explain order-7", &["shop.db\": the relay waits for the database or its tables"]).await;
    for migration in txn_sdk::migrations::ALL {
        execute(&database.pool, migration.sqlite).await;
    }
    let is_searched = |output: &ProgramOutput| !output.stdout.is_empty() && !output.stdout.contains("not searched");
    eventually("all is searched", async || matching(operator.run("explain order-7").await, is_searched)).await;

    insert_rows(&database.pool, "message_keys", "('order-8')").await;
    expect_published(&cluster, &["order-8"]).await;
    relay.expect_clean_stop();
    cluster.restart().await.unwrap();
    operator.wait_for("explain order-7", &["not searched: the outbox of default in", "its relay was last seen"]).await;
    let id = operator.run("admin relay list --json").await.fields(&["database_id"]).concat();
    operator.run(&format!("admin relay forget default {id}")).await.expect(0, "is deleted");
    assert_eq!(operator.run("admin relay list --json").await.rows(), Vec::<Value>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relay_that_leads_a_copy_is_reported_and_a_standby_is_not() {
    let cluster = start_cluster("").await;
    let original = ServiceDatabase::new().await;
    let copy = original.copy().await;
    let _relays = [&original, &original, &copy]
        .map(|database| Relay::spawn(&cluster.name_servers(), &["--database", &database.url]));
    let operator = Operator::anonymous(cluster.name_servers());
    eventually("two of the three relays are rivals", async || {
        let problems = operator.run("admin relay list --json").await.fields(&["problem"]);
        let count = |text: &str| problems.iter().filter(|problem| problem.contains(text)).count();
        matching((count("has a copy of the database"), count("null")), |counts| *counts == (2, 1))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relay_inside_a_rust_service_reports_its_rows() {
    let cluster = start_cluster("").await;
    let database = ServiceDatabase::new().await;
    insert_row(&database.pool, "order-7").await;
    execute(&database.pool, &format!("UPDATE checkback_outbox SET delay_ms = {DAYS_45_MS}")).await;
    let builder =
        TxnProducer::builder(cluster.name_servers()).group(GROUP).topics([TOPIC]).database(database.pool.clone());
    let _producer = Box::pin(builder.outbox().build()).await.unwrap();
    Operator::anonymous(cluster.name_servers())
        .wait_for("explain order-7", &["row #1 of the outbox was rejected"])
        .await;
}

/// The consumers have stopped, so only the relay can report their inbox.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relay_finds_the_inbox_row_under_each_kind_of_key() {
    let cluster = start_cluster("").await;
    let name_servers = cluster.name_servers();
    let database = ServiceDatabase::new().await;
    let producer = Producer::builder(&name_servers).send_timeout(TIMEOUT).build().await.unwrap();
    for (key, body) in [("order-7", "1"), ("order-7", "2"), ("order-8", "3")] {
        producer.send(Message::new(TOPIC, body).key(key).tags("PAID")).await.unwrap();
    }
    let by_body = DedupeKey::by(|message| Some(String::from_utf8_lossy(&message.body).into_owned()));
    let operator = Operator::anonymous(name_servers.clone());
    for (group, key) in [("by-id", DedupeKey::Message), ("by-key", DedupeKey::Business), ("by-body", by_body)] {
        let inbox = Inbox::new(database.pool.clone()).dedupe_by(key);
        let consumer =
            Consumer::builder(&name_servers).group(group).inbox(inbox).on(TOPIC, async |_, _: Msg<u32>| Ok(()));
        let stop = CancellationToken::new();
        let finishing = async {
            operator.wait_for("explain order-8", &[&format!("acknowledged by {group}")]).await;
            stop.cancel();
        };
        tokio::join!(Box::pin(consumer.run_until(stop.cancelled())), finishing).0.unwrap();
    }
    let _relay = Relay::spawn(&name_servers, &["--database", &database.url]);
    let rows = ["inbox of by-id has its row", "inbox of by-key has its row, order-8", "inbox of by-body has its row"];
    operator
        .wait_for(
            "explain order-8",
            &[&rows[..], &["nothing is missing in the topic ORDER_PAID, and in the outbox"]].concat(),
        )
        .await;
    operator.wait_for("explain order-7", &["by-key skipped it without an effect"]).await;
    execute(&database.pool, "DELETE FROM checkback_inbox WHERE row_key IN (SELECT max(row_key) FROM checkback_inbox WHERE message_id IS NULL)").await;
    operator
        .wait_for("explain order-8", &["the inbox of by-id, which may have skipped a message: it has no row"])
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_of_a_delayed_message_has_its_own_due_time() {
    let cluster = start_cluster("messageDelayLevel=1h").await;
    let name_servers = cluster.name_servers();
    let producer = Producer::builder(&name_servers).send_timeout(TIMEOUT).build().await.unwrap();
    producer.send(Message::new(TOPIC, "{}").key("order-7").delay(Duration::from_secs(1))).await.unwrap();
    let builder = PushConsumer::builder(&name_servers).group("packets").subscribe(TOPIC, Filter::all());
    let consumer =
        builder.consume_from(ConsumeFrom::First).concurrent(|_| std::future::ready(ConsumeAction::RetryAfterLevel(1)));
    let _running = consumer.start().await.unwrap();

    let output =
        Operator::anonymous(name_servers).wait_for("explain order-7 --json", &["packets failed it; try 2"]).await;
    let explanation: Value = serde_json::from_str(&output).unwrap();
    let time = |value: &Value| value.as_str().unwrap().parse::<jiff::Timestamp>().unwrap();
    let failed_at = time(&explanation["timeline"].as_array().unwrap().last().unwrap()["at"]);
    assert_eq!(time(&explanation["missing"][0]["due"]).duration_since(failed_at).as_hours(), 1, "{output}");
}
