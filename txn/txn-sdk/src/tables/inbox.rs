//! `checkback_inbox`, its horizons in `checkback_inbox_horizon`, and its retentions in `checkback_inbox_group`.
//! `docs/reference/sql-contract.md` defines the values, which the libraries of all languages share.

use std::{collections::HashMap, time::Duration};

use mq_protocol::{ids::UnixMillis, subscription_id};

use super::GroupId;
use crate::clock;
use crate::database::{DatabaseError, Query, SqlExecutor, SqlRow, Statement};

/// The hashes of a group and a topic. If two names collide, they share their horizon and retention, but no row.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SubscriptionId(pub(crate) i64);

impl SubscriptionId {
    pub(crate) fn of(group: &str, topic: &str) -> Self {
        Self(subscription_id::of(group, topic))
    }

    pub(crate) fn group(self) -> GroupId {
        GroupId(subscription_id::split(self.0).0)
    }
}

#[derive(Clone, Copy)]
pub(crate) struct InboxInsert<'r> {
    pub(crate) subscription: SubscriptionId,
    pub(crate) born: UnixMillis,
    pub(crate) key: &'r [u8],
    /// The identity of the message, if `key` is a business key.
    pub(crate) message_id: Option<&'r [u8]>,
    /// The key that the message has with another `DedupeKey`.
    pub(crate) earlier_key: Option<&'r [u8]>,
}

pub(crate) struct InboxRow {
    pub(crate) key: Vec<u8>,
    pub(crate) message_id: Option<Vec<u8>>,
    pub(crate) created: UnixMillis,
    pub(crate) born: UnixMillis,
}

pub(crate) struct InsertResult {
    pub(crate) inserted: usize,
    /// All rows went in, no earlier key is taken, and the commit will be durable.
    pub(crate) all_are_new: bool,
}

/// Gives a handler's transaction on PostgreSQL its timeouts and a durable commit. [`insert`] does that, too.
pub(crate) async fn limit_transaction(tx: &mut dyn SqlExecutor, timeout: Duration) -> Result<(), DatabaseError> {
    Query::new(Statement::LimitTransaction).bind("timeout_ms", timeout.as_millis() as i64).run(tx).await.map(drop)
}

