//! The outbox: with no broker to be had transactions go on, and each of their messages becomes visible once when one is
//! back, also when its half message had reached the broker.

use std::time::Duration;

use mq_client::{ConsumeFrom, PushConsumer};
use mq_protocol::codes::response;
use mq_test_support::{eventually, matching};
use mq_testkit::cluster::{Cluster, ClusterOptions, FAST, create_topics};
use parking_lot::Mutex;
use txn_sdk::{
    CommitError, Consumer, DeliveryResult, Inbox, Message, Msg, OutboxOptions, Transaction, TxnError, TxnProducer,
    Verdict,
};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase, on_all_databases, on_database_servers},
    fake_broker::{EndBehavior, FakeBroker, SendBehavior},
    inbox::paid,
    producer::{self, LONG, sample},
    publishing_handlers::{OrderPaid, issue},
};

const WAITING: &str = "SELECT count(*) FROM checkback_outbox";
const DOWN: SendBehavior = SendBehavior::Reject(response::SERVICE_NOT_AVAILABLE);

on_all_databases!(
    outbox_is_relayed_in_order_when_a_broker_returns,
    a_half_that_did_reach_the_broker_is_rolled_back_and_its_copy_relayed,
    work_that_fails_leaves_nothing_in_the_outbox,
    large_message_is_not_written_after_its_transaction_has_ended,
    transaction_is_rejected_when_the_outbox_is_full,
    invalid_message_never_enters_the_outbox,
    one_transaction_tries_a_silent_broker_again,
    rejected_message_blocks_no_other,
    several_instances_relay_each_message_once,
    a_topic_is_relayed_by_an_instance_that_names_it,
    a_lease_of_a_dead_instance_is_waited_for_unless_its_clock_was_wrong,
    damaged_row_is_kept_and_blocks_no_other,
    checkback_publishes_a_relayed_message_when_its_verdict_is_lost,
    messages_of_handlers_use_the_outbox_when_the_broker_is_down,
    broker_restart_neither_loses_nor_duplicates_messages,
    relayed_copy_has_the_body_and_the_id_of_its_transaction,
);
on_database_servers!(published_rows_are_deleted_beside_an_open_transaction);

fn message(order: usize) -> Message {
    Message::new("ORDER_PAID", format!(r#"{{"order":{order}}}"#)).key(format!("order-{order}")).tags("gift").flag(7)
}

pub(crate) async fn with_outbox<D: TestDatabase>(
    name_servers: &str,
    file: &ScratchDatabase,
    limit: u64,
) -> TxnProducer<D> {
    with_topics(name_servers, file, limit, &["ORDER_PAID"], LONG).await
}

async fn with_topics<D: TestDatabase>(
    name_servers: &str,
    file: &ScratchDatabase,
    limit: u64,
    topics: &[&str],
    send_timeout: Duration,
) -> TxnProducer<D> {
    TxnProducer::builder(name_servers)
        .group("order-service")
        .database(file.open::<D>().await)
        .topics(topics.iter().copied())
        .deadline(Duration::ZERO)
        .send_timeout(send_timeout)
        .outbox(OutboxOptions { limit, retry_broker_after: Duration::from_millis(200) })
        .build()
        .await
        .unwrap()
}

async fn set_up<D: TestDatabase>(engine: DatabaseEngine) -> (FakeBroker, ScratchDatabase, TxnProducer<D>) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let txn = with_outbox(&broker.address(), &file, 1_000).await;
    (broker, file, txn)
}

async fn pay<D: TestDatabase>(txn: &TxnProducer<D>, order: usize) -> Option<String> {
    producer::pay(txn, message(order)).await.unwrap().message_id
}

/// Returns the indexes of the half messages that transactions have sent. The others are the relay's.
fn direct_half_messages(broker: &FakeBroker) -> Vec<usize> {
    let all = broker.half_messages();
    (0..all.len()).filter(|index| all[*index].property("CHECKBACK_OUTBOX_TX_ID").is_none()).collect()
}

fn keys(orders: impl IntoIterator<Item = usize>) -> Vec<String> {
    orders.into_iter().map(|order| format!("order-{order}")).collect()
}

async fn outbox_is_relayed_in_order_when_a_broker_returns<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file, txn) = set_up::<D>(engine).await;
    broker.on_send(DOWN);
    for order in 0..40 {
        assert_eq!(pay(&txn, order).await, None, "it waits in the outbox");
    }
    assert_eq!((file.orders().await, file.count(WAITING).await, broker.half_messages().len()), (40, 40, 0));
    assert_eq!(sample(&txn.counters(), "outbox_stored_total", None), 40);
    eventually("counted", async || sample(&txn.counters(), "outbox_pending", None) == 40).await;

    broker.on_send(SendBehavior::Store);
    eventually("relayed", async || file.count(WAITING).await == 0).await;
    eventually("published", async || broker.published().len() == 40).await;
    assert_eq!(broker.published(), keys(0..40), "in their order");
    let half = broker.half_messages().into_iter().next().unwrap();
    assert_eq!((half.property("TAGS"), half.header.flag), (Some("gift"), 7), "as it was given");
    eventually("counted", async || sample(&txn.counters(), "outbox_relayed_total", None) == 40).await;

    // Back to half messages.
    eventually("direct again", async || pay(&txn, 99).await.is_some()).await;
}

