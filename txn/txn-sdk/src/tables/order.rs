//! `checkback_order`: the last message of each order key. [`writes`](super::writes) updates it together with a marker.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::GroupId;
use super::expiry::{AgeColumn, ExpiringRows, HOUR_MS};
use crate::clock;
use crate::database::{
    DatabaseError, Engine, Query, SdkPool, SqlExecutor, SqlOutput, SqlTransactionPurpose, require_primary,
};

pub(super) const PRIMARY_KEY: &str = "group_id, topic, order_key";
/// A creation waits only if another transaction has inserted the same key meanwhile.
const CREATE_LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// Together with the producer group, the primary key of a row in `checkback_order`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OrderKey {
    pub(crate) topic: String,
    pub(crate) key: String,
}

/// Both values are empty for a new key.
#[derive(Clone, Debug, Default)]
pub(crate) struct OrderRow {
    pub(crate) last_tx_id: Vec<u8>,
    pub(crate) home: Vec<u8>,
}

#[derive(Default)]
pub(crate) struct OrderRows {
    pub(crate) rows: BTreeMap<OrderKey, OrderRow>,
    /// The topics of these rows that `checkback_direct_topic` does not list.
    pub(crate) unlisted_topics: BTreeSet<String>,
}

/// With `innodb_snapshot_isolation`, MariaDB rejects a lock on a row that has changed since the snapshot. An order key needs the
/// latest row. The user's statements keep the check. MySQL, and MariaDB before 10.11.8, skip the comment.
pub(super) fn without_snapshot_check(engine: Engine, sql: &str) -> String {
    let prefix =
        if engine == Engine::MySql { "/*M!101108 SET STATEMENT innodb_snapshot_isolation = OFF FOR */ " } else { "" };
    format!("{prefix}{sql}")
}

/// Locks the rows of distinct `keys` in their order, until `tx` ends.
pub(crate) async fn lock(tx: &mut dyn SqlExecutor, group: &str, keys: &[OrderKey]) -> Result<OrderRows, DatabaseError> {
    let mut locked = OrderRows::default();
    for batch in super::batches(keys) {
        if tx.engine() == Engine::MySql {
            upsert(tx, group, batch).await?;
            // Without FOR UPDATE it would read the transaction's snapshot, which may be older than the lock.
            locked.add(select(tx, group, batch, "FOR UPDATE").await?)?;
        } else {
            locked.add(upsert(tx, group, batch).await?)?;
        }
    }
    if keys.iter().all(|key| locked.rows.contains_key(key)) { Ok(locked) } else { Err(sqlx::Error::RowNotFound.into()) }
}

/// Commits empty rows for new keys on MySQL. When InnoDB rolls an insert back, each transaction that waits for the row gets a
/// lock on its gap, and their own inserts then deadlock. The read takes no lock, because the caller may hold some of the rows.
/// Returns the [unlisted topics](OrderRows::unlisted_topics).
pub(crate) async fn create_missing(
    pool: &SdkPool,
    group: &str,
    keys: &[OrderKey],
) -> Result<BTreeSet<String>, DatabaseError> {
    let mut tx = pool.with_lock_timeout(CREATE_LOCK_TIMEOUT).begin(SqlTransactionPurpose::UrgentWrite).await?;
    let mut found = OrderRows::default();
    for batch in super::batches(keys) {
        found.add(select(&mut tx, group, batch, "").await?)?;
    }
    let missing: Vec<_> = keys.iter().filter(|key| !found.rows.contains_key(key)).cloned().collect();
    if !missing.is_empty() {
        require_primary(&mut tx).await?;
        found.unlisted_topics.extend(lock(&mut tx, group, &missing).await?.unlisted_topics);
    }
    tx.commit().await?;
    Ok(found.unlisted_topics)
}

/// Returns the columns that [`OrderRows::add`] reads.
fn columns(engine: Engine, group: &str) -> String {
    format!(
        "topic, order_key, last_tx_id, home, (SELECT count(*) FROM checkback_direct_topic d
            WHERE d.producer_group = {} AND {} = checkback_order.topic) AS listed",
        engine.text_literal(group),
        engine.to_bytes("d.topic")
    )
}

/// Inserts or locks the rows. MySQL cannot return them.
async fn upsert(tx: &mut dyn SqlExecutor, group: &str, keys: &[OrderKey]) -> Result<SqlOutput, DatabaseError> {
    let columns = columns(tx.engine(), group);
    let update = match tx.engine() {
        Engine::Sqlite => format!(
            "pending_tx_id = NULL,
            last_tx_id = coalesce((SELECT tx_id FROM checkback_marker WHERE tx_id = pending_tx_id AND state = 1), last_tx_id)
            RETURNING {columns}"
        ),
        Engine::MySql => "home = home".to_owned(),
        Engine::Postgres => format!("home = checkback_order.home RETURNING {columns}"),
    };
    let sql = format!(
        "INSERT INTO checkback_order ({PRIMARY_KEY}, updated_hour) VALUES {} {} {update}",
        vec!["(?, ?, ?, ?)"; keys.len()].join(", "),
        tx.engine().on_conflict_update(PRIMARY_KEY)
    );
    let mut query = Query::new(without_snapshot_check(tx.engine(), &sql));
    let GroupId(group_id) = GroupId::of(group);
    for OrderKey { topic, key } in keys {
        query = query.number(group_id).bytes(topic).bytes(key).number(clock::now().0 / HOUR_MS);
    }
    query.run(tx).await
}

/// Names each row by its whole primary key. For a list of keys, MySQL might scan and lock the table.
async fn select(
    tx: &mut dyn SqlExecutor,
    group: &str,
    keys: &[OrderKey],
    locking_clause: &str,
) -> Result<SqlOutput, DatabaseError> {
    let select = format!(
        "(SELECT {} FROM checkback_order WHERE group_id = ? AND topic = ? AND order_key = ? {locking_clause})",
        columns(tx.engine(), group)
    );
    let mut query = Query::new(without_snapshot_check(tx.engine(), &vec![select; keys.len()].join(" UNION ALL ")));
    let GroupId(group_id) = GroupId::of(group);
    for OrderKey { topic, key } in keys {
        query = query.number(group_id).bytes(topic).bytes(key);
    }
    query.run(tx).await
}

impl OrderRows {
    fn add(&mut self, output: SqlOutput) -> Result<(), DatabaseError> {
        for row in output.rows {
            let key = OrderKey { topic: row.lossy_text("topic")?, key: row.lossy_text("order_key")? };
            if row.number("listed")? == 0 {
                self.unlisted_topics.insert(key.topic.clone());
            }
            self.rows.insert(key, OrderRow { last_tx_id: row.bytes("last_tx_id")?, home: row.bytes("home")? });
        }
        Ok(())
    }
}

pub(crate) fn expiring(group: &str) -> ExpiringRows {
    ExpiringRows {
        table: "checkback_order",
        primary_key: PRIMARY_KEY,
        index: Some("checkback_order_age"),
        index_prefix: None,
        age: AgeColumn::UpdatedHour,
        filter: format!("group_id = {}", GroupId::of(group).0),
    }
}
