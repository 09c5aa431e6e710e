//! Tests of half messages, verdicts and checks. The clock stands still until a test makes the next check due.

use std::sync::Arc;
use std::time::Duration;

use mq_auth::{Action, UserTable, UserType};
use mq_client::{CheckResponse, Producer, TransactionCheck, Verdict};
use mq_grpc_api::time::to_unix_millis;
use mq_grpc_api::v2::TransactionResolution::{Commit, Rollback, Unspecified};
use mq_grpc_api::v2::telemetry_command::Command;
use mq_grpc_api::v2::{self, Code, MessageType, TransactionResolution};
use mq_protocol::body::{TxnDetails, TxnSelector, TxnState};
use mq_protocol::transaction::{ParkReason, TxnEventKind};
use mq_store::ManualClock;
use mq_test_support::{eventually, matching};

use crate::consumer::GROUP;
use crate::fixture::{Client, Cluster, START, Telemetry, code, producer_settings, resource};
use crate::replica_group::ReplicaGroup;
use crate::security::{Certificate, SECRET, client};
use crate::send::{message, send, send_one, visible};

const TOPIC: &str = "payments";
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

async fn start(max_checks: u32) -> (Cluster, Arc<ManualClock>) {
    let (cluster, clock) = Cluster::start_with_manual_clock(|config| {
        config.live.transaction_timeout = CHECK_INTERVAL;
        config.live.transaction_check_interval = CHECK_INTERVAL;
        config.live.transaction_check_max = max_checks;
    })
    .await;
    cluster.create_topic(TOPIC, 4, "MIXED").await;
    (cluster, clock)
}

fn billing_and_shipping() -> UserTable {
    let mut users = UserTable::default();
    for name in ["billing", "shipping"] {
        users.add_user(name, SECRET, UserType::Normal).unwrap();
        users.allow(name, &format!("Topic:{TOPIC}"), &[Action::Pub]).unwrap();
    }
    users
}

/// Returns the transaction id.
async fn send_half(client: &mut Client, id: &str) -> String {
    let half = message(TOPIC, id, |system| system.set_message_type(MessageType::Transaction));
    send_one(client, half).await.transaction_id
}

/// Ends the transaction of the message with which the id begins. Like Go's client, it names no source.
async fn end(client: &mut Client, transaction_id: &str, resolution: TransactionResolution) -> Code {
    end_as(client, TOPIC, transaction_id.split('.').next().unwrap(), transaction_id, resolution).await
}

async fn end_as(client: &mut Client, topic: &str, message_id: &str, id: &str, verdict: TransactionResolution) -> Code {
    let request = v2::EndTransactionRequest {
        topic: resource(topic),
        message_id: message_id.into(),
        transaction_id: id.into(),
        resolution: verdict.into(),
        ..v2::EndTransactionRequest::default()
    };
    code(&client.end_transaction(request).await.unwrap().into_inner().status)
}

async fn next_check(clock: &ManualClock, stream: &mut Telemetry) -> v2::RecoverOrphanedTransactionCommand {
    clock.advance(CHECK_INTERVAL);
    match stream.next().await.unwrap() {
        Command::RecoverOrphanedTransactionCommand(check) => check,
        other => panic!("expected a check, got {other:?}"),
    }
}

/// Waits until the history of the first half message has this many events, and returns what operators see of it.
async fn details(cluster: &Cluster, events: usize) -> TxnDetails {
    let admin = cluster.admin();
    let master = admin.masters().await.unwrap().remove(0);
    let first = TxnSelector { half: Some(0), ..TxnSelector::default() };
    eventually("the history has its events", async || {
        matching(admin.transaction(&master, &first).await.unwrap().unwrap(), |shown| shown.history.len() >= events)
    })
    .await
}

#[tokio::test]
async fn first_verdict_wins_also_after_a_restart() {
    let (mut cluster, _) = start(15).await;
    let mut client = cluster.client("p").await;
    let paid = send_half(&mut client, "PAID").await;
    let failed = send_half(&mut client, "FAILED").await;
    let open = send_half(&mut client, "OPEN").await;
    assert_eq!(end(&mut client, &paid, Commit).await, Code::Ok);
    assert_eq!(end(&mut client, &failed, Rollback).await, Code::Ok);
    assert_eq!(end(&mut client, &open, Unspecified).await, Code::Ok);
    assert!(visible(&cluster, TOPIC, "OPEN").await.is_empty());
    cluster.restart().await;
    let mut client = cluster.client("p").await;
    for (id, verdict, expected) in [
        (&paid, Commit, Code::Ok),
        (&paid, Rollback, Code::Forbidden),
        (&failed, Commit, Code::Forbidden),
        (&open, Commit, Code::Ok),
    ] {
        assert_eq!(end(&mut client, id, verdict).await, expected, "{id} {verdict:?}");
    }
    for (id, copies) in [("PAID", 1), ("FAILED", 0), ("OPEN", 1)] {
        assert_eq!(visible(&cluster, TOPIC, id).await.len(), copies, "{id}");
    }
}