async fn a_half_that_did_reach_the_broker_is_rolled_back_and_its_copy_relayed<D: TestDatabase>(engine: DatabaseEngine) {
    for (on_send, send_timeout) in [
        (SendBehavior::StoreAndRespond(response::FLUSH_DISK_TIMEOUT), LONG),
        (SendBehavior::StoreSilently, Duration::from_secs(6)),
    ] {
        let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
        let txn = with_topics::<D>(&broker.address(), &file, 1_000, &["ORDER_PAID"], send_timeout).await;
        broker.on_send(on_send);
        assert_eq!(pay(&txn, 1).await, None);
        // After a stall the timeout comes before the broker has read the request.
        eventually("the half message arrives", async || !direct_half_messages(&broker).is_empty()).await;
        for index in direct_half_messages(&broker) {
            assert_eq!(broker.check(index).await, Verdict::Rollback, "{on_send:?}: the relay delivers the copy");
        }
        assert!(broker.published().is_empty(), "{on_send:?}");
        broker.on_send(SendBehavior::Store);
        eventually("relayed", async || broker.published().len() == 1).await;
        // Whatever the relay had tried before is rolled back.
        let ids: Vec<_> =
            broker.half_messages().iter().map(|half| half.property("CHECKBACK_TX_ID").map(str::to_owned)).collect();
        for index in 0..broker.half_messages().len() {
            let verdict = broker.settle(index).await;
            assert_eq!(
                verdict == Verdict::Commit,
                broker.half_messages()[index].ends == [Verdict::Commit],
                "{on_send:?}"
            );
            assert_eq!(ids.iter().filter(|id| **id == ids[index]).count(), 1, "no two share a marker: {ids:?}");
        }
        assert_eq!((broker.published(), file.orders().await), (keys([1]), 1), "{on_send:?}");
    }
}

async fn work_that_fails_leaves_nothing_in_the_outbox<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file, txn) = set_up::<D>(engine).await;
    broker.on_send(DOWN);
    // The first message has sent a half message. Later ones write their rows when their transactions begin.
    txn.begin_with(message(0)).await.unwrap().rollback().await;
    assert_eq!(pay(&txn, 1).await, None);
    drop(txn.begin_with(message(2)).await.unwrap());
    txn.begin_with(message(3)).await.unwrap().rollback().await;
    assert_eq!(pay(&txn, 4).await, None);
    assert_eq!((file.orders().await, file.count(WAITING).await), (2, 2));
    broker.on_send(SendBehavior::Store);
    eventually("relayed", async || file.count(WAITING).await == 0).await;
    eventually("published", async || broker.published() == keys([1, 4])).await;
}

/// A large row has a round trip of its own, in which it would commit by itself.
async fn large_message_is_not_written_after_its_transaction_has_ended<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file, txn) = set_up::<D>(engine).await;
    broker.on_send(DOWN);
    for (statement, rows) in [("ROLLBACK", 0), (producer::INSERT_ORDER, 1)] {
        let mut tx = txn.begin().await.unwrap();
        tx.publish(Message::new("ORDER_PAID", "x".repeat(1 << 20))).unwrap();
        D::run(&mut tx, statement).await.unwrap();
        assert_eq!(tx.commit().await.is_ok(), rows == 1, "{statement}");
        assert_eq!(file.count(WAITING).await, rows, "{statement}");
    }
}

