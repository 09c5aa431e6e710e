//! Savepoints in a transaction that the SDK began for sea-orm.

use sea_orm::{ConnectionTrait, DatabaseConnection, TransactionSession, TransactionTrait};

use crate::{
    databases::{DatabaseEngine, ScratchDatabase},
    fake_broker::FakeBroker,
    producer::{INSERT_ORDER, LONG, message, producer},
};

crate::databases::on_each_engine!(
    #[tokio::test]
    savepoint_keeps_its_rows_and_messages_only_if_it_commits
);

async fn savepoint_keeps_its_rows_and_messages_only_if_it_commits(engine: DatabaseEngine) {
    let broker = FakeBroker::start().await;
    let database = ScratchDatabase::with_orders(engine).await;
    let txn = producer(&broker, database.open::<DatabaseConnection>().await, LONG).await;
    for (end, orders, markers) in [("rollback", 1, 0), ("drop", 1, 0), ("none", 0, 0), ("commit", 2, 1)] {
        database.run("DELETE FROM orders").await;
        let tx = txn.begin().await.unwrap();
        tx.execute_unprepared(INSERT_ORDER).await.unwrap();
        let savepoint = tx.begin().await.unwrap();
        savepoint.execute_unprepared(INSERT_ORDER).await.unwrap();
        txn.publish_in(&savepoint, message()).await.unwrap();
        let mut leaked = None;
        match end {
            "commit" => savepoint.commit().await.unwrap(),
            "rollback" => savepoint.rollback().await.unwrap(),
            "drop" => drop(savepoint),
            _ => leaked = Some(savepoint),
        }
        assert_eq!(tx.commit().await.is_err(), leaked.is_some(), "{engine:?}, {end}");
        if let Some(savepoint) = leaked {
            savepoint.execute_unprepared(INSERT_ORDER).await.unwrap_err();
        }
        let committed = database.count("SELECT count(*) FROM checkback_marker WHERE state = 1").await;
        assert_eq!((database.orders().await, committed), (orders, markers), "{engine:?}, {end}");
    }
}
