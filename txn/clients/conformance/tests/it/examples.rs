//! The example of each language, with the broker's default timings.

use mq_test_support::eventually;
use mq_testkit::database::DatabaseKind;
use mq_testkit::service::Variant;
use shop_platform::events::{self, OrderItem, OrderPaid};

use super::database::ServiceDatabase;
use super::deployment::{Deployment, POINTS_TOPIC};
use super::test_rows;

const ORDER: &str = "order-7";

test_rows!(example_publishes_points_for_the_shops_order_paid:
    spring(SPRING_JDBC, Postgres),
    go(GO_SQL, Postgres),
    python(PYTHON_PSYCOPG, Postgres),
    typescript(TYPESCRIPT_PG, Postgres),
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
