//! Gives a copy of a database an id of its own.

use crate::database::{Database, DatabaseError, SdkPool, SqlTransactionPurpose};
use crate::id::DatabaseId;
use crate::tables::identity;

/// Gives a database that began as a copy a new id, and returns that id. `mq outbox new-identity` calls it.
///
/// Half messages that are open keep the old id. A relay or a producer that uses both the original and the copy looks for their
/// markers in both. A [`TxnProducer`](crate::TxnProducer) on the copy fails to publish until it is built again.
///
/// # Errors
///
/// Returns the driver's error if the database cannot be reached, or lacks the SDK's tables.
pub async fn assign_new_identity<D: Database>(database: &D) -> Result<String, DatabaseError> {
    let mut tx = SdkPool::new(database)?.begin(SqlTransactionPurpose::Write).await?;
    let id = identity::select(&mut tx).await?.map_or_else(DatabaseId::generate, DatabaseId::for_copy);
    identity::delete(&mut tx).await?;
    identity::insert(&mut tx, id).await?;
    tx.commit().await?;
    Ok(id.to_string())
}