async fn transaction_is_rejected_when_the_outbox_is_full<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file) = (FakeBroker::start().await, ScratchDatabase::with_orders(engine).await);
    let txn = with_outbox::<D>(&broker.address(), &file, 3).await;
    broker.on_send(DOWN);
    let mut taken = 0;
    let rejected = loop {
        match producer::pay(&txn, message(taken)).await {
            Ok(_) => taken += 1,
            Err(rejected) => break rejected,
        }
        // A row that is written while the relay counts may be missing in that count, or be in it twice, until the next one.
        assert!(taken < 20, "the limit is 3");
    };
    let is_full = matches!(rejected, CommitError::RolledBack(TxnError::OutboxFull { limit: 3, .. }));
    assert!(is_full && taken >= 2, "{taken}: {rejected:?}");
    assert_eq!((file.orders().await, file.count(WAITING).await), (taken as i64, taken as i64));
    // What is wrong with the message itself is never put off.
    let illegal = txn.begin_with(Message::new("ORDER_PAID", "x").delay_level(3)).await.map(drop);
    assert!(matches!(illegal, Err(TxnError::HalfRejected(_) | TxnError::OutboxFull { .. })), "{illegal:?}");
    broker.on_send(SendBehavior::Store);
    eventually("room again", async || file.count(WAITING).await == 0).await;
    eventually("published", async || broker.published() == keys(0..taken)).await;
}

async fn invalid_message_never_enters_the_outbox<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file, txn) = set_up::<D>(engine).await;
    broker.on_send(DOWN);
    pay(&txn, 1).await; // from now on the broker is known to be down
    let second = Duration::from_secs(1);
    for (what, message) in [
        ("a body over the limit", Message::new("ORDER_PAID", vec![b'x'; 4 * 1024 * 1024 + 1])),
        ("no body", Message::new("ORDER_PAID", "")),
        ("a delay", message(2).delay_level(3)),
        ("properties over the limit", message(2).property("long", "x".repeat(31_600))),
        ("commit order", message(2).in_commit_order("account-7")),
        ("a delay that nobody offers", message(2).delay_from_commit(second)),
        ("a limit of checks that nobody offers", message(2).max_checks(3)),
        ("somebody else's unique key", message(2).property("UNIQ_KEY", "0A")),
    ] {
        let Err(CommitError::RolledBack(error)) = producer::pay(&txn, message).await else {
            panic!("{what}: the transaction was not rolled back");
        };
        let by_name = matches!(
            error,
            TxnError::HalfRejected(_)
                | TxnError::HalfUnknown(_)
                | TxnError::Unsupported { .. }
                | TxnError::Reserved { .. }
        );
        assert!(by_name, "{what}: {error:?}");
        assert_eq!((file.orders().await, file.count(WAITING).await), (1, 1), "{what}");
    }
}

/// The others do not wait with it.
async fn one_transaction_tries_a_silent_broker_again<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file, txn) = set_up::<D>(engine).await;
    broker.on_send(DOWN);
    pay(&txn, 0).await;
    broker.on_send(SendBehavior::StoreAndHold(response::FLUSH_DISK_TIMEOUT));
    tokio::time::sleep(Duration::from_millis(250)).await; // retry_broker_after
    let paying = futures_util::future::join_all((1..=12).map(|order| pay(&txn, order)));
    let releasing = async {
        eventually("one tries the broker", async || !direct_half_messages(&broker).is_empty()).await;
        eventually("the others have committed", async || file.orders().await >= 12).await;
        broker.on_send(DOWN);
    };
    let (paid, ()) = tokio::join!(paying, releasing);
    assert_eq!((paid.iter().flatten().count(), file.orders().await), (0, 13));
    assert_eq!(direct_half_messages(&broker).len(), 1, "of the transactions, not of the relay");
}

async fn rejected_message_blocks_no_other<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file, txn) = set_up::<D>(engine).await;
    broker.on_send(DOWN);
    for order in 0..4 {
        pay(&txn, order).await;
    }
    broker.on_send(SendBehavior::RejectKey("order-1"));
    eventually("the others", async || broker.published().len() == 3).await;
    assert_eq!(broker.published(), keys([0, 2, 3]));
    assert_eq!(file.count(WAITING).await, 1, "it is kept");
    eventually("tried", async || file.count("SELECT attempts FROM checkback_outbox").await > 0).await;
    broker.on_send(SendBehavior::Store);
    eventually("taken at last", async || broker.published().len() == 4).await;
}

