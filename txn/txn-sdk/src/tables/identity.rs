//! `checkback_database`: the id that travels with a database's half messages.

use crate::database::{DatabaseError, Query, SqlExecutor, Statement};
use crate::id::DatabaseId;

pub(crate) async fn select(tx: &mut dyn SqlExecutor) -> Result<Option<DatabaseId>, DatabaseError> {
    let Some(row) = Query::new(Statement::SelectIdentity).run(tx).await?.rows.pop() else { return Ok(None) };
    Ok(DatabaseId::from_slice(&row.bytes("id")?))
}

/// Stores the id, unless the database has one.
pub(crate) async fn insert(tx: &mut dyn SqlExecutor, id: DatabaseId) -> Result<(), DatabaseError> {
    Query::new(Statement::InsertIdentity).bind("id", id.as_bytes()).run(tx).await.map(drop)
}

pub(crate) async fn delete(tx: &mut dyn SqlExecutor) -> Result<(), DatabaseError> {
    Query::new(Statement::DeleteIdentity).run(tx).await.map(drop)
}
