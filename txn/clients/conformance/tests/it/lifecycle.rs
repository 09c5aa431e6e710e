//! How a service starts and ends. It starts without a broker. Its death uses an attempt of a message, and its close uses none.

use std::time::Duration;

use mq_client::Message;
use mq_protocol::body::PoppedMessageQuery;
use mq_test_support::{equal, eventually, matching};
use mq_testkit::database::DatabaseKind;
use mq_testkit::service::{ServiceProcess, Variant};

use super::crash_table::{BOTH, Outcomes, assert_settles};
use super::database::ServiceDatabase;
use super::deployment::{CONSUMER_GROUP, Deployment, TOPIC};
use super::on_postgres;

const POISON: &str = "poison";

on_postgres!(service_commits_before_any_broker_or_relay_has_run:
    python_on_mysql(PYTHON_SQLALCHEMY, MySql),
    rust_outbox(RUST_OUTBOX, Postgres),
);
on_postgres!(service_starts_while_the_broker_is_down);
on_postgres!(close_during_a_backlog_uses_no_attempt: rust(RUST, Postgres));
// The driver closes Django's consumer with SIGTERM.
on_postgres!(close_waits_for_a_running_handler:
    python_async(PYTHON_SQLALCHEMY_ASYNC, Postgres),
    python_django(PYTHON_DJANGO, Postgres),
);
// Rust consumes over remoting, where the broker does not count deliveries.
on_postgres!(death_after_a_renewal_uses_an_attempt);
on_postgres!(death_after_an_outage_uses_an_attempt);

async fn service_commits_before_any_broker_or_relay_has_run(variant: Variant, kind: DatabaseKind) {
    const MESSAGES: [(&str, &str); 4] = [
        ("commit", "plain"),
        ("publish order=account", "ordered-1"),
        ("publish delay=1000", "delayed"),
        ("publish order=account", "ordered-2"),
    ];
    let mut deployment = Deployment::prepare(ServiceDatabase::create(kind).await, "");
    deployment.database.create_tables().await;
    let mut service = deployment.driver(variant).await;
    for (command, key) in MESSAGES {
        assert_eq!(service.run(command, key).await, "done", "{key}");
    }
    service.kill();

    deployment.start_broker().await;
    let _relay = deployment.start_relay();
    assert_settles(&deployment, &Outcomes::from(MESSAGES.map(|(_, key)| (key.to_owned(), BOTH)))).await;
    assert_eq!(deployment.ordered_bodies(TOPIC, "ordered").await, ["ordered-1", "ordered-2"]);
}

async fn service_starts_while_the_broker_is_down(variant: Variant, kind: DatabaseKind) {
    let mut deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let _relay = deployment.start_relay();
    deployment.broker().stop().unwrap();
    let mut service = deployment.driver(variant).await;
    assert_eq!(service.run("consume", CONSUMER_GROUP).await, "done");
    assert_eq!(service.run("commit", "1").await, "done");

    deployment.broker().start().unwrap();
    deployment.database.wait_for_effects(1..2).await;
    assert_settles(&deployment, &Outcomes::from([("1".to_owned(), BOTH)])).await;
}

async fn close_during_a_backlog_uses_no_attempt(variant: Variant, kind: DatabaseKind) {
    const CONSUME: &str = "consume concurrency=8";
    const BACKLOG: usize = 200;
    let deployment = start_without_retries(kind).await;
    let database = &deployment.database;
    let mut service = deployment.driver(variant).await;
    let mut sent = 0;
    for _ in 0..30 {
        let handled = database.effects().await.len();
        deployment.send_numbers(sent..handled + BACKLOG, None).await;
        sent = handled + BACKLOG;
        assert_eq!(service.run(CONSUME, CONSUMER_GROUP).await, "done");
        eventually("the consumer makes progress", async || database.effects().await.len() > handled).await;
        assert_eq!(service.run("close-consumer", "closed").await, "done");
    }

    assert_eq!(service.run(CONSUME, CONSUMER_GROUP).await, "done");
    eventually("each message has its effect", async || {
        assert_eq!(count_dead_letters(&deployment).await, 0);
        equal(database.effects().await.len(), sent)
    })
    .await;
}