async fn several_instances_relay_each_message_once<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file, first) = set_up::<D>(engine).await;
    let second = with_outbox::<D>(&broker.address(), &file, 1_000).await;
    broker.on_send(DOWN);
    for order in 0..30 {
        pay(if order % 2 == 0 { &first } else { &second }, order).await;
    }
    // One of them goes, with what it had begun; the other takes over.
    broker.on_send(SendBehavior::Store);
    first.shutdown().await;
    eventually("relayed", async || file.count(WAITING).await == 0).await;
    eventually("published", async || broker.published().len() >= 30).await;
    for index in 0..broker.half_messages().len() {
        broker.settle(index).await;
    }
    let mut published = broker.published();
    published.sort();
    let mut expected = keys(0..30);
    expected.sort();
    assert_eq!(published, expected, "each of them once");
    second.shutdown().await;
}

/// A deploy that adds a topic while brokers are down: the instance from before it relays what it knows, and keeps nobody
/// from the rest.
async fn a_topic_is_relayed_by_an_instance_that_names_it<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file, before) = set_up::<D>(engine).await;
    broker.on_send(DOWN);
    pay(&before, 1).await;
    broker.on_send(SendBehavior::RejectKey("order-1")); // so that it always has something to relay
    eventually("tried", async || file.count("SELECT attempts FROM checkback_outbox").await > 0).await;
    let after = with_topics::<D>(&broker.address(), &file, 1_000, &["ORDER_PAID", "STOCK_TAKEN"], LONG).await;
    broker.on_send(DOWN);
    let taken = Message::new("STOCK_TAKEN", "{}").key("stock-1");
    assert_eq!(producer::pay(&after, taken).await.unwrap().message_id, None);
    broker.on_send(SendBehavior::RejectKey("order-1"));
    eventually("relayed", async || broker.published() == ["stock-1"]).await;
    assert_eq!(file.count(WAITING).await, 1);
}

async fn a_lease_of_a_dead_instance_is_waited_for_unless_its_clock_was_wrong<D: TestDatabase>(engine: DatabaseEngine) {
    let now_ms = || std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    for (ahead, waits) in [(Duration::from_secs(4), true), (Duration::from_secs(73 * 3600), false)] {
        let (broker, file, txn) = set_up::<D>(engine).await;
        let until = now_ms() + ahead.as_millis() as i64;
        let values = match engine {
            DatabaseEngine::Sqlite => {
                format!("CAST('order-service' AS BLOB), CAST('ORDER_PAID' AS BLOB), x'00', {until}")
            }
            _ => format!("'order-service', 'ORDER_PAID', 'dead', {until}"),
        };
        file.run(format!("INSERT INTO checkback_lease VALUES ({values})").leak()).await;
        broker.on_send(DOWN);
        pay(&txn, 1).await;
        broker.on_send(SendBehavior::Store);
        eventually("relayed", async || broker.published() == keys([1])).await;
        assert_eq!(now_ms() >= until, waits, "{ahead:?}");
    }
}

async fn damaged_row_is_kept_and_blocks_no_other<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file, txn) = set_up::<D>(engine).await;
    broker.on_send(DOWN);
    pay(&txn, 0).await; // from now on a transaction writes its row when it begins
    let damage = match engine {
        DatabaseEngine::Postgres => r"UPDATE checkback_outbox SET properties = '\xFF00' WHERE flag = 9",
        _ => "UPDATE checkback_outbox SET properties = x'FF00' WHERE flag = 9",
    };
    // In its own transaction: no relay sees it whole.
    let mut tx = txn.begin_with(message(1).flag(9)).await.unwrap();
    D::run(&mut tx, damage).await.unwrap();
    tx.commit().await.unwrap();
    pay(&txn, 2).await;
    broker.on_send(SendBehavior::Store);
    eventually("the others", async || broker.published() == keys([0, 2])).await;
    assert_eq!(file.count(WAITING).await, 1, "it is kept");
}

async fn checkback_publishes_a_relayed_message_when_its_verdict_is_lost<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file, txn) = set_up::<D>(engine).await;
    broker.on_send(DOWN);
    pay(&txn, 1).await;
    broker.on_end(EndBehavior::Lose);
    broker.on_send(SendBehavior::Store);
    eventually("relayed", async || file.count(WAITING).await == 0).await;
    for index in 0..broker.half_messages().len() {
        broker.settle(index).await;
    }
    assert_eq!(broker.published(), keys([1]));
}

async fn messages_of_handlers_use_the_outbox_when_the_broker_is_down<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file, txn) = set_up::<D>(engine).await;
    let consumer = Consumer::builder("127.0.0.1:1")
        .group("red-packet")
        .inbox(Inbox::for_producer(&txn))
        .on("ORDER_PAID", async |tx: &mut Transaction<D>, paid: Msg<OrderPaid>| issue(tx, &paid.body).await);
    broker.on_send(DOWN);
    assert_eq!(consumer.deliver(paid(1)).await, DeliveryResult::Done);
    assert_eq!(consumer.deliver(paid(1)).await, DeliveryResult::Duplicate);
    assert_eq!((file.orders().await, file.count(WAITING).await), (1, 1));
    broker.on_send(SendBehavior::Store);
    eventually("published", async || broker.published() == ["packet-1"]).await;
}

