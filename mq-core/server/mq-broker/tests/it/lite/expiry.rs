//! Tests of how a lite topic loses messages and ends: by its expiration, by retention, or with its parent.

use std::time::Duration;

use mq_broker::LiteSubscriptionChange;
use mq_protocol::body::{TopicConfig, perm};
use mq_store::Clock;
use mq_test_support::eventually;

use super::{ADD, LiteClient, PARENT, bodies, offsets, restart};
use crate::harness::BrokerEnv;
use crate::retention::{HOUR, clean, fill, manual_cleanup};

#[tokio::test]
async fn expired_lite_topic_begins_again_at_offset_0_also_after_a_restart() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let client = LiteClient::set_up(&broker.node, &[]).await;
    client.create_parent("60").await;
    client.send("a0 b0 c0").await;
    for words in ["b1", "a1"] {
        env.clock.advance(HOUR * 2 / 3);
        client.send(words).await;
    }
    let check = async |client: &LiteClient| {
        client.subscribe(ADD, &["a", "b", "c"]).await.unwrap();
        let messages = client.pop().await;
        assert_eq!(bodies(&messages), ["a1", "b0", "b1"]);
        assert_eq!(offsets(&messages).iter().sum::<u64>(), 1);
    };
    check(&client).await;
    let (_broker, client) = restart(broker, client, env.start()).await;
    check(&client).await;
}

#[tokio::test]
async fn clock_that_jumps_ahead_expires_no_lite_topic_also_after_a_restart() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let client = LiteClient::set_up(&broker.node, &[]).await;
    client.create_parent("60").await;
    client.send("a0 b0").await;
    env.clock.set(env.clock.now().plus(HOUR * 1000));
    client.send("a1").await;
    let check = async |client: &LiteClient| {
        client.subscribe(ADD, &["a", "b"]).await.unwrap();
        assert_eq!(bodies(&client.pop().await), ["a0", "a1", "b0"]);
    };
    check(&client).await;
    let (_broker, client) = restart(broker, client, env.start()).await;
    check(&client).await;
}

#[tokio::test]
async fn positions_and_offsets_survive_retention_and_a_restart() {
    let env = BrokerEnv::new();
    let broker = env.start_with(manual_cleanup).await;
    let client = LiteClient::set_up(&broker.node, &[]).await;
    let mut remoting = broker.connect().await;
    client.subscribe(ADD, &["a", "b"]).await.unwrap();
    client.send("a0 a1 b0").await;
    fill(&mut remoting, 60).await;
    client.send("a2 a3").await;
    assert_eq!(client.pop_with(Duration::ZERO, None).await.messages().len(), 5);
    env.clock.advance(HOUR);
    assert!(clean(&mut remoting).await > 0);
    let left = client.pop().await;
    assert_eq!((bodies(&left), offsets(&left)), (vec!["a2", "a3"], vec![2, 3]));
    client.ack(&left[0]).await.unwrap();
    drop(remoting);

    let (_broker, client) = restart(broker, client, env.start_with(manual_cleanup)).await;
    client.subscribe(ADD, &["a", "b"]).await.unwrap();
    let left = client.pop().await;
    assert_eq!((bodies(&left), offsets(&left)), (vec!["a3"], vec![3]));
}

#[tokio::test]
async fn position_lasts_from_the_first_delivery_until_the_topic_is_no_parent() {
    let has_position = async |client: &LiteClient| {
        let table = client.service.all_offsets(&client.connection, usize::MAX).await.unwrap().offset_table;
        table.contains_key("%LITE%chat$a@readers")
    };
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let client = LiteClient::set_up(&broker.node, &[]).await;
    client.subscribe(ADD, &["a"]).await.unwrap();
    client.send("a0").await;
    client.pop().await;
    assert!(has_position(&client).await);
    client.service.delete_topic(&client.connection, PARENT.into()).await.unwrap();
    client.service.put_topics(&client.connection, vec![TopicConfig::new(PARENT, 4, perm::READ_WRITE)]).await.unwrap();

    // A start cleans up at once.
    let (_broker, client) = restart(broker, client, env.start()).await;
    eventually("the position is deleted", async || !has_position(&client).await).await;
}

#[tokio::test]
async fn parent_that_is_deleted_and_created_again_has_no_old_lite_topics() {
    let broker = BrokerEnv::new().start().await;
    let client = LiteClient::set_up(&broker.node, &[]).await;
    client.subscribe(ADD, &["a", "b"]).await.unwrap();
    client.send("a0 b0").await;
    assert_eq!(client.pop().await.len(), 2);
    client.service.delete_topic(&client.connection, PARENT.into()).await.unwrap();
    client.create_parent("-1").await;
    client.send("a1").await;
    let messages = eventually("the new message arrives", async || {
        client.subscribe(LiteSubscriptionChange::Replace, &["a", "b"]).await.unwrap();
        Some(client.pop().await).filter(|messages| !messages.is_empty())
    })
    .await;
    assert_eq!((bodies(&messages), offsets(&messages)), (vec!["a1"], vec![0]));
}
