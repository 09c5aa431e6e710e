//! Tests of who gets the messages of a lite topic and in which order, also after damage or a crash.

use std::sync::Arc;
use std::time::Duration;

use mq_broker::{
    BrokerToClientRequest, ErrorKind, LiteStart, LiteSubscriptionChange, ReceivedMessage, Settlement, VisibilityChange,
};
use mq_protocol::body::LiteTopicInfo;
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::GetLiteTopicInfo;
use mq_store::Clock;
use mq_store::backend::{CrashBackend, CrashMode};

use super::{ADD, GROUP, INVISIBLE, LiteClient, NOTHING, PARENT, bodies, delivered, offsets, read, restart};
use crate::damage::damage;
use crate::harness::{BrokerEnv, PullBuilder};
use crate::retention::manual_cleanup;

fn attempts(messages: &[ReceivedMessage]) -> Vec<i32> {
    messages.iter().map(|message| message.failed_attempts + 1).collect()
}

#[tokio::test]
async fn subscriber_gets_only_its_lite_topics_in_the_order_of_the_log() {
    let broker = BrokerEnv::new().start().await;
    let client = LiteClient::set_up(&broker.node, &[]).await;
    let many: Vec<String> = (0..150).map(|number| format!("a{number}")).collect();
    client.send(&many.join(" ")).await;
    client.subscribe(ADD, &["a", "b", "b"]).await.unwrap();
    client.send("c0").await;
    let messages = client.consume().await;
    assert_eq!(bodies(&messages), many);
    assert_eq!(offsets(&messages), Vec::from_iter(0..150_u64));
    let (woken, ()) = tokio::join!(client.wait(), client.send("b0"));
    assert_eq!(bodies(&woken), ["b0"]);
}

#[tokio::test]
async fn unacknowledged_message_blocks_only_its_own_lite_topic() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let client = LiteClient::set_up(&broker.node, &[]).await;
    client.subscribe(ADD, &["a", "b"]).await.unwrap();
    client.send("a0 a1").await;
    let first = client.pop().await;
    client.ack(&first[1]).await.unwrap();
    client.send("a2 b0").await;
    assert_eq!(bodies(&client.consume().await), ["b0"]);

    env.clock.advance(INVISIBLE);
    let again = client.wait().await;
    assert_eq!((bodies(&again), attempts(&again)), (vec!["a0"], vec![2]));
    assert_eq!(client.ack(&first[0]).await.unwrap_err().kind(), ErrorKind::MessageNotFound);
    for _ in 0..2 {
        client.ack(&again[0]).await.unwrap();
    }
    assert_eq!(bodies(&client.pop().await), ["a2"]);
}

#[tokio::test]
async fn delivery_is_no_attempt_if_it_is_cancelled_lost_or_suspended() {
    let broker = BrokerEnv::new().start().await;
    let client = LiteClient::set_up(&broker.node, &[]).await;
    client.subscribe(ADD, &["a"]).await.unwrap();
    client.send("a0").await;
    assert_eq!(attempts(client.pop_with(Duration::ZERO, None).await.messages()), [1]);
    assert_eq!(attempts(&delivered(client.pop_with(Duration::ZERO, Some("lost")).await)), [1]);
    let mut messages = delivered(client.pop_with(Duration::ZERO, Some("lost")).await);
    for (is_suspended, attempt) in [(true, 1), (false, 2)] {
        let change = Settlement::ChangeVisibility(VisibilityChange { invisible_time: Duration::ZERO, is_suspended });
        client.service.settle_one(&client.connection, messages[0].receipt.clone(), change).await.unwrap();
        messages = client.pop().await;
        assert_eq!(attempts(&messages), [attempt]);
    }
}

#[tokio::test]
async fn shared_lite_topic_goes_to_one_subscriber_at_a_time() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let first = LiteClient::set_up(&broker.node, &[]).await;
    let second = LiteClient::connect(&broker.node).await;
    for client in [&first, &second] {
        client.subscribe(ADD, &["a"]).await.unwrap();
    }
    first.send("a0").await;
    assert_eq!(bodies(&first.pop().await), ["a0"]);
    assert_eq!(bodies(&second.pop().await), NOTHING);
    env.clock.advance(INVISIBLE);
    assert_eq!(bodies(&second.wait().await), ["a0"]);
}

