//! What a handler gets, and what becomes of its errors.

use anyhow::{Error, anyhow};
use sea_orm::{DbErr, RuntimeErr, TransactionError};
use serde::Deserialize;
use txn_sdk::DeliveryResult::{Done, RetryLater};
use txn_sdk::{CommitError, Consumer, InDoubtError, Message, Msg, RawBody, ReceivedMessage, TxnError};

#[derive(Debug, thiserror::Error)]
enum ServiceError {
    #[error(transparent)]
    Sqlx(sqlx::Error),
    #[error(transparent)]
    SeaOrm(DbErr),
    #[error(transparent)]
    Sdk(TxnError),
    #[error("cannot book")]
    Booking(#[source] sqlx::Error),
}

type ErrorWrapper = fn(sqlx::Error) -> Error;

const WRAPPERS: [(&str, ErrorWrapper); 11] = [
    ("sqlx", Error::new),
    ("context", |error| Error::new(error).context("cannot book")),
    ("source", |error| ServiceError::Booking(error).into()),
    ("boxed anyhow", |error| anyhow!(Box::<dyn std::error::Error + Send + Sync>::from(Error::new(error)))),
    ("transparent sqlx", |error| ServiceError::Sqlx(error).into()),
    ("sea-orm", |error| sea_orm_error(error).into()),
    ("sea-orm with context", |error| Error::new(sea_orm_error(error)).context("cannot book")),
    ("sea-orm's savepoint", |error| TransactionError::Transaction(sea_orm_error(error)).into()),
    ("savepoint with anyhow", |error| TransactionError::Transaction(Error::new(sea_orm_error(error))).into()),
    ("transparent sea-orm", |error| ServiceError::SeaOrm(sea_orm_error(error)).into()),
    ("transparent SDK", |error| ServiceError::Sdk(TxnError::Database(error.into())).into()),
];

fn sea_orm_error(error: sqlx::Error) -> DbErr {
    DbErr::Exec(RuntimeErr::SqlxError(error.into()))
}

fn disk_full() -> sqlx::Error {
    sqlx::Error::Io(std::io::Error::other("the disk is full"))
}

fn event(body: &'static [u8]) -> ReceivedMessage {
    ReceivedMessage::undelivered(Message::new("ORDERS", body))
}

#[tokio::test]
async fn failed_delivery_names_each_cause_once() {
    for (case, wrap) in WRAPPERS {
        let consumer = Consumer::builder("no broker").at_least_once();
        let consumer = consumer.on("ORDERS", async move |_: Msg<u8>| Err(wrap(disk_full()).context("order 7")));
        let RetryLater(why) = consumer.deliver(event(b"1")).await else { panic!("{case}: it did not fail") };
        for part in ["order 7", "error communicating with database", "the disk is full"] {
            assert_eq!(why.matches(part).count(), 1, "{case}: {why}");
        }
    }
}

#[test]
fn commit_error_prints_its_cause_once() {
    for error in [
        CommitError::RolledBack(TxnError::Database(disk_full().into())),
        CommitError::RolledBack(TxnError::CommitRejected(sea_orm_error(disk_full()).into())),
        CommitError::InDoubt(InDoubtError { transaction_ids: Vec::new(), cause: disk_full().into() }),
    ] {
        let text = error.to_string();
        assert_eq!(text.matches("the disk is full").count(), 1, "{text}");
        assert_eq!(format!("{:#}", Error::new(error)), text);
    }
}

#[tokio::test]
async fn raw_body_need_not_be_json() {
    let consumer = Consumer::builder("no broker").at_least_once().on("ORDERS", async |raw: Msg<RawBody>| {
        assert_eq!(raw.body.0.to_vec(), [0x08, 0x96, 0x01]);
        Ok(())
    });
    assert_eq!(consumer.deliver(event(&[0x08, 0x96, 0x01])).await, Done);
}

#[tokio::test]
async fn handler_reads_older_and_newer_events() {
    #[derive(Deserialize)]
    struct OrderPaid {
        #[serde(alias = "order")]
        order_id: i64,
        #[serde(default)]
        discount: i64,
    }
    let consumer = Consumer::builder("no broker").at_least_once().on("ORDERS", async |paid: Msg<OrderPaid>| {
        assert_eq!((paid.body.order_id, paid.body.discount), (7, 0));
        Ok(())
    });
    for body in [r#"{"order":7}"#, r#"{"order_id":7,"discount":0,"unknown":1}"#] {
        assert_eq!(consumer.deliver(event(body.as_bytes())).await, Done, "{body}");
    }
}

#[cfg(feature = "server-tests")]
mod smoke {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn conflict_is_recognised_by_its_code_in_any_wrapper() {
        use std::sync::Arc;
        use std::sync::atomic::{AtomicBool, Ordering};

        use crate::databases::{DatabaseEngine, ScratchDatabase};

        let database = ScratchDatabase::with_orders(DatabaseEngine::Postgres).await;
        let inbox = txn_sdk::Inbox::new(database.open::<sqlx::PgPool>().await);
        inbox.prepare().await.unwrap();
        for (sql, is_conflict) in [
            ("DO $$ BEGIN RAISE 'deadlock detected'; END $$", false),
            ("DO $$ BEGIN RAISE 'Verklemmung entdeckt' USING ERRCODE = '40P01'; END $$", true),
        ] {
            for (case, wrap) in WRAPPERS {
                let has_failed = Arc::new(AtomicBool::new(false));
                let consumer = Consumer::builder("no broker").group(case).inbox(inbox.clone());
                let consumer = consumer.on("ORDERS", async move |tx, _: Msg<u8>| {
                    if !has_failed.swap(true, Ordering::Relaxed) {
                        sqlx::query(sql).execute(&mut **tx).await.map_err(wrap)?;
                    }
                    Ok(())
                });
                let result = consumer.deliver(event(b"1")).await;
                assert!(matches!((&result, is_conflict), (Done, true) | (RetryLater(_), false)), "{case}: {result:?}");
            }
        }
    }
}