#[tokio::test]
async fn transaction_id_ends_no_other_half_message() {
    let (cluster, _) = start(15).await;
    let mut client = cluster.client("p").await;
    let a = send_half(&mut client, "A").await;
    let b = send_half(&mut client, "B").await;
    let a_at_b = b.replace('B', "A");
    for (topic, message_id, id, expected) in [
        (TOPIC, "A", "", Code::InvalidTransactionId),
        (TOPIC, "A", "A.x.y", Code::InvalidTransactionId),
        (TOPIC, "A", b.as_str(), Code::InvalidTransactionId),
        (TOPIC, "A", a_at_b.as_str(), Code::InvalidTransactionId),
        (TOPIC, "A", "A.9.0.broker-a", Code::InvalidTransactionId),
        (TOPIC, "C", "C", Code::InvalidTransactionId),
        ("refunds", "A", a.as_str(), Code::InvalidTransactionId),
        ("refunds", "A", "A", Code::InvalidTransactionId),
    ] {
        assert_eq!(end_as(&mut client, topic, message_id, id, Rollback).await, expected, "{topic} {message_id} {id}");
    }
    for id in [a, b] {
        assert_eq!(end(&mut client, &id, Commit).await, Code::Ok, "{id} is still open");
    }
}

#[tokio::test]
async fn plain_message_id_serves_as_transaction_id() {
    let (cluster, _) = start(15).await;
    let mut client = cluster.client("p").await;
    send_half(&mut client, "A").await;
    for (verdict, expected) in [(Commit, Code::Ok), (Commit, Code::Ok), (Rollback, Code::Forbidden)] {
        assert_eq!(end(&mut client, "A", verdict).await, expected, "{verdict:?}");
    }
    assert_eq!(visible(&cluster, TOPIC, "A").await.len(), 1);
}

#[tokio::test]
async fn half_message_that_is_sent_again_is_published_once() {
    let (mut cluster, _) = start(15).await;
    let lost_receipt = send_half(&mut cluster.client("p").await, "A").await;
    cluster.restart().await;
    let mut client = cluster.client("p").await;
    let receipt = send_half(&mut client, "A").await;
    assert_ne!(receipt, lost_receipt);
    for id in [receipt, lost_receipt] {
        assert_eq!(end(&mut client, &id, Commit).await, Code::Ok, "{id}");
    }
    assert_eq!(visible(&cluster, TOPIC, "A").await.len(), 1);
}

#[tokio::test]
async fn sender_gets_every_check_although_only_a_plain_producer_has_listed_the_topic() {
    let (cluster, clock) = start(15).await;
    let mut plain = cluster.client("plain").await;
    let _plain_stream = plain.start(producer_settings(&[TOPIC])).await;
    let mut sender = cluster.client("sender").await;
    let mut stream = sender.start(producer_settings(&[])).await;
    let id = send_half(&mut sender, "A").await;
    // The fifth check would go to another client with a checker.
    for attempt in 1..=5 {
        let check = next_check(&clock, &mut stream).await;
        let message = check.message.unwrap();
        assert_eq!((&check.transaction_id, message.topic, &message.body[..]), (&id, resource(TOPIC), &b"A"[..]));
        assert_eq!(message.user_properties["TRANSACTION_CHECK_TIMES"], attempt.to_string());
        assert_eq!(message.user_properties["__transactionId__"], "A");
    }
    assert_eq!(details(&cluster, 5).await.half.client.as_deref(), Some("sender"));
    assert_eq!(end(&mut sender, &id, Commit).await, Code::Ok);
    let last = details(&cluster, 6).await.history.pop().unwrap();
    assert_eq!(format!("{} {}", last.by, last.kind), "sender sent verdict commit");
    let explanation = Box::pin(cluster.admin().explain("A", Some(TOPIC))).await.unwrap();
    assert!(explanation.timeline.iter().any(|step| step.client.as_deref() == Some("sender")), "{explanation:?}");
}