#[tokio::test]
async fn exclusive_lite_topic_stays_with_its_newest_subscriber() {
    let broker = BrokerEnv::new().start().await;
    let attributes = [("lite.sub.model", "Exclusive"), ("lite.sub.reset.offset.exclusive", "true")];
    let loser = LiteClient::set_up(&broker.node, &attributes).await;
    let winner = LiteClient::connect(&broker.node).await;
    loser.subscribe(ADD, &["a"]).await.unwrap();
    loser.send("a0").await;
    assert_eq!(bodies(&loser.consume().await), ["a0"]);
    winner.subscribe(ADD, &["a"]).await.unwrap();
    loser.subscribe(LiteSubscriptionChange::Replace, &["a"]).await.unwrap();
    let pushes = loser.connection.next_pushes().await.unwrap();
    let lost = BrokerToClientRequest::UnsubscribeLite {
        lite_topic: "a".into(),
        group: GROUP.into(),
        client_id: "client".into(),
    };
    assert_eq!(Vec::from_iter(pushes.iter().map(|push| &push.request)), [&lost, &lost]);
    loser.send("a1").await;
    assert_eq!(bodies(&loser.pop().await), NOTHING);
    assert_eq!(bodies(&winner.pop().await), ["a0", "a1"]);
}

#[tokio::test]
async fn wildcard_group_gets_every_lite_topic_without_a_subscription() {
    let broker = BrokerEnv::new().start().await;
    let client = LiteClient::set_up(&broker.node, &[("lite.sub.wildcard", "true")]).await;
    client.send("a0 b0").await;
    assert_eq!(bodies(&client.consume().await), ["a0", "b0"]);
    client.subscribe(LiteSubscriptionChange::Replace, &[]).await.unwrap();
    client.send("c0").await;
    assert_eq!(bodies(&client.consume().await), ["c0"]);
    assert_eq!(client.subscribe(ADD, &["a"]).await.unwrap_err().kind(), ErrorKind::InvalidArgument);
    let header = GetLiteTopicInfo { parent_topic: PARENT.into(), lite_topic: "a".into() };
    let request = Command::request_with(request::GET_LITE_TOPIC_INFO, &header);
    let topic: LiteTopicInfo = read(&mut broker.connect().await, request).await;
    assert_eq!(topic.subscriber[0].client_id, "*");
}

#[tokio::test]
async fn subscription_begins_where_its_option_says() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let client = LiteClient::set_up(&broker.node, &[]).await;
    client.send("a0 a1").await;
    env.clock.advance(Duration::from_secs(1));
    client.send("a2").await;
    for (start, expected) in [
        (None, vec![0, 1, 2]),
        (None, vec![]),
        (Some(LiteStart::Offset(1)), vec![1, 2]),
        (Some(LiteStart::Offset(9)), vec![]),
        (Some(LiteStart::Tail(0)), vec![]),
        (Some(LiteStart::Tail(2)), vec![1, 2]),
        (Some(LiteStart::Tail(9)), vec![0, 1, 2]),
        (Some(LiteStart::Time(env.clock.now())), vec![2]),
    ] {
        client.subscribe(LiteSubscriptionChange::Add(start), &["a"]).await.unwrap();
        assert_eq!(offsets(&client.consume().await), expected, "{start:?}");
    }
}

#[tokio::test]
async fn bad_names_and_subscriptions_over_the_quota_are_rejected() {
    let broker = BrokerEnv::new().start().await;
    let client = LiteClient::set_up(&broker.node, &[("lite.sub.client.quota", "2")]).await;
    for name in ["a b", "a$b", &"a".repeat(65)] {
        assert_eq!(client.try_send(name, "body", 0).await.unwrap_err().kind(), ErrorKind::InvalidLiteTopic);
        assert_eq!(client.subscribe(ADD, &[name]).await.unwrap_err().kind(), ErrorKind::InvalidLiteTopic);
    }
    client.subscribe(ADD, &["a", "b"]).await.unwrap();
    assert_eq!(client.subscribe(ADD, &["c"]).await.unwrap_err().kind(), ErrorKind::TooManyLiteSubscriptions);
    client.subscribe(LiteSubscriptionChange::Remove, &["a"]).await.unwrap();
    client.subscribe(ADD, &["c"]).await.unwrap();
    let listed = client.subscribe(LiteSubscriptionChange::Replace, &["b", "c", "d"]).await;
    assert_eq!(listed.unwrap_err().kind(), ErrorKind::TooManyLiteSubscriptions);
    client.send("a0 b0 c0 d0").await;
    assert_eq!(bodies(&client.pop().await), ["b0", "c0"]);
}

/// The official Node client 1.0.8 sends its first, empty list concurrently with its first addition.
#[tokio::test]
async fn list_of_names_keeps_those_that_were_added_since_the_previous_list() {
    use LiteSubscriptionChange::{RemoveAll, Replace};
    let broker = BrokerEnv::new().start().await;
    let client = LiteClient::set_up(&broker.node, &[]).await;
    let steps: [(_, &[&str], &[&str]); 5] = [
        (ADD, &["a"], &["a0"]),
        (Replace, &[], &["a0"]),
        (Replace, &["b"], &["b0", "b0", "b0"]),
        (ADD, &["a"], &["a0", "a0", "b0"]),
        (RemoveAll, &[], &[]),
    ];
    for (change, names, expected) in steps {
        client.subscribe(change, names).await.unwrap();
        client.send("a0 b0").await;
        assert_eq!(bodies(&client.consume().await), expected, "after {change:?} {names:?}");
    }
}

