//! The example of each language, with the broker's default timings.

use std::fs;

use mq_test_support::{equal, eventually, workspace};
use mq_testkit::cluster::create_topics;
use mq_testkit::database::DatabaseKind;
use mq_testkit::relay::RelayProcess;
use mq_testkit::service::Variant;
use shop_platform::events::{self, OrderItem, OrderPaid};
use tokio::process::Command;

use super::database::ServiceDatabase;
use super::deployment::{Deployment, POINTS_TOPIC};
use super::test_rows;

const ORDER: &str = "order-7";

test_rows!(example_publishes_points_for_the_shops_order_paid:
    spring(SPRING_JDBC, Postgres),
    go(GO_SQL, Postgres),
    python(PYTHON_PSYCOPG, Postgres),
);

async fn example_publishes_points_for_the_shops_order_paid(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let _relay = deployment.start_relay();
    let _example = deployment.example(variant).await;
    let paid = OrderPaid {
        order_id: ORDER.into(),
        user_id: "alice".into(),
        sale_id: None,
        items: vec![OrderItem { product: "tea".into(), quantity: 2, unit_price_minor: 1250 }],
        amount_minor: 2500,
        currency: "CNY".into(),
        paid_ms: mq_client::now().0,
    };
    deployment.send(events::message(events::ORDER_EVENTS, "other", &paid).tags(events::tag::REFUNDED)).await;
    deployment.send(events::message(events::ORDER_EVENTS, ORDER, &paid).tags(events::tag::PAID)).await;

    deployment.wait_for_message(POINTS_TOPIC, ORDER).await;
    eventually("all half messages are decided", async || deployment.ensure_all_decided().await).await;
    assert_eq!(deployment.messages(POINTS_TOPIC).await.unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a database server and the services in other languages"]
async fn node_example_publishes_only_what_it_commits() {
    let deployment = Deployment::start(ServiceDatabase::create(DatabaseKind::Postgres).await, "").await;
    let database = &deployment.database;
    create_topics(&deployment.name_server, &["ORDER_PLACED", "ACCOUNT_CHARGED"], 4).await.unwrap();
    // Neither the example nor the relay names a group.
    let directory = tempfile::tempdir().unwrap();
    let arguments = ["--database", &database.url, "--nameserver", &deployment.name_server, "--create-tables"];
    let mut relay = RelayProcess::new(directory.path(), &arguments).unwrap();
    relay.start().unwrap();

    let mut node = Command::new("node");
    node.arg(workspace().join("target/contract-node/example.mjs")).env("DATABASE_URL", &database.proxy.url);
    let output = node.output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
    eventually("all half messages are decided", async || deployment.ensure_all_decided().await).await;

    assert_eq!(database.orders().await, ["order-1", "order-3"]);
    for order in ["order-1", "order-3"] {
        let message = deployment.wait_for_message("ORDER_PLACED", order).await;
        assert_eq!(String::from_utf8_lossy(&message.body), format!(r#"{{"order":"{order}","item":"27\" monitor"}}"#));
    }
    assert_eq!(deployment.messages("ORDER_PLACED").await.unwrap().len(), 2);
    eventually("the charges are in commit order", async || {
        let charges = deployment.ordered_bodies("ACCOUNT_CHARGED", "").await;
        equal(charges, [r#"{"order":"order-1"}"#, r#"{"order":"order-3"}"#])
    })
    .await;
}

#[test]
fn page_shows_the_node_example_as_it_is() {
    let read = |path: &str| fs::read_to_string(workspace().join(path)).unwrap();
    let block = format!("```js\n{}```", read("txn/clients/node/example.mjs"));
    assert!(read("docs/how-to/any-language.md").contains(&block), "copy example.mjs into the page");
}
