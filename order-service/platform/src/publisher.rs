//! The settings of transactions that publish messages, and their error. It sorts the SDK's errors into the three cases that a
//! client of the shop has to tell apart.

use std::time::Duration;

use sea_orm::DbErr;
use thiserror::Error;
use txn_sdk::{CommitError, DatabaseError, TxnError};

/// Settings of checkbacks for undecided transactions.
#[derive(Clone, Copy, Debug)]
pub struct CheckbackOptions {
    /// The broker's `transactionCheckInterval`.
    pub interval: Duration,
    /// After this time, a checkback may roll the transaction back.
    pub deadline: Duration,
}

/// Why a transaction that publishes did not report a commit.
#[derive(Debug, Error)]
pub enum PublishError {
    #[error("nothing was changed, because the message about it could not be published; try again: {0}")]
    Queue(String),
    #[error("the database did not confirm the commit; read the order to find out")]
    InDoubt,
    #[error(transparent)]
    Database(#[from] DbErr),
}

impl From<TxnError> for PublishError {
    fn from(error: TxnError) -> PublishError {
        match error {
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

/// Keeps the server's own error, because its code decides which problem a client gets.
fn sea_orm_error(error: DatabaseError) -> DbErr {
    match error {
        DatabaseError::SeaOrm(error) => error,
        DatabaseError::Sqlx(error) => DbErr::Exec(sea_orm::RuntimeErr::SqlxError(error.into())),
        other => DbErr::Custom(other.to_string()),
    }
}