#[tokio::test]
async fn list_of_names_may_swap_one_at_the_quota() {
    let broker = BrokerEnv::new().start().await;
    let client = LiteClient::set_up(&broker.node, &[("lite.sub.client.quota", "2")]).await;
    client.subscribe(ADD, &["b", "c"]).await.unwrap();
    // The first list after an addition keeps it, so only the second can drop it.
    client.subscribe(LiteSubscriptionChange::Replace, &["b", "c"]).await.unwrap();
    client.subscribe(LiteSubscriptionChange::Replace, &["c", "d"]).await.unwrap();
    client.send("a0 b0 c0 d0").await;
    assert_eq!(bodies(&client.pop().await), ["c0", "d0"]);
}

#[tokio::test]
async fn dead_letter_ends_the_block_and_is_not_indexed_again() {
    let broker = BrokerEnv::new().start().await;
    let client = LiteClient::set_up(&broker.node, &[]).await;
    client.subscribe(ADD, &["a"]).await.unwrap();
    client.send("a0").await;
    let poison = client.pop().await;
    client.send("a1").await;
    client.service.settle_one(&client.connection, poison[0].receipt.clone(), Settlement::DeadLetter).await.unwrap();
    assert_eq!(bodies(&client.consume().await), ["a1"]);
    let dead = broker.connect().await.pull(PullBuilder::new("%DLQ%readers", 0, 0)).await;
    assert_eq!((dead.len(), &dead[0].message.body[..]), (1, &b"a0"[..]));
}

#[tokio::test]
async fn damaged_message_is_skipped_and_does_not_block_its_lite_topic() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let client = LiteClient::set_up(&broker.node, &[]).await;
    client.send("a0 a-damaged a2").await;
    // A subscription with a start indexes the messages, which are still intact.
    client.subscribe(LiteSubscriptionChange::Add(Some(LiteStart::Offset(0))), &["a"]).await.unwrap();
    damage(&*env.backend, "damaged", 7);
    client.subscribe(LiteSubscriptionChange::Add(Some(LiteStart::Time(env.clock.now()))), &["a"]).await.unwrap();
    assert_eq!(bodies(&client.consume().await), ["a0", "a2"]);
    client.send("a3").await;
    assert_eq!(bodies(&client.consume().await), ["a3"]);
}

#[tokio::test]
async fn unacknowledged_messages_come_again_in_their_order_after_a_kill() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let client = LiteClient::set_up(&broker.node, &[]).await;
    let sent: Vec<String> = (0..70).map(|number| format!("a{number}")).collect();
    client.subscribe(ADD, &["a"]).await.unwrap();
    client.send(&sent.join(" ")).await;
    let in_flight = client.pop().await;
    for acknowledged in [0, 1, 3] {
        client.ack(&in_flight[acknowledged]).await.unwrap();
    }
    drop(client);
    broker.abandon().await;
    env.wait_unlocked().await;

    let broker = env.start().await;
    let client = LiteClient::connect(&broker.node).await;
    client.subscribe(LiteSubscriptionChange::Replace, &["a"]).await.unwrap();
    assert_eq!(client.ack(&in_flight[4]).await.unwrap_err().kind(), ErrorKind::MessageNotFound);
    let again = client.consume().await;
    // The kill may have lost the last acknowledgements.
    let first = again[0].stored.queue_offset.0.min(2) as usize;
    assert_eq!(bodies(&again), sent[first..].to_vec());
}

#[tokio::test]
async fn group_skips_nothing_after_a_power_cut_has_lost_consumed_messages() {
    let disk = CrashBackend::new();
    let env = BrokerEnv::on(Arc::new(disk.clone()));
    let broker = env.start_with(manual_cleanup).await;
    let client = LiteClient::set_up(&broker.node, &[]).await;
    client.subscribe(ADD, &["a", "b"]).await.unwrap();
    client.send("b0 a0").await;
    // As with asynchronous flushing, the table of offsets survives, but not the end of the log.
    let after_cut = BrokerEnv { backend: Arc::new(disk.crash(CrashMode::Drop, 0)), ..env };
    client.send("a1 a2").await;
    assert_eq!(bodies(&client.consume().await), ["a0", "a1", "a2", "b0"]);

    let (_broker, client) = restart(broker, client, after_cut.start_with(manual_cleanup)).await;
    client.send("a3").await;
    client.subscribe(LiteSubscriptionChange::Replace, &["a", "b"]).await.unwrap();
    let left = client.consume().await;
    assert_eq!((bodies(&left), offsets(&left)), (vec!["a3"], vec![1]));
}
