//! `checkback_outbox`, and the leases of its relays in `checkback_lease`. [`writes`](super::writes) inserts the messages.

use std::collections::HashMap;

use mq_protocol::ids::UnixMillis;

use crate::database::{DatabaseError, Query, SqlExecutor, SqlRow};
use crate::id::TransactionId;

pub(crate) struct WaitingRow {
    pub(crate) id: Vec<u8>,
    pub(crate) properties: Vec<u8>,
    pub(crate) body: Vec<u8>,
    pub(crate) flag: i64,
    pub(crate) attempts: i64,
}

/// Reads the oldest messages of a topic that are due at `now`.
pub(crate) async fn select_due(
    tx: &mut dyn SqlExecutor,
    group: &str,
    topic: &str,
    now: UnixMillis,
    limit: i64,
) -> Result<Vec<WaitingRow>, DatabaseError> {
    let sql = "
        SELECT tx_id, properties, body, flag, attempts FROM checkback_outbox
        WHERE producer_group = ? AND topic = ? AND due_ms <= ? ORDER BY tx_id LIMIT ?";
    let rows = Query::new(sql).bytes(group).bytes(topic).number(now.0).number(limit).run(tx).await?.rows;
    let read = |row: SqlRow| {
        Ok(WaitingRow {
            id: row.bytes("tx_id")?,
            properties: row.bytes("properties")?,
            body: row.bytes("body")?,
            flag: row.number("flag")?,
            attempts: row.number("attempts")?,
        })
    };
    rows.into_iter().map(read).collect()
}

pub(crate) async fn postpone(tx: &mut dyn SqlExecutor, id: &[u8], due: UnixMillis) -> Result<(), DatabaseError> {
    let sql = "UPDATE checkback_outbox SET due_ms = ?, attempts = attempts + 1 WHERE tx_id = ?";
    Query::new(sql).number(due.0).bytes(id).run(tx).await.map(drop)
}

/// Returns false if the row is gone already.
pub(crate) async fn delete(tx: &mut dyn SqlExecutor, id: &[u8]) -> Result<bool, DatabaseError> {
    Ok(Query::new("DELETE FROM checkback_outbox WHERE tx_id = ?").bytes(id).run(tx).await?.rows_affected == 1)
}

pub(crate) async fn count_by_topic(
    tx: &mut dyn SqlExecutor,
    group: &str,
) -> Result<HashMap<String, u64>, DatabaseError> {
    let sql = "SELECT topic, count(*) AS waiting FROM checkback_outbox WHERE producer_group = ? GROUP BY topic";
    let mut counts = HashMap::new();
    for row in Query::new(sql).bytes(group).run(tx).await?.rows {
        counts
            .insert(String::from_utf8_lossy(&row.bytes("topic")?).into_owned(), row.number("waiting")?.unsigned_abs());
    }
    Ok(counts)
}

/// Inserts a free lease, unless the topic has one.
pub(crate) async fn insert_lease(tx: &mut dyn SqlExecutor, group: &str, topic: &str) -> Result<(), DatabaseError> {
    let skip = tx.engine().on_conflict_skip("producer_group, topic");
    let sql =
        format!("INSERT INTO checkback_lease (producer_group, topic, holder, until_ms) VALUES (?, ?, ?, 0) {skip}");
    Query::new(sql).bytes(group).bytes(topic).bytes("").insert(tx).await.map(drop)
}

pub(crate) struct LeaseRequest<'r> {
    pub(crate) group: &'r str,
    pub(crate) topic: &'r str,
    pub(crate) holder: TransactionId,
    pub(crate) until: UnixMillis,
    /// The lease of another holder counts only if it ends within this span.
    pub(crate) valid: std::ops::Range<UnixMillis>,
}

/// Takes or renews a lease. Returns false if another holder has it.
pub(crate) async fn acquire_lease(tx: &mut dyn SqlExecutor, request: LeaseRequest<'_>) -> Result<bool, DatabaseError> {
    let LeaseRequest { group, topic, holder, until, valid } = request;
    let sql = "
        UPDATE checkback_lease SET holder = ?, until_ms = ?
        WHERE producer_group = ? AND topic = ? AND (until_ms < ? OR until_ms > ? OR holder = ?)";
    let query = Query::new(sql).bytes(holder.as_bytes()).number(until.0).bytes(group).bytes(topic);
    Ok(query.number(valid.start.0).number(valid.end.0).bytes(holder.as_bytes()).run(tx).await?.rows_affected == 1)
}
