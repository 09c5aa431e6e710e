//! Proves that a relay can work with its tables: it does to a row everything that a batch does, and rolls back. The version in
//! `checkback_schema` says nothing about rights, or about what a tool has dropped while it copied the schema.

use super::batch::{self, RowSet};
use crate::database::{DatabaseError, SdkPool, SqlTransaction, require_durable, require_primary};
use crate::id::{DatabaseId, TransactionId};
use crate::schema;
use crate::tables::{
    order::OrderKey,
    outbox::{self, OutboxSequence, RowState, TRIAL_GROUP, TRIAL_TOPIC},
    writes::{OrderLink, SdkWrites},
};

/// Returns the name of the server that has passed.
pub(super) async fn run(pool: &SdkPool, database: DatabaseId) -> Result<String, DatabaseError> {
    let mut tx = pool.begin_for_relay().await?;
    let server = require_primary(&mut *tx).await?;
    require_durable(&mut tx).await?;
    schema::require_no_subscription(&mut tx).await?;
    schema::require_no_row_security(&mut tx).await?;
    let id = TransactionId::generate();
    if let Some(found) = outbox::try_numbering(&mut tx, &id.to_string()).await.map_err(explain)? {
        if !found.has_trigger {
            return Err(DatabaseError::OutboxUnusable("the trigger that locks order keys is missing".to_owned()));
        }
        if found.was_behind {
            return Err(DatabaseError::SequenceBehind);
        }
        if found.is_behind {
            // The sequence will pass those rows by itself, but their order stays wrong. So this row remembers the error.
            tx.commit().await?;
            return Err(DatabaseError::SequenceBehind);
        }
    }
    if !Box::pin(try_row(&mut tx, database, id)).await.map_err(explain)? {
        // A prepared statement that a rule of PostgreSQL 15 has rewritten to nothing stays so after that rule is dropped.
        pool.discard_reserved();
        return Err(DatabaseError::OutboxUnusable("the row was hidden, or a change of it was ignored".to_owned()));
    }
    tx.rollback().await?;
    Ok(server)
}

/// Returns false if a statement has missed the row.
async fn try_row(tx: &mut SqlTransaction, database: DatabaseId, id: TransactionId) -> Result<bool, DatabaseError> {
    let state = RowState::waiting_for(format_args!("trial {id}"));
    outbox::insert_trial_row(tx, &state).await?;
    let mut page = outbox::select_batch(tx, TRIAL_GROUP, &state, OutboxSequence::MIN, 1).await?;
    let Some(row) = page.rows.pop() else { return Ok(false) };
    if outbox::set_state(tx, &[&row.stored], &RowState::REJECTED, "").await? != 1 {
        return Ok(false);
    }
    let key = OrderKey { topic: TRIAL_TOPIC.to_owned(), key: id.to_string() };
    let links = vec![OrderLink { key, predecessor: None, home: String::new() }];
    let writes = SdkWrites { group: TRIAL_GROUP, database: Some(database), ..SdkWrites::default() };
    let sets = [RowSet { id, rows: vec![row.stored], links }];
    Ok(batch::replace_rows_with_markers(tx, writes, &sets).await?.is_some())
}

fn explain(error: DatabaseError) -> DatabaseError {
    if error.is_outage() || error.is_lock_timeout() || error.is_conflict() {
        return error;
    }
    // All other keys of the trial are random.
    if error.is_duplicate_key() {
        return DatabaseError::SequenceBehind;
    }
    DatabaseError::OutboxUnusable(error.to_string())
}