#[tokio::test]
async fn no_check_counts_while_the_sender_has_no_stream() {
    let (cluster, clock) = start(1).await;
    let mut sender = cluster.client("sender").await;
    let id = send_half(&mut sender, "A").await;
    for attempts in 1..=3 {
        clock.advance(CHECK_INTERVAL);
        let half = details(&cluster, attempts).await.half;
        assert_eq!((half.state, half.checks), (TxnState::Open, Some(0)));
    }
    let mut stream = sender.open_stream().await;
    assert_eq!(next_check(&clock, &mut stream).await.transaction_id, id);
}

#[tokio::test]
async fn missed_check_is_sent_as_soon_as_a_producer_has_a_stream() {
    for is_sender in [true, false] {
        let (cluster, clock) = start(1).await;
        let mut sender = cluster.client("sender").await;
        send_half(&mut sender, "A").await;
        clock.advance(CHECK_INTERVAL);
        details(&cluster, 1).await;
        let mut stream = if is_sender {
            sender.open_stream().await
        } else {
            cluster.client("successor").await.start(producer_settings(&[TOPIC])).await
        };
        assert!(matches!(stream.next().await, Ok(Command::RecoverOrphanedTransactionCommand(_))));
    }
}

#[tokio::test]
async fn checks_of_a_new_producer_count_once_it_has_responded() {
    let (mut cluster, clock) = start(1).await;
    let id = send_half(&mut cluster.client("crashed").await, "A").await;
    cluster.restart().await;
    let mut successor = cluster.client("successor").await;
    let mut stream = successor.start(producer_settings(&[TOPIC])).await;
    for _ in 0..3 {
        assert_eq!(next_check(&clock, &mut stream).await.transaction_id, id);
    }
    let shown = details(&cluster, 3).await;
    assert_eq!((shown.half.checks, shown.history[0].kind), (Some(0), TxnEventKind::UncountedCheckSent));
    assert_eq!(end(&mut successor, &id, Unspecified).await, Code::Ok);
    // The response shows that the producer has a checker, so it gets an extra check, which does not count.
    assert!(matches!(stream.next().await, Ok(Command::RecoverOrphanedTransactionCommand(_))));
    assert_eq!(details(&cluster, 5).await.half.checks, Some(0));
    next_check(&clock, &mut stream).await;
    assert_eq!(details(&cluster, 6).await.half.checks, Some(1));
}

#[tokio::test]
async fn half_message_is_parked_when_only_another_client_rolls_it_back() {
    let (cluster, clock) = start(1).await;
    let id = send_half(&mut cluster.client("billing").await, "A").await;
    let mut shipping = cluster.client("shipping").await;
    let mut stream = shipping.start(producer_settings(&[TOPIC])).await;
    // Its own transaction shows that it has a checker.
    let own = send_half(&mut shipping, "B").await;
    assert_eq!(end(&mut shipping, &own, Commit).await, Code::Ok);
    assert_eq!(next_check(&clock, &mut stream).await.transaction_id, id);
    details(&cluster, 1).await;
    assert_eq!(end(&mut shipping, &id, Rollback).await, Code::Ok);
    let half = eventually("the half message is parked", async || {
        clock.advance(CHECK_INTERVAL);
        matching(details(&cluster, 0).await.half, |half| half.reason.is_some())
    })
    .await;
    assert_eq!((half.state, half.reason.as_deref()), (TxnState::Parked, Some(ParkReason::ForeignRollback.name())));
}

#[tokio::test]
async fn producer_without_a_checker_neither_hastens_nor_prevents_the_parking() {
    let (cluster, clock) = start(2).await;
    let mut plain = cluster.client("plain").await;
    let mut plain_stream = plain.start(producer_settings(&[TOPIC])).await;
    let mut shipping = cluster.client("shipping").await;
    let mut stream = shipping.start(producer_settings(&[TOPIC])).await;
    let id = send_half(&mut cluster.client("billing").await, "A").await;
    let own = send_half(&mut shipping, "B").await;
    assert_eq!(end(&mut shipping, &own, Commit).await, Code::Ok);
    for checks in 1..=2 {
        assert_eq!(next_check(&clock, &mut stream).await.transaction_id, id);
        assert!(matches!(plain_stream.next().await, Ok(Command::RecoverOrphanedTransactionCommand(_))));
        assert_eq!(details(&cluster, checks).await.half.state, TxnState::Open);
    }
    clock.advance(CHECK_INTERVAL);
    eventually("the half message is parked", async || details(&cluster, 0).await.half.state == TxnState::Parked).await;
}

