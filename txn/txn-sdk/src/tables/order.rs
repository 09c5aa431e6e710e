//! `checkback_order`: the last message of each order key. [`writes`](super::writes) updates it together with a marker.

use std::{collections::BTreeMap, time::Duration};

use super::expiry::{AgeColumn, ExpiringRows, HOUR_MS};
use crate::clock;
use crate::database::{
    DatabaseError, Engine, Query, SdkPool, SqlExecutor, SqlOutput, SqlTransactionPurpose, require_primary,
};

pub(super) const PRIMARY_KEY: &str = "producer_group, topic, order_key";
/// A creation waits only if another transaction has inserted the same key meanwhile.
const CREATE_LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// Together with the producer group, the primary key of a row in `checkback_order`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OrderKey {
    pub(crate) topic: String,
    pub(crate) key: String,
}

/// Both values are empty for a new key.
pub(crate) struct OrderRow {
    pub(crate) last_tx_id: Vec<u8>,
    pub(crate) home: Vec<u8>,
}

type OrderRows = BTreeMap<OrderKey, OrderRow>;

/// With `innodb_snapshot_isolation`, MariaDB rejects a lock on a row that has changed since the snapshot. An order key needs the
/// latest row. The user's statements keep the check. MySQL, and MariaDB before 10.11.8, skip the comment.
pub(super) fn without_snapshot_check(engine: Engine, sql: &str) -> String {
    let prefix =
        if engine == Engine::MySql { "/*M!101108 SET STATEMENT innodb_snapshot_isolation = OFF FOR */ " } else { "" };
    format!("{prefix}{sql}")
}

/// Locks the rows of distinct `keys` in their order, until `tx` ends.
pub(crate) async fn lock(
    tx: &mut dyn SqlExecutor,
    pool: &SdkPool,
    group: &str,
    keys: &[OrderKey],
) -> Result<OrderRows, DatabaseError> {
    let mut locked = OrderRows::new();
    for batch in super::batches(keys) {
        if tx.engine() == Engine::MySql {
            if let Err(error) = Box::pin(create_missing(pool, group, batch)).await {
                tracing::debug!(%error, "the transaction creates the rows of its order keys itself");
            }
            upsert(tx, group, batch).await?;
            // Without FOR UPDATE it would read the transaction's snapshot, which may be older than the lock.
            locked.extend(select(tx, group, batch, "FOR UPDATE").await?);
        } else {
            locked.extend(upsert(tx, group, batch).await?);
        }
    }
    if keys.iter().all(|key| locked.contains_key(key)) { Ok(locked) } else { Err(sqlx::Error::RowNotFound.into()) }
}

/// Commits empty rows for new keys. When InnoDB rolls an insert back, each transaction that waits for the row gets a lock on
/// its gap, and their own inserts then deadlock. The read takes no lock, because the caller may hold some of the rows.
async fn create_missing(pool: &SdkPool, group: &str, keys: &[OrderKey]) -> Result<(), DatabaseError> {
    let mut tx = pool.with_lock_timeout(CREATE_LOCK_TIMEOUT).begin(SqlTransactionPurpose::UrgentWrite).await?;
    let rows = select(&mut tx, group, keys, "").await?;
    let missing: Vec<_> = keys.iter().filter(|key| !rows.contains_key(key)).cloned().collect();
    if !missing.is_empty() {
        require_primary(&mut tx).await?;
        upsert(&mut tx, group, &missing).await?;
    }
    Ok(tx.commit().await?)
}

/// Inserts or locks the rows. MySQL cannot return them.
async fn upsert(tx: &mut dyn SqlExecutor, group: &str, keys: &[OrderKey]) -> Result<OrderRows, DatabaseError> {
    let update = match tx.engine() {
        Engine::Sqlite => {
            "pending_tx_id = NULL,
            last_tx_id = coalesce((SELECT tx_id FROM checkback_marker WHERE tx_id = pending_tx_id AND state = 1), last_tx_id)
            RETURNING topic, order_key, last_tx_id, home"
        }
        Engine::MySql => "home = home",
        Engine::Postgres => "home = checkback_order.home RETURNING topic, order_key, last_tx_id, home",
    };
    let sql = format!(
        "INSERT INTO checkback_order ({PRIMARY_KEY}, updated_hour) VALUES {} {} {update}",
        vec!["(?, ?, ?, ?)"; keys.len()].join(", "),
        tx.engine().on_conflict_update(PRIMARY_KEY)
    );
    let mut query = Query::new(without_snapshot_check(tx.engine(), &sql));
    for OrderKey { topic, key } in keys {
        query = query.bytes(group).bytes(topic).bytes(key).number(clock::now().0 / HOUR_MS);
    }
    read_rows(query.run(tx).await?)
}

/// Names each row by its whole primary key. For a list of keys, MySQL might scan and lock the table.
async fn select(
    tx: &mut dyn SqlExecutor,
    group: &str,
    keys: &[OrderKey],
    locking_clause: &str,
) -> Result<OrderRows, DatabaseError> {
    let select = format!(
        "(SELECT topic, order_key, last_tx_id, home FROM checkback_order
        WHERE producer_group = ? AND topic = ? AND order_key = ? {locking_clause})"
    );
    let mut query = Query::new(without_snapshot_check(tx.engine(), &vec![select; keys.len()].join(" UNION ALL ")));
    for OrderKey { topic, key } in keys {
        query = query.bytes(group).bytes(topic).bytes(key);
    }
    read_rows(query.run(tx).await?)
}

fn read_rows(output: SqlOutput) -> Result<OrderRows, DatabaseError> {
    let mut rows = OrderRows::new();
    for row in output.rows {
        let topic = String::from_utf8_lossy(&row.bytes("topic")?).into_owned();
        let key = String::from_utf8_lossy(&row.bytes("order_key")?).into_owned();
        rows.insert(
            OrderKey { topic, key },
            OrderRow { last_tx_id: row.bytes("last_tx_id")?, home: row.bytes("home")? },
        );
    }
    Ok(rows)
}

pub(crate) fn expiring(engine: Engine, group: &str) -> ExpiringRows {
    ExpiringRows {
        table: "checkback_order",
        primary_key: PRIMARY_KEY,
        index: Some("checkback_order_age"),
        index_prefix: None,
        age: AgeColumn::UpdatedHour,
        filter: format!("producer_group = {}", engine.bytes_literal(group)),
    }
}
