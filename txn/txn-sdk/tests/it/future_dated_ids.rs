//! Over a real broker: a transaction whose id is of a clock that leapt ahead, and whose process died, is fenced off and
//! rolled back as any other. It is not parked.

use std::time::Duration;

use mq_admin::Admin;
use mq_client::ClientOptions;
use mq_protocol::body::TxnListQuery;
use mq_test_support::eventually;
use mq_testkit::cluster::{Cluster, ClusterOptions};
use tokio::time::Instant;
use txn_sdk::{Message, TRANSACTION_ID_PROPERTY, TransactionId, TxnProducer};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase, TestDatabase, on_all_databases},
    producer::LONG,
};

const DEADLINE: Duration = Duration::from_millis(500);

on_all_databases!(future_dated_transaction_is_rolled_back_at_its_deadline);

async fn future_dated_transaction_is_rolled_back_at_its_deadline<D: TestDatabase>(engine: DatabaseEngine) {
    let cluster = Cluster::start(ClusterOptions::fast()).await.unwrap();
    let namesrv = cluster.name_servers();
    let file = ScratchDatabase::with_orders(engine).await;
    let txn = TxnProducer::builder(&namesrv)
        .send_timeout(LONG)
        .group("order-service")
        .database(file.open::<D>().await)
        .topics(["ORDER_PAID"])
        .deadline(DEADLINE)
        .check_interval(Duration::from_millis(200))
        .build()
        .await
        .unwrap();
    let now = TransactionId::generate().born();
    let tomorrow = TransactionId::born_at(now.plus(Duration::from_secs(24 * 3600)));
    // All that a process that died in the middle leaves behind. Fifteen checks may be over before a slow machine
    // responds to one.
    let half =
        Message::new("ORDER_PAID", "{}").max_checks(1_000).property(TRANSACTION_ID_PROPERTY, tomorrow.to_string());
    let sent = Instant::now();
    txn.producer().send_half(half).await.unwrap();

    eventually("a tombstone", async || file.count("SELECT count(*) FROM checkback_marker WHERE state = 2").await > 0)
        .await;
    assert!(sent.elapsed() >= DEADLINE, "rolled back after {:?}", sent.elapsed());

    let admin = Admin::new(ClientOptions::new(&namesrv)).unwrap();
    let [master] = &admin.masters().await.unwrap()[..] else { panic!("one broker") };
    let half_messages = async |parked: bool| {
        let query = TxnListQuery { parked, ..TxnListQuery::default() };
        admin.transactions(master, &query).await.unwrap().rows.len()
    };
    eventually("the half message is rolled back", async || half_messages(false).await == 0).await;
    assert_eq!(half_messages(true).await, 0, "parked");
    txn.shutdown().await;
    cluster.stop().await.unwrap();
}
