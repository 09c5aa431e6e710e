//! `order-service republish`, towards a second broker that stands for a restored one.

use std::time::Duration;

use mq_admin::Admin;
use mq_client::ClientOptions;
use mq_testkit::cluster::{Cluster, ClusterOptions, create_topics};
use order_service::orders::service::{GROUP, PUBLISHED_TOPICS};
use order_service::republish::Republisher;
use serde_json::json;
use shop_platform::events;
use txn_sdk::TxnProducer;

use crate::shop::TestShop;

#[tokio::test(flavor = "multi_thread")]
async fn each_order_of_the_time_span_gets_the_message_of_its_state_again() {
    let shop = TestShop::open().await;
    let paid = shop.order_to_pay("ann").await;
    assert_eq!(shop.webhook(&paid).await.0, 200);
    let cancelled = shop.place("bob", "cancelled").await.row.id;
    assert_eq!(shop.post("bob", &format!("orders/{cancelled}/cancel"), &json!({})).await.status(), 200);
    let unpaid = shop.place("cleo", "unpaid").await.row;

    let restored = Cluster::start(ClusterOptions::default()).await.unwrap();
    create_topics(&restored.name_servers(), PUBLISHED_TOPICS, 4).await.unwrap();
    let txn = TxnProducer::connect(&restored.name_servers(), &shop.orders_db, GROUP, PUBLISHED_TOPICS.to_vec())
        .await
        .unwrap();
    let mut republisher = Republisher { txn, since_ms: 0 };
    let close_after = Duration::from_secs(1);
    assert!(republisher.orders(close_after).await.unwrap_err().to_string().contains("the inboxes forget"));
    republisher.since_ms = unpaid.created_ms - 3_600_000;
    assert_eq!(republisher.orders(close_after).await.unwrap(), 3);
    republisher.since_ms = i64::MAX;
    assert_eq!(republisher.orders(close_after).await.unwrap(), 0);

    let admin = Admin::new(ClientOptions::new(restored.name_servers())).unwrap();
    for (topic, tag, order) in [
        (events::ORDER_EVENTS, Some("PAID"), paid.order_id),
        (events::ORDER_EVENTS, Some("CLOSED"), cancelled),
        (events::ORDER_CLOSE_DUE, None, unpaid.id),
    ] {
        let find = async || admin.all_messages_by_key(topic, &order, 9).await.ok()?.pop();
        assert_eq!(mq_test_support::eventually(format!("{topic} has order {order}"), find).await.tags(), tag);
    }
}
