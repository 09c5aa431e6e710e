//! `order-service republish`, towards a second broker that stands for a restored one.

use std::ops::ControlFlow;
use std::time::Duration;

use mq_admin::Admin;
use mq_client::{ClientOptions, Filter, Producer, QueueOffset, ReceivedMessage};
use mq_testkit::cluster::{Cluster, ClusterOptions, create_topics};
use order_service::republish::{GROUP, Republisher};
use serde_json::json;
use shop_platform::events;

use crate::shop::TestShop;

#[tokio::test(flavor = "multi_thread")]
async fn each_order_of_the_time_span_gets_the_message_of_its_state_again() {
    let shop = TestShop::open().await;
    let paid = shop.order_to_pay("ann").await;
    assert_eq!(shop.callback(&paid).await.0, 200);
    let cancelled = shop.place("bob", "cancelled").await.row.id;
    assert_eq!(shop.post("bob", &format!("orders/{cancelled}/cancel"), &json!({})).await.status(), 200);
    let unpaid = shop.place("cleo", "unpaid").await.row;

    let restored = Cluster::start(ClusterOptions::default()).await.unwrap();
    let topics = [events::ORDER_PAID, events::ORDER_CLOSED, events::ORDER_CLOSE_DUE];
    create_topics(&restored.name_servers(), &topics, 1).await.unwrap();
    let producer = Producer::builder(restored.name_servers()).group(GROUP).build().await.unwrap();
    let mut republisher = Republisher { db: shop.orders_db.clone(), producer, since_ms: 0 };
    let close_after = Duration::from_secs(1);
    assert_eq!(republisher.orders(close_after).await.unwrap(), 3);
    republisher.since_ms = i64::MAX;
    assert_eq!(republisher.orders(close_after).await.unwrap(), 0);

    let admin = Admin::new(ClientOptions::new(restored.name_servers())).unwrap();
    for (topic, order) in topics.into_iter().zip([paid.order_id, cancelled, unpaid.id]) {
        let queue = admin.readable_queues(topic).await.unwrap().remove(0);
        mq_test_support::eventually(format!("{topic} has order {order}"), async || {
            let mut keys = Vec::new();
            let each = |message: ReceivedMessage| {
                keys.extend(message.keys().map(str::to_owned));
                ControlFlow::Continue(())
            };
            admin.scan(&queue, QueueOffset(0), &Filter::all(), 8, each).await.unwrap();
            keys == [order.as_str()]
        })
        .await;
    }
}