/// Inserts the rows, and skips those whose keys are taken.
pub(crate) async fn insert(
    tx: &mut dyn SqlExecutor,
    rows: &[InboxInsert<'_>],
    timeout: Duration,
) -> Result<InsertResult, DatabaseError> {
    let query = Query::new(Statement::InsertInboxRows)
        .bind("timeout_ms", timeout.as_millis() as i64)
        .bind("subscription_id", Vec::from_iter(rows.iter().map(|row| row.subscription.0)))
        .bind("now_ms", clock::now().0)
        .bind("born_ms", Vec::from_iter(rows.iter().map(|row| row.born.0)))
        .bind("row_key", Vec::from_iter(rows.iter().map(|row| row.key)))
        .bind("message_id", Vec::from_iter(rows.iter().map(|row| row.message_id)))
        .bind("earlier_key", Vec::from_iter(rows.iter().map(|row| row.earlier_key)));
    let inserted = query.run(tx).await?.rows_affected as usize;
    // Only MySQL needs the next two queries. Without earlier keys it reads no table: the first read fixes the transaction's snapshot,
    // and MariaDB then rejects the handler's update of any row that has changed since.
    let earlier_keys = Vec::from_iter(rows.iter().filter_map(|row| row.earlier_key));
    let all_are_new = inserted == rows.len()
        && Query::new(Statement::SelectNotDurable).run(tx).await?.rows.is_empty()
        && Query::new(Statement::SelectEarlierKeys).bind("earlier_key", earlier_keys).run(tx).await?.rows.is_empty();
    Ok(InsertResult { inserted, all_are_new })
}

/// Tries to prove without a read that no row has this key: it inserts such a row, and takes it back. Only PostgreSQL needs
/// this, for its serializable transactions. False: the caller has to read the table.
pub(crate) async fn probe_key(tx: &mut dyn SqlExecutor, key: &[u8]) -> Result<bool, DatabaseError> {
    Query::new(Statement::BeginInboxProbe).run(tx).await?;
    let inserted = Query::new(Statement::InsertInboxProbe).bind("row_key", key).run(tx).await?.rows_affected;
    Query::new(Statement::EndInboxProbe).run(tx).await?;
    Ok(inserted == 1)
}

/// Reads the rows that have the key or the earlier key of a message.
pub(crate) async fn select(tx: &mut dyn SqlExecutor, of: InboxInsert<'_>) -> Result<Vec<InboxRow>, DatabaseError> {
    select_keys(tx, of.key, of.earlier_key.unwrap_or(of.key)).await
}

pub(crate) async fn select_keys(
    tx: &mut dyn SqlExecutor,
    key: &[u8],
    other: &[u8],
) -> Result<Vec<InboxRow>, DatabaseError> {
    let rows =
        Query::new(Statement::SelectInboxRows).bind("row_key", key).bind("earlier_key", other).run(tx).await?.rows;
    let read = |row: SqlRow| {
        Ok(InboxRow {
            key: row.bytes("row_key")?,
            message_id: row.optional_bytes("message_id")?,
            created: UnixMillis(row.number("created_ms")?),
            born: UnixMillis(row.number("born_ms")?),
        })
    };
    rows.into_iter().map(read).collect()
}

/// Returns false if the row does not exist.
pub(crate) async fn raise_born(tx: &mut dyn SqlExecutor, key: &[u8], born: UnixMillis) -> Result<bool, DatabaseError> {
    Ok(Query::new(Statement::RaiseInboxBorn).bind("born_ms", born.0).bind("row_key", key).run(tx).await?.rows_affected
        == 1)
}

/// Returns `None` if no row was ever deleted, or if an operator allows old messages at `now`.
pub(crate) async fn select_horizon(
    tx: &mut dyn SqlExecutor,
    subscription: SubscriptionId,
    now: UnixMillis,
) -> Result<Option<UnixMillis>, DatabaseError> {
    let query = Query::new(Statement::SelectInboxHorizon).bind("subscription_id", subscription.0).bind("now_ms", now.0);
    Ok(query.run(tx).await?.number("horizon_ms")?.map(UnixMillis))
}

pub(crate) async fn raise_horizon(
    tx: &mut dyn SqlExecutor,
    subscription: SubscriptionId,
    horizon: UnixMillis,
) -> Result<(), DatabaseError> {
    let query =
        Query::new(Statement::RaiseInboxHorizon).bind("subscription_id", subscription.0).bind("horizon_ms", horizon.0);
    query.run(tx).await.map(drop)
}

/// Lists the subscriptions that have rows, sorted by group. Unlike DISTINCT, it reads one index entry for each. It goes
/// backwards, because the entries of deleted rows lie at the front.
pub(crate) async fn list_subscriptions(
    tx: &mut dyn SqlExecutor,
    group: Option<GroupId>,
) -> Result<Vec<SubscriptionId>, DatabaseError> {
    let (first, mut last) = group.map_or((0, i64::MAX), |group| (group.0 << 32, group.0 << 32 | 0xffff_ffff));
    let mut subscriptions = Vec::new();
    loop {
        let query = Query::new(Statement::SelectLastSubscription).bind("first", first).bind("last", last);
        let Some(id) = query.run(tx).await?.number("subscription_id")? else { return Ok(subscriptions) };
        subscriptions.push(SubscriptionId(id));
        last = id - 1;
    }
}

pub(crate) async fn has_rows(
    tx: &mut dyn SqlExecutor,
    SubscriptionId(id): SubscriptionId,
) -> Result<bool, DatabaseError> {
    Ok(!Query::new(Statement::SelectLastSubscription).bind("first", id).bind("last", id).run(tx).await?.rows.is_empty())
}

pub(crate) struct IdentitySearchResult {
    pub(crate) rows_with_business_keys: u64,
    /// The time of the row that the message has written.
    pub(crate) created: Option<UnixMillis>,
}

/// Looks for a message's row under a business key, among the first `limit` rows from `since` on.
pub(crate) async fn find_identity(
    tx: &mut dyn SqlExecutor,
    SubscriptionId(id): SubscriptionId,
    identity: &str,
    since: UnixMillis,
    limit: u64,
) -> Result<IdentitySearchResult, DatabaseError> {
    let query =
        Query::new(Statement::FindInboxIdentity).bind("subscription_id", id).bind("message_id", identity.as_bytes());
    let rows = query.bind("start", since.0).bind("limit", limit as i64).run(tx).await?.rows;
    let number = |column| rows.first().map_or(Ok(None), |row| row.optional_number(column));
    Ok(IdentitySearchResult {
        rows_with_business_keys: number("keyed")?.unwrap_or(0).unsigned_abs(),
        created: number("found_ms")?.map(UnixMillis),
    })
}

pub(crate) struct InboxTimes {
    pub(crate) created: UnixMillis,
    pub(crate) born: UnixMillis,
}

/// Returns the times of the last rows that were created before a time, newest first.
pub(crate) async fn select_newest(
    tx: &mut dyn SqlExecutor,
    SubscriptionId(id): SubscriptionId,
    before: UnixMillis,
    limit: u64,
) -> Result<Vec<InboxTimes>, DatabaseError> {
    let query = Query::new(Statement::ListNewestInboxRows).bind("subscription_id", id).bind("before", before.0);
    let read = |row: SqlRow| {
        Ok(InboxTimes { created: UnixMillis(row.number("created_ms")?), born: UnixMillis(row.number("born_ms")?) })
    };
    query.bind("limit", limit as i64).run(tx).await?.rows.into_iter().map(read).collect()
}

/// If the names of two groups have the same hash, the longer retention counts.
pub(crate) async fn select_retentions(tx: &mut dyn SqlExecutor) -> Result<HashMap<GroupId, Duration>, DatabaseError> {
    let mut retentions = HashMap::new();
    for row in Query::new(Statement::SelectRetentions).run(tx).await?.rows {
        let Ok(millis) = u64::try_from(row.number("retention_ms")?) else { continue };
        let longest = retentions.entry(GroupId::of(row.bytes("consumer_group")?)).or_default();
        *longest = Duration::from_millis(millis).max(*longest);
    }
    Ok(retentions)
}

pub(crate) async fn set_retention(
    tx: &mut dyn SqlExecutor,
    group: &str,
    retention: Duration,
) -> Result<(), DatabaseError> {
    let millis = i64::try_from(retention.as_millis()).unwrap_or(i64::MAX);
    Query::new(Statement::SetRetention)
        .bind("group", group.as_bytes())
        .bind("retention_ms", millis)
        .run(tx)
        .await
        .map(drop)
}