async fn relayed_copy_has_the_body_and_the_id_of_its_transaction<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, _file, txn) = set_up::<D>(engine).await;
    broker.on_send(DOWN);
    let body = vec![b'\''; 3_000];
    let receipt = producer::pay(&txn, Message::new("ORDER_PAID", body.clone()).key("order-1")).await.unwrap();
    broker.on_send(SendBehavior::Store);
    eventually("relayed", async || broker.published() == keys([1])).await;
    let copy = broker.last();
    assert_eq!(copy.property("CHECKBACK_OUTBOX_TX_ID"), Some(&*receipt.transaction_id.to_string()));
    assert_eq!(copy.body, body);
}

async fn published_rows_are_deleted_beside_an_open_transaction<D: TestDatabase>(engine: DatabaseEngine) {
    let (broker, file, txn) = set_up::<D>(engine).await;
    broker.on_send(DOWN);
    let open = file.lock("INSERT INTO checkback_outbox VALUES ('', 'other', 't', '', '', 0, 0, 0)").await;
    // A batch is most of the table, so the optimizer prefers a scan.
    futures_util::future::join_all((0..40).map(|order| pay(&txn, order))).await;
    broker.on_send(SendBehavior::Store);
    eventually("the rows are deleted", async || file.count(WAITING).await == 0).await;
    open.rollback().await.unwrap();
}

/// A real broker: stopped in the middle, and back.
async fn broker_restart_neither_loses_nor_duplicates_messages<D: TestDatabase>(engine: DatabaseEngine) {
    const ORDERS: usize = 24;
    let configuration = format!("{FAST}transactionCheckMax=1000\n");
    let options = ClusterOptions { configuration, ..ClusterOptions::default() };
    let mut cluster = Cluster::start(options).await.unwrap();
    create_topics(&cluster.name_servers(), &["ORDER_PAID"], 4).await.unwrap();
    let file = ScratchDatabase::with_orders(engine).await;
    let txn = TxnProducer::builder(cluster.name_servers())
        .group("order-service")
        .database(file.open::<D>().await)
        .topics(["ORDER_PAID"])
        .deadline(LONG) // a slow machine's transaction is not fenced
        // A send to the stopped broker waits this long. If another send times out, the relay takes over.
        .send_timeout(Duration::from_millis(700))
        .outbox(OutboxOptions::default())
        .build()
        .await
        .unwrap();
    txn.registered().await.unwrap();
    for order in 0..ORDERS {
        match order {
            8 => cluster.stop_broker().await.unwrap(),
            16 => cluster.restart().await.unwrap(),
            _ => {}
        }
        // What this cluster is known to offer may wait for it, too.
        let message = if order == 12 { message(order).max_checks(1_000) } else { message(order) };
        producer::pay(&txn, message).await.unwrap();
    }
    assert!(sample(&txn.counters(), "outbox_stored_total", None) >= 8);

    let seen: &'static Mutex<Vec<String>> = Box::leak(Box::default());
    let reader = PushConsumer::builder(cluster.name_servers())
        .group("reader")
        .consume_from(ConsumeFrom::First)
        .subscribe("ORDER_PAID", mq_client::Filter::all())
        .concurrent(move |batch: Vec<mq_client::ReceivedMessage>| async move {
            seen.lock().extend(batch.iter().flat_map(|message| message.keys().map(str::to_owned).collect::<Vec<_>>()));
            mq_client::ConsumeAction::Ack
        })
        .start()
        .await
        .unwrap();
    eventually("all messages are delivered, and none waits", async || {
        let waiting = file.count(WAITING).await;
        matching((seen.lock().clone(), waiting), |(seen, waiting)| seen.len() >= ORDERS && *waiting == 0)
    })
    .await;
    // Whatever is still pending is rolled back: nothing comes after it.
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    let mut seen: Vec<_> = seen.lock().clone();
    seen.sort();
    let mut expected = keys(0..ORDERS);
    expected.sort();
    assert_eq!((seen, file.orders().await), (expected, ORDERS as i64));
    reader.shut_down().await;
    txn.shutdown().await;
    cluster.stop().await.unwrap();
}
