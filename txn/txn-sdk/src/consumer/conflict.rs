//! Recognises deadlocks and serialization failures. The message is not at fault, so the inbox runs its transaction
//! again.

use std::error::Error;
use std::time::Duration;

use super::{HandlerError, InboxError, mode::DeliveryError};
use crate::clock;
use crate::database::SqlErrorCode;
use crate::error::{CommitError, TxnError};

/// After this many new transactions, a conflict counts like any other error.
pub(super) const MAX_RETRIES: u32 = 20;
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

pub(super) fn is_conflict(error: &DeliveryError) -> bool {
    match error {
        DeliveryError::Inbox(InboxError::Database(cause))
        | DeliveryError::Commit {
            error: CommitError::RolledBack(TxnError::Database(cause) | TxnError::CommitRejected(cause)),
            ..
        } => cause.is_conflict(),
        DeliveryError::Handler { error: HandlerError::Failed(error), lost_connection: false } => {
            error.chain().filter_map(server_error).any(|cause| SqlErrorCode::of(cause).is_conflict())
        }
        _ => false,
    }
}

/// Looks for the innermost types, because `#[error(transparent)]` and boxes hide `sqlx::Error` and `DbErr` from a downcast.
fn server_error<'e>(error: &'e (dyn Error + 'static)) -> Option<&'e dyn sqlx::error::DatabaseError> {
    // These errors of sea-orm do not report their sources.
    #[cfg(feature = "sea-orm")]
    {
        use sea_orm::TransactionError::{self, Connection, Transaction};
        if let Some(Connection(cause) | Transaction(cause)) = error.downcast_ref::<TransactionError<sea_orm::DbErr>>() {
            return server_error(cause.source()?);
        }
        match error.downcast_ref::<TransactionError<anyhow::Error>>() {
            Some(Connection(cause)) => return server_error(cause.source()?),
            Some(Transaction(cause)) => return cause.chain().find_map(server_error),
            None => {}
        }
        if let Some(sea_orm::RuntimeErr::SqlxError(cause)) = error.downcast_ref() {
            return cause.as_database_error();
        }
    }
    Some(&**error.downcast_ref::<Box<dyn sqlx::error::DatabaseError>>()?)
}

/// The pause is random, so that the transactions do not meet again.
pub(super) async fn back_off(retries: u32) {
    tokio::time::sleep(clock::jitter((FIRST_PAUSE * 2_u32.pow(retries)).min(LONGEST_PAUSE))).await;
}