#[tokio::test]
async fn producer_of_the_senders_user_is_asked_before_other_producers() {
    let certificate = Certificate::new();
    let (cluster, clock) = certificate.start_broker(&billing_and_shipping()).await;
    cluster.create_topic(TOPIC, 4, "MIXED").await;
    let channel = certificate.channel(&cluster.address).await;
    let id = send_half(&mut client(&channel, "billing", "crashed"), "A").await;
    let mut streams = Vec::new();
    for user in ["billing", "shipping"] {
        let mut producer = client(&channel, user, user);
        streams.push(producer.start(producer_settings(&[TOPIC])).await);
        let own = send_half(&mut producer, user).await;
        assert_eq!(end(&mut producer, &own, Commit).await, Code::Ok);
    }
    for checks in 1..=2 {
        assert_eq!(next_check(&clock, &mut streams[0]).await.transaction_id, id);
        let asked = details(&cluster, checks).await.history.pop().unwrap().by.to_string();
        assert!(asked.starts_with("billing"), "{asked}");
    }
}

#[tokio::test]
async fn sender_gets_the_first_check_after_a_restart() {
    let (mut cluster, clock) = start(15).await;
    let id = send_half(&mut cluster.client("billing").await, "A").await;
    cluster.restart().await;
    let mut shipping = cluster.client("shipping").await;
    let _shipping_stream = shipping.start(producer_settings(&[TOPIC])).await;
    let own = send_half(&mut shipping, "B").await;
    assert_eq!(end(&mut shipping, &own, Commit).await, Code::Ok);
    let mut billing = cluster.client("billing").await;
    let mut stream = billing.start(producer_settings(&[TOPIC])).await;
    assert_eq!(next_check(&clock, &mut stream).await.transaction_id, id);
}

#[tokio::test]
async fn rollback_counts_only_from_the_senders_user_also_after_a_restart() {
    let certificate = Certificate::new();
    let (mut cluster, _) = certificate.start_broker(&billing_and_shipping()).await;
    cluster.create_topic(TOPIC, 4, "MIXED").await;
    let mut sender = client(&certificate.channel(&cluster.address).await, "billing", "crashed");
    let ids = [send_half(&mut sender, "A").await, send_half(&mut sender, "B").await];
    drop(sender);
    cluster.restart().await;
    let channel = certificate.channel(&cluster.address).await;
    for (id, (user, commit)) in ids.iter().zip([("billing", Code::Forbidden), ("shipping", Code::Ok)]) {
        let mut other = client(&channel, user, "other");
        assert_eq!(end(&mut other, id, Rollback).await, Code::Ok, "{user}");
        assert_eq!(end(&mut other, id, Commit).await, commit, "{user}");
    }
}

#[tokio::test]
async fn rollback_does_not_count_from_another_user_with_the_senders_client_id() {
    let certificate = Certificate::new();
    let (cluster, _) = certificate.start_broker(&billing_and_shipping()).await;
    cluster.create_topic(TOPIC, 4, "MIXED").await;
    let channel = certificate.channel(&cluster.address).await;
    let mut billing = client(&channel, "billing", "same");
    let id = send_half(&mut billing, "A").await;
    assert_eq!(end(&mut client(&channel, "shipping", "same"), &id, Rollback).await, Code::Ok);
    assert_eq!(end(&mut billing, &id, Commit).await, Code::Ok);
}

#[tokio::test]
async fn rollback_through_a_slave_counts_only_from_the_sender_at_the_next_master() {
    let group = ReplicaGroup::start().await;
    let [successor, slave] = &group.slaves;
    let mut sender = slave.client("billing").await;
    let _stream = sender.start(producer_settings(&[TOPIC])).await;
    let ids = [send_half(&mut sender, "A").await, send_half(&mut sender, "B").await];
    group.transfer(successor).await;
    for (id, (name, commit)) in ids.iter().zip([("billing", Code::Forbidden), ("shipping", Code::Ok)]) {
        let mut producer = slave.client(name).await;
        eventually("the new master responds", async || end(&mut producer, id, Rollback).await == Code::Ok).await;
        assert_eq!(end(&mut producer, id, Commit).await, commit, "{name}");
    }
}

