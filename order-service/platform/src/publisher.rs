//! Connects a service's producer, and sorts the SDK's errors into the cases that a client of the shop has to tell apart.

use std::time::Duration;

use anyhow::Context;
use axum::http::StatusCode;
use sea_orm::{DatabaseConnection, DbErr};
use thiserror::Error;
use txn_sdk::{CommitError, DatabaseError, Message, PublishMode, TxnError, TxnProducer};

use crate::database::DatabaseFault;
use crate::http::Problem;

/// Settings of a service's producer.
#[derive(Clone, Copy, Debug)]
pub struct PublisherOptions {
    pub mode: PublishMode,
    /// The broker's `transactionCheckInterval`.
    pub check_interval: Duration,
    /// After this time, a checkback may roll the transaction back.
    pub deadline: Duration,
}

/// Does not fail while the brokers are unreachable.
pub async fn connect(
    name_servers: &str,
    db: &DatabaseConnection,
    options: PublisherOptions,
    group: &str,
    topics: &[&'static str],
) -> anyhow::Result<TxnProducer<DatabaseConnection>> {
    let builder = TxnProducer::builder(name_servers).group(group).topics(topics.to_vec()).database(db.clone());
    let builder = match options.mode {
        PublishMode::HalfMessages => builder,
        PublishMode::Outbox => builder.outbox(),
    };
    Ok(Box::pin(builder.check_interval(options.check_interval).deadline(options.deadline).build()).await?)
}

/// Waits for the brokers. Fails if they are Apache's, which have no commit order and cannot delay a transactional message.
pub(crate) async fn require_checkback(txn: TxnProducer<DatabaseConnection>, topic: &'static str) -> anyhow::Result<()> {
    txn.registered().await?;
    txn.producer().check_known_capabilities(&Message::new(topic, "{}").in_commit_order("any")).context(
        "the shop needs Checkback's broker, and does not run on Apache RocketMQ: start `mq up`, and set NAMESRV_ADDR",
    )
}

/// Why a transaction that publishes did not report a commit.
#[derive(Debug, Error)]
pub enum PublishError {
    #[error("nothing was changed, because the message about it could not be published; try again: {0}")]
    Queue(String),
    #[error("the database did not confirm the commit; repeat the request unchanged to find out")]
    InDoubt,
    #[error("the database is read-only")]
    ReadOnly,
    #[error(transparent)]
    Database(#[from] DbErr),
}

impl From<TxnError> for PublishError {
    fn from(error: TxnError) -> PublishError {
        match error {
            TxnError::Database(DatabaseError::ReadOnly) => PublishError::ReadOnly,
            TxnError::Database(cause) | TxnError::CommitRejected(cause) => PublishError::Database(sea_orm_error(cause)),
            TxnError::Fenced => PublishError::Database(DbErr::Custom(error.to_string())),
            _ => PublishError::Queue(error.to_string()),
        }
    }
}

impl From<CommitError> for PublishError {
    fn from(error: CommitError) -> PublishError {
        match error {
            CommitError::RolledBack(error) => error.into(),
            CommitError::InDoubt(_) => PublishError::InDoubt,
        }
    }
}

impl From<PublishError> for Problem {
    fn from(error: PublishError) -> Problem {
        match error {
            PublishError::InDoubt => Problem::new(StatusCode::SERVICE_UNAVAILABLE, "in_doubt", error),
            PublishError::Queue(cause) => {
                let detail = "nothing was changed, because the queue does not respond; try again";
                Problem::new(StatusCode::SERVICE_UNAVAILABLE, "queue_unavailable", detail).because(cause)
            }
            PublishError::ReadOnly => DatabaseFault::ReadOnly.report(),
            PublishError::Database(error) => error.into(),
        }
    }
}

/// Keeps the server's own error, because its code decides which problem a client gets.
fn sea_orm_error(error: DatabaseError) -> DbErr {
    match error {
        DatabaseError::SeaOrm(error) => error,
        DatabaseError::Sqlx(error) => DbErr::Exec(sea_orm::RuntimeErr::SqlxError(error.into())),
        other => DbErr::Custom(other.to_string()),
    }
}
