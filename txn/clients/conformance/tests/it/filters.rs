//! Consumers of one group and topic with different tags. Python's consumer has no tags.

use mq_client::Message;
use mq_protocol::body::SubscriptionGroupConfig;
use mq_test_support::{equal, eventually, matching};
use mq_testkit::database::DatabaseKind;
use mq_testkit::service::Variant;

use super::database::ServiceDatabase;
use super::deployment::{CONSUMER_GROUP, Deployment, TOPIC};
use super::test_rows;

test_rows!(second_consumer_of_a_process_with_other_tags_does_not_start: go(GO_SQL, Postgres), spring(SPRING_JDBC, Postgres));
test_rows!(waiting_messages_reach_the_handler_of_their_tag: go(GO_SQL, Postgres), spring(SPRING_JDBC, Postgres));
test_rows!(failed_messages_return_to_the_handler_of_their_tag: go(GO_SQL, Postgres), spring(SPRING_JDBC, Postgres));
test_rows!(retry_with_another_tag_fails_without_its_handler: go(GO_SQL, Postgres), spring(SPRING_JDBC, Postgres));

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
    assert_handled_by_tag(variant, kind, &["paid"; 10], "fail-once").await;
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
    eventually("each message has the effect of its handler", async || {
        let effects = deployment.database.effects().await;
        equal(&effects, &expected)
    })
    .await;
}

async fn retry_with_another_tag_fails_without_its_handler(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let _relay = deployment.start_relay();
    let mut service = deployment.driver(variant).await;
    deployment.send(Message::new(TOPIC, "1").tags("paid").property("test", "fail")).await;
    assert_eq!(service.run("consume tags=paid", CONSUMER_GROUP).await, "done");
    service.responses("1-by-paid", 1).await;
    assert_eq!(service.run("close-consumer", "closed").await, "done");

    assert_eq!(service.run("consume tags=refunded", CONSUMER_GROUP).await, "done");
    let names_tag = async || matching(service.output(), |output| output.contains("but this consumer subscribes to"));
    eventually("the delivery fails with its cause", names_tag).await;
    assert_eq!(service.responses_so_far("1-by-refunded").first(), None);

    let mut payments = deployment.driver(variant).await;
    assert_eq!(payments.run("consume tags=paid", CONSUMER_GROUP).await, "done");
    payments.responses("1-by-paid", 1).await;
}