#[tokio::test]
async fn delay_of_a_half_message_counts_from_its_commit() {
    let (cluster, clock) = start(15).await;
    cluster.create_group("billing", |_| {}).await;
    let mut consumer = cluster.consumer("c", "billing", TOPIC).await;
    let mut half = message(TOPIC, "A", |system| system.set_message_type(MessageType::Transaction));
    half.user_properties.insert("CHECKBACK_DELAY_MS".into(), "20000".into());
    let mut producer = cluster.client("p").await;
    let sent = send_one(&mut producer, half).await;
    clock.advance(Duration::from_secs(30));
    assert_eq!(end(&mut producer, &sent.transaction_id, Commit).await, Code::Ok);
    consumer.assert_nothing_to_receive().await;
    clock.advance(Duration::from_secs(22));
    let received = consumer.receive().await.remove(0);
    assert_eq!(received.system.message_id, "A");
    // The time is the beginning of the timer's slot.
    assert!(to_unix_millis(received.system.delivery_timestamp.unwrap()) >= START.0 + 49_000, "{received:?}");
}

#[tokio::test]
async fn received_copies_keep_the_delay_and_born_time_without_waiting_again() {
    const THIRTY_DAYS: Duration = Duration::from_secs(30 * 86_400);
    let (cluster, clock) = start(15).await;
    cluster.create_group(GROUP, |_| {}).await;
    let producer = Producer::builder(&cluster.name_server).group("orders");
    let producer = producer.checker(|_: TransactionCheck| async { CheckResponse::Verdict(Verdict::Commit) });
    let producer = producer.topics([TOPIC]).build().await.unwrap();
    let half = mq_client::Message::new(TOPIC, "due").key("order-7").born_at(START).delay_from_commit(THIRTY_DAYS);
    let _half = producer.send_half(half).await.unwrap();
    let admin = cluster.admin();
    let master = admin.masters().await.unwrap().remove(0);
    let selector = TxnSelector { half: Some(0), ..TxnSelector::default() };
    clock.advance(CHECK_INTERVAL);
    eventually("the commit", async || {
        admin.transaction(&master, &selector).await.unwrap().unwrap().half.state == TxnState::Committed
    })
    .await;
    clock.advance(THIRTY_DAYS + CHECK_INTERVAL);

    let mut consumer = cluster.consumer("c", GROUP, TOPIC).await;
    let first = consumer.receive().await.remove(0);
    consumer.fail(&first).await;
    clock.advance(Duration::from_secs(5));
    let retry = consumer.receive().await.remove(0);
    assert_eq!(consumer.forward(&retry.handle).await, Code::Ok);
    let dead = cluster.dead_letter_consumer().await.receive().await.remove(0);
    eventually("the resend succeeds", async || admin.resend(GROUP, "order-7").await).await;
    let resent = consumer.receive().await.remove(0);
    for (what, copy) in [("first", first), ("retry", retry), ("dead letter", dead), ("resent", resent)] {
        let delay = copy.message.user_properties.get("CHECKBACK_DELAY_MS").map(String::as_str);
        let born = copy.system.born_timestamp.map(to_unix_millis);
        assert_eq!((delay, born), (Some("2592000000"), Some(START.0)), "{what}");
    }
}

#[tokio::test]
async fn message_with_a_copied_delay_is_delivered_at_once() {
    let (cluster, _) = start(15).await;
    let mut client = cluster.client("p").await;
    for (id, message_type) in [("A", MessageType::Normal), ("B", MessageType::Transaction)] {
        let mut copy = message(TOPIC, id, |system| system.set_message_type(message_type));
        copy.user_properties.insert("CHECKBACK_DELAY_MS".into(), "20000".into());
        copy.user_properties.insert("CHECKBACK_WAITED_MS".into(), "20000".into());
        let sent = send_one(&mut client, copy).await;
        if message_type == MessageType::Transaction {
            assert_eq!(end(&mut client, &sent.transaction_id, Commit).await, Code::Ok);
        }
        eventually("the copy is visible", async || visible(&cluster, TOPIC, id).await.len() == 1).await;
    }
}

#[tokio::test]
async fn delay_from_the_commit_needs_a_transaction() {
    let (cluster, _) = start(15).await;
    let mut plain = message(TOPIC, "A", |system| system.set_message_type(MessageType::Normal));
    plain.user_properties.insert("CHECKBACK_DELAY_MS".into(), "20000".into());
    let response = send(&mut cluster.client("p").await, vec![plain]).await;
    assert_eq!(code(&response.status), Code::IllegalMessagePropertyKey);
}
