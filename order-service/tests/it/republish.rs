//! `order-service republish`, towards a second broker that stands for a restored one.

use std::time::Duration;

use clap::Parser;
use mq_admin::Admin;
use mq_client::ClientOptions;
use mq_testkit::cluster::{Cluster, ClusterOptions, create_topics};
use order_service::config::{Cli, ShopCommand};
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

#[test]
fn since_takes_each_form_of_a_plausible_time() {
    for (text, expected_ms) in [
        ("2023-11-14T22:13:20Z", Some(1_700_000_000_000)),
        ("1700000000", Some(1_700_000_000_000)),
        ("1970-01-01T00:00:00Z", None),
        ("2612-05-02T00:00:00Z", None),
    ] {
        let words = ["order-service", "republish", "logistics", "--database-url", "sqlite::memory:", "--since", text];
        let since_ms = match Cli::try_parse_from(words).map(|cli| cli.command) {
            Ok(ShopCommand::Republish(args)) => Some(args.since.0),
            _ => None,
        };
        assert_eq!(since_ms, expected_ms, "{text}");
    }
}
