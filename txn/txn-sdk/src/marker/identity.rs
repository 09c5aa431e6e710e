//! Gives a copy of a database an id of its own.

use crate::database::{self, Database, DatabaseError, MaintenancePool, SdkPool, SqlTransactionPurpose, SqlValue};
use crate::id::DatabaseId;
use crate::schema;

/// Gives a database that began as a copy a new id, and returns that id. `txn-checker new-identity` calls it.
///
/// Half messages that are open keep the old id. A checker or a producer that has the original and the copy looks for their
/// markers in both. A [`TxnProducer`](crate::TxnProducer) on the copy fails to publish until it is built again.
///
/// # Errors
///
/// Returns the driver's error if the database cannot be reached, or lacks the SDK's tables.
pub async fn assign_new_identity<D: Database>(database: &D) -> Result<String, DatabaseError> {
    let pool = MaintenancePool::new(&SdkPool::new(database)?, 1, schema::LOCK_TIMEOUT);
    let id = super::database_id(&pool).await?.map_or_else(DatabaseId::generate, DatabaseId::for_copy);
    let mut tx = pool.begin(SqlTransactionPurpose::Write).await?;
    D::run_sql(&mut tx, "DELETE FROM checkback_database WHERE one = 1").await?;
    D::execute(&mut tx, pool.dialect().init_database_id, &[SqlValue::Bytes(id.as_bytes())]).await?;
    database::commit::<D>(tx).await?;
    pool.close().await;
    Ok(id.to_string())
}
