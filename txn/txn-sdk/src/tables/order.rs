//! `checkback_order`: the last message of each order key. [`writes`](super::writes) updates it together with a marker.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::GroupId;
use super::expiry::HOUR_MS;
use super::writes::OrderLink;
use crate::clock;
use crate::database::{DatabaseError, Query, SdkPool, SqlExecutor, SqlTransactionPurpose, Statement, require_primary};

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

/// Locks the rows of distinct `keys` in their order, until `tx` ends. It creates those that are missing.
pub(crate) async fn lock(tx: &mut dyn SqlExecutor, group: &str, keys: &[OrderKey]) -> Result<OrderRows, DatabaseError> {
    let mut locked = OrderRows::default();
    if !keys.is_empty() {
        locked.add(tx, Statement::LockOrderKeys, group, keys).await?;
        // MySQL's insert cannot return the rows.
        locked.add(tx, Statement::SelectLockedOrderKeys, group, keys).await?;
    }
    if keys.iter().all(|key| locked.rows.contains_key(key)) { Ok(locked) } else { Err(sqlx::Error::RowNotFound.into()) }
}

/// Locks the keys of `links`, and says whether each still has the predecessor that its first link names.
pub(crate) async fn are_unchanged(
    tx: &mut dyn SqlExecutor,
    group: &str,
    links: Vec<&OrderLink>,
) -> Result<bool, DatabaseError> {
    let predecessors = first_predecessors(links);
    let keys = Vec::from_iter(predecessors.keys().cloned());
    let locked = lock(tx, group, &keys).await?;
    Ok(predecessors.iter().all(|(key, predecessor)| locked.rows[key].last_tx_id == *predecessor))
}

/// Returns the `last_tx_id` that the first link of each key expects.
pub(super) fn first_predecessors(links: Vec<&OrderLink>) -> BTreeMap<OrderKey, Vec<u8>> {
    let mut predecessors = BTreeMap::new();
    for link in links {
        let predecessor = link.predecessor.map(|id| id.as_bytes().to_vec());
        predecessors.entry(link.key.clone()).or_insert(predecessor.unwrap_or_default());
    }
    predecessors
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
    found.add(&mut tx, Statement::SelectOrderKeys, group, keys).await?;
    let missing: Vec<_> = keys.iter().filter(|key| !found.rows.contains_key(key)).cloned().collect();
    if !missing.is_empty() {
        require_primary(&mut *tx).await?;
        found.unlisted_topics.extend(lock(&mut tx, group, &missing).await?.unlisted_topics);
    }
    tx.commit().await?;
    Ok(found.unlisted_topics)
}

impl OrderRows {
    /// Runs a statement about `keys`, and adds the rows that it returns.
    async fn add(
        &mut self,
        tx: &mut dyn SqlExecutor,
        statement: Statement,
        group: &str,
        keys: &[OrderKey],
    ) -> Result<(), DatabaseError> {
        let query = Query::new(statement)
            .bind("group", group)
            .bind("group_id", GroupId::of(group).0)
            .bind("topic", Vec::from_iter(keys.iter().map(|key| key.topic.as_bytes())))
            .bind("order_key", Vec::from_iter(keys.iter().map(|key| key.key.as_bytes())))
            .bind("is_borrowed", i64::from(tx.is_borrowed()))
            .bind("hour", clock::now().0 / HOUR_MS);
        for row in query.run(tx).await?.rows {
            let key = OrderKey { topic: row.lossy_text("topic")?, key: row.lossy_text("order_key")? };
            if row.number("listed")? == 0 {
                self.unlisted_topics.insert(key.topic.clone());
            }
            self.rows.insert(key, OrderRow { last_tx_id: row.bytes("last_tx_id")?, home: row.bytes("home")? });
        }
        Ok(())
    }
}
