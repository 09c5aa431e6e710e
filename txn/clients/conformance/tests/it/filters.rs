//! Consumers of one group and topic with different tags.

use mq_client::Message;
use mq_protocol::body::SubscriptionGroupConfig;
use mq_test_support::{equal, eventually, matching};
use mq_testkit::database::DatabaseKind;
use mq_testkit::service::Variant;

use super::database::ServiceDatabase;
use super::deployment::{CONSUMER_GROUP, Deployment, TOPIC};
use super::test_rows;

test_rows!(second_consumer_of_a_process_with_other_tags_does_not_start:
    go(GO_SQL, Postgres),
    spring(SPRING_JDBC, Postgres),
    python(PYTHON_PSYCOPG, Postgres),
    typescript(TYPESCRIPT_PG, Postgres),
);
test_rows!(waiting_messages_reach_the_handler_of_their_tag:
    go(GO_SQL, Postgres),
    spring(SPRING_JDBC, Postgres),
    python(PYTHON_PSYCOPG, Postgres),
    typescript(TYPESCRIPT_PG, Postgres),
);
test_rows!(failed_messages_return_to_the_handler_of_their_tag:
    go(GO_SQL, Postgres),
    spring(SPRING_JDBC, Postgres),
    python(PYTHON_PSYCOPG, Postgres),
    typescript(TYPESCRIPT_PG, Postgres),
);
test_rows!(retry_never_reaches_the_handler_of_another_tag:
    go(GO_SQL, Postgres),
    spring(SPRING_JDBC, Postgres),
    python(PYTHON_PSYCOPG, Postgres),
    typescript(TYPESCRIPT_PG, Postgres),
);

async fn second_consumer_of_a_process_with_other_tags_does_not_start(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let _relay = deployment.start_relay();
    let mut service = deployment.driver(variant).await;
    assert_eq!(service.run("consume tags=paid", CONSUMER_GROUP).await, "done");
    let response = service.run("consume tags=refunded", CONSUMER_GROUP).await;
    assert!(response.contains("different tags"), "{response}");
    assert_eq!(service.run("consume tags=paid", CONSUMER_GROUP).await, "done");
}

async fn waiting_messages_reach_the_handler_of_their_tag(variant: Variant, kind: DatabaseKind) {
    assert_handled_by_tag(variant, kind, &["paid", "refunded"].repeat(20), "succeed").await;
}

async fn failed_messages_return_to_the_handler_of_their_tag(variant: Variant, kind: DatabaseKind) {
    assert_handled_by_tag(variant, kind, &["paid"; 10], "fail").await;
}

/// Sends one message for each of `tags`, which wait until a process for `paid` and one for `refunded` have joined.
async fn assert_handled_by_tag(variant: Variant, kind: DatabaseKind, tags: &[&'static str], handler: &'static str) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let _relay = deployment.start_relay();
    let mut expected = Vec::new();
    for (number, tag) in tags.iter().enumerate() {
        deployment.send(Message::new(TOPIC, format!("{number:02}")).tags(*tag).property("test", handler)).await;
        expected.push(format!("{number:02}-by-{tag}"));
    }
    let group = SubscriptionGroupConfig { group_name: CONSUMER_GROUP.into(), ..Default::default() };
    deployment.admin.put_group(&group).await.unwrap();
    deployment.admin.pause_group(CONSUMER_GROUP, None).await.unwrap();
    let mut payments = deployment.driver(variant).await;
    assert_eq!(payments.run("consume tags=paid", CONSUMER_GROUP).await, "done");
    let mut refunds = deployment.driver(variant).await;
    assert_eq!(refunds.run("consume tags=refunded", CONSUMER_GROUP).await, "done");
    deployment.admin.resume_group(CONSUMER_GROUP).await.unwrap();
    if handler == "fail" {
        for effect in &expected {
            assert_eq!(payments.responses(effect, 1).await, ["failed"]);
            payments.send("allow", effect);
        }
    }
    eventually("each message has the effect of its handler", async || {
        let effects = deployment.database.effects().await;
        equal(&effects, &expected)
    })
    .await;
}

async fn retry_never_reaches_the_handler_of_another_tag(variant: Variant, kind: DatabaseKind) {
    const WRONG_TAG: &str = "but this consumer subscribes to";
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let _relay = deployment.start_relay();
    let mut service = deployment.driver(variant).await;
    deployment.send(Message::new(TOPIC, "1").tags("paid").property("test", "fail")).await;
    assert_eq!(service.run("consume tags=paid", CONSUMER_GROUP).await, "done");
    service.responses("1-by-paid", 1).await;
    assert_eq!(service.run("close-consumer", "closed").await, "done");

    assert_eq!(service.run("consume tags=refunded", CONSUMER_GROUP).await, "done");
    // The broker remembers the filter `paid`, so the first retry waits while a later one passes it.
    deployment.send(Message::new(TOPIC, "2").tags("refunded").property("test", "fail")).await;
    service.responses("2-by-refunded", 2).await;
    assert!(!service.output().contains(WRONG_TAG), "the retry has not waited for the member of its tag");

    // A retry that no member wants goes to any member.
    deployment.send(Message::new(TOPIC, "3").key("3").tags("shipped").property("test", "fail")).await;
    let unwanted = deployment.wait_for_message(TOPIC, "3").await;
    deployment.admin.redeliver(CONSUMER_GROUP, &unwanted).await.unwrap();
    let names_tag = async || matching(service.output(), |output| output.contains(WRONG_TAG));
    eventually("the delivery fails with its cause", names_tag).await;
    for body in ["1-by-refunded", "3-by-refunded"] {
        assert_eq!(service.responses_so_far(body).first(), None, "{body}");
    }

    let mut payments = deployment.driver(variant).await;
    assert_eq!(payments.run("consume tags=paid", CONSUMER_GROUP).await, "done");
    payments.responses("1-by-paid", 1).await;
}
