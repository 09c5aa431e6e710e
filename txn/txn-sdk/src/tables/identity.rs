//! `checkback_database`: the id that travels with a database's half messages.

use crate::database::{DatabaseError, Query, SqlExecutor};
use crate::id::DatabaseId;

pub(crate) async fn select(tx: &mut dyn SqlExecutor) -> Result<Option<DatabaseId>, DatabaseError> {
    // In a transaction that the caller has begun, Pgpool-II might ask a standby.
    let query = Query::new("/*NO LOAD BALANCE*/ SELECT id FROM checkback_database");
    let Some(row) = query.run(tx).await?.rows.pop() else { return Ok(None) };
    Ok(DatabaseId::from_slice(&row.bytes("id")?))
}

/// Stores the id, unless the database has one.
pub(crate) async fn insert(tx: &mut dyn SqlExecutor, id: DatabaseId) -> Result<(), DatabaseError> {
    let sql = format!("INSERT INTO checkback_database (one, id) VALUES (1, ?) {}", tx.engine().on_conflict_skip("one"));
    Query::new(sql).bytes(id.as_bytes()).insert(tx).await.map(drop)
}

pub(crate) async fn delete(tx: &mut dyn SqlExecutor) -> Result<(), DatabaseError> {
    Query::new("DELETE FROM checkback_database WHERE one = 1").run(tx).await.map(drop)
}