async fn close_waits_for_a_running_handler(variant: Variant, kind: DatabaseKind) {
    /// Longer than the ten seconds that a close adds to the handler's timeout, so that those alone are not enough.
    const HANDLER_TIME: Duration = Duration::from_secs(13);
    let deployment = start_without_retries(kind).await;
    deployment.send(Message::new(TOPIC, "1").key("1").property("test", "stop")).await;
    let mut service = deployment.consumer(variant, "consume concurrency=1 invisible=30").await;
    assert_eq!(service.responses("1", 1).await, ["stopped"]);
    service.send("close-consumer", "closed");
    tokio::time::sleep(HANDLER_TIME).await;
    assert_eq!(service.responses_so_far("closed").first(), None, "the close has not waited for the handler");

    service.send("resume", "1");
    assert_eq!(service.responses("closed", 1).await, ["done"]);
    assert_eq!(deployment.database.effects().await, ["1"]);
    assert_eq!(service.responses("1", 2).await, ["stopped", "handled"]);
    let queue_id = deployment.wait_for_message(TOPIC, "1").await.queue.queue_id;
    let query = PoppedMessageQuery { group: CONSUMER_GROUP.into(), topic: TOPIC.into(), queue_id, offset: 0 };
    let master = deployment.admin.masters().await.unwrap().remove(0);
    let is_settled = async || equal(deployment.admin.popped(&master, &query).await.unwrap().popped_at, None);
    eventually("the message is no longer in flight", is_settled).await;
    assert_eq!(count_dead_letters(&deployment).await, 0, "the message has expired without an acknowledgement");
}

async fn death_after_a_renewal_uses_an_attempt(variant: Variant, kind: DatabaseKind) {
    let deployment = start_without_retries(kind).await;
    let mut service = consume_poison(&deployment, variant).await;
    assert_eq!(service.responses(POISON, 1).await, ["stopped"]);
    let queue_id = deployment.wait_for_message(TOPIC, POISON).await.queue.queue_id;
    let query = PoppedMessageQuery { group: CONSUMER_GROUP.into(), topic: TOPIC.into(), queue_id, offset: 0 };
    let master = deployment.admin.masters().await.unwrap().remove(0);
    let invisible_until = async || deployment.admin.popped(&master, &query).await.unwrap().until;
    let first = invisible_until().await;
    eventually("the message is renewed", async || invisible_until().await > first).await;
    assert_kill_makes_a_dead_letter(&deployment, &mut service).await;
}

async fn death_after_an_outage_uses_an_attempt(variant: Variant, kind: DatabaseKind) {
    let deployment = start_without_retries(kind).await;
    deployment.database.execute("ALTER TABLE checkback_inbox RENAME TO hidden").await;
    let mut service = consume_poison(&deployment, variant).await;
    let waits = async || matching(service.output(), |output| output.contains("waits for the database"));
    eventually("the service logs the outage", waits).await;
    deployment.database.execute("ALTER TABLE hidden RENAME TO checkback_inbox").await;
    assert_eq!(service.responses(POISON, 1).await, ["stopped"]);
    assert_kill_makes_a_dead_letter(&deployment, &mut service).await;
}

async fn start_without_retries(kind: DatabaseKind) -> Deployment {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    // The relay runs only to create the tables.
    deployment.start_relay().kill().unwrap();
    deployment.forbid_retries().await;
    deployment
}

async fn consume_poison(deployment: &Deployment, variant: Variant) -> ServiceProcess {
    deployment.send(Message::new(TOPIC, POISON).key(POISON).property("test", "stop")).await;
    let mut service = deployment.driver(variant).await;
    assert_eq!(service.run("consume invisible=15", CONSUMER_GROUP).await, "done");
    service
}

async fn assert_kill_makes_a_dead_letter(deployment: &Deployment, service: &mut ServiceProcess) {
    service.kill();
    eventually("the message is a dead letter", async || equal(count_dead_letters(deployment).await, 1)).await;
}

/// The topic of dead letters does not exist before the first one.
async fn count_dead_letters(deployment: &Deployment) -> usize {
    deployment.admin.newest_dead_letters(CONSUMER_GROUP, 100).await.unwrap_or_default().len()
}
