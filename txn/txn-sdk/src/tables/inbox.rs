//! `checkback_inbox`, its horizons in `checkback_inbox_horizon`, and its retentions in `checkback_inbox_group`.
//! `docs/reference/sql-contract.md` defines the values, which the libraries of all languages share.

use std::{collections::HashMap, time::Duration};

use mq_protocol::ids::UnixMillis;

use super::expiry::{AgeColumn, ExpiringRows, run_on_index, with_index};
use super::{GroupId, name_hash};
use crate::clock;
use crate::database::{DatabaseError, Engine, Query, SqlExecutor, SqlRow};

const COLUMNS: &str = "subscription_id, created_ms, born_ms, row_key, message_id";
const AGE_INDEX: Option<&str> = Some("checkback_inbox_age");

/// The hashes of a group and a topic. If two names collide, they share their horizon and retention, but no row.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SubscriptionId(pub(crate) i64);

impl SubscriptionId {
    pub(crate) fn of(group: &str, topic: &str) -> Self {
        Self(GroupId::of(group).0 << 32 | name_hash(topic.as_bytes()))
    }

    pub(crate) fn group(self) -> GroupId {
        GroupId(self.0 >> 32)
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

/// Inserts the rows with few statements. It stops after a statement that skips a row.
pub(crate) async fn insert(tx: &mut dyn SqlExecutor, rows: &[InboxInsert<'_>]) -> Result<InsertResult, DatabaseError> {
    let is_mysql = tx.engine() == Engine::MySql;
    let now = clock::now();
    let mut inserted = 0;
    for batch in super::batches(rows) {
        let mut query = Query::new(insert_statement(tx.engine(), batch.len()));
        for row in batch {
            query = query
                .number(row.subscription.0)
                .number(now.0)
                .number(row.born.0)
                .bytes(row.key)
                .optional_bytes(row.message_id);
            if !is_mysql {
                query = query.optional_bytes(row.earlier_key);
            }
        }
        let count = query.insert(tx).await? as usize;
        inserted += count;
        if count < batch.len() {
            return Ok(InsertResult { inserted, all_are_new: false });
        }
    }
    Ok(InsertResult { inserted, all_are_new: !is_mysql || verify_on_mysql(tx, rows).await? })
}

fn insert_statement(engine: Engine, rows: usize) -> String {
    let may_read = match engine {
        Engine::MySql => {
            return format!(
                "INSERT INTO checkback_inbox ({COLUMNS}) VALUES {}",
                vec!["(?, ?, ?, ?, ?)"; rows].join(", ")
            );
        }
        Engine::Sqlite => "true",
        // A serializable read of the inbox would make unrelated deliveries fail.
        Engine::Postgres => "current_setting('transaction_isolation') <> 'serializable'",
    };
    // The subquery is a scalar one, because PostgreSQL may turn NOT EXISTS into a join that scans the table.
    format!(
        "INSERT INTO checkback_inbox ({COLUMNS}) WITH batch ({COLUMNS}, earlier_key) AS (VALUES {})
        SELECT {COLUMNS} FROM batch WHERE {} AND CASE WHEN earlier_key IS NULL THEN true
            WHEN {may_read} THEN (SELECT 1 FROM checkback_inbox i WHERE i.row_key = batch.earlier_key) IS NULL END
        ON CONFLICT (row_key) DO NOTHING",
        vec!["(?, ?, ?, ?, ?, ?)"; rows].join(", "),
        engine.is_durable()
    )
}

/// Checks what the other engines check in the insert. In InnoDB, a subquery of an insert locks the gaps that it reads, so
/// unrelated messages would deadlock.
async fn verify_on_mysql(tx: &mut dyn SqlExecutor, rows: &[InboxInsert<'_>]) -> Result<bool, DatabaseError> {
    for batch in super::batches(rows) {
        // Read the table only if necessary. The first read fixes the transaction's snapshot, and MariaDB then rejects the
        // handler's update of any row that has changed since.
        let checked = if batch.iter().any(|row| row.earlier_key.is_some()) { batch } else { &[] };
        let are_free = " AND NOT EXISTS (SELECT 1 FROM checkback_inbox WHERE row_key = ?)".repeat(checked.len());
        let query = Query::new(format!("SELECT 1 FROM DUAL WHERE {}{are_free}", Engine::MySql.is_durable()));
        let query = checked.iter().fold(query, |query, row| query.optional_bytes(row.earlier_key));
        if query.run(tx).await?.rows.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Tries to prove without a read that no row has this key: it inserts such a row, and takes it back. Only PostgreSQL needs
/// this, for its serializable transactions. False: the caller has to read the table.
pub(crate) async fn probe_key(tx: &mut dyn SqlExecutor, key: &[u8]) -> Result<bool, DatabaseError> {
    let sql = format!(
        "SAVEPOINT checkback_probe; INSERT INTO checkback_inbox ({COLUMNS}) VALUES (0, 0, 0, {}, NULL) ON CONFLICT DO NOTHING;
        ROLLBACK TO checkback_probe; RELEASE checkback_probe",
        Engine::Postgres.bytes_literal(key)
    );
    Ok(tx.engine() == Engine::Postgres && tx.run_script(sql).await?.rows_affected == 1)
}

/// Reads the rows that have the key or the earlier key of a message.
pub(crate) async fn select(tx: &mut dyn SqlExecutor, of: InboxInsert<'_>) -> Result<Vec<InboxRow>, DatabaseError> {
    let query =
        Query::new("SELECT row_key, message_id, created_ms, born_ms FROM checkback_inbox WHERE row_key IN (?, ?)");
    let rows = query.bytes(of.key).bytes(of.earlier_key.unwrap_or(of.key)).run(tx).await?.rows;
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
    let sql = format!("UPDATE checkback_inbox SET born_ms = {}(born_ms, ?) WHERE row_key = ?", tx.engine().greatest());
    Ok(Query::new(sql).number(born.0).bytes(key).run(tx).await?.rows_affected == 1)
}

/// Returns `None` if no row was ever deleted, or if an operator allows old messages at `now`.
pub(crate) async fn select_horizon(
    tx: &mut dyn SqlExecutor,
    subscription: SubscriptionId,
    now: UnixMillis,
) -> Result<Option<UnixMillis>, DatabaseError> {
    let sql = "SELECT horizon_ms FROM checkback_inbox_horizon WHERE subscription_id = ? AND allow_until_ms <= ?";
    Ok(Query::new(sql).number(subscription.0).number(now.0).run(tx).await?.number("horizon_ms")?.map(UnixMillis))
}

pub(crate) async fn raise_horizon(
    tx: &mut dyn SqlExecutor,
    subscription: SubscriptionId,
    horizon: UnixMillis,
) -> Result<(), DatabaseError> {
    let sql = format!(
        "INSERT INTO checkback_inbox_horizon (subscription_id, horizon_ms) VALUES (?, ?)
        {} horizon_ms = {}(checkback_inbox_horizon.horizon_ms, ?)",
        tx.engine().on_conflict_update("subscription_id"),
        tx.engine().greatest()
    );
    Query::new(sql).number(subscription.0).number(horizon.0).number(horizon.0).run(tx).await.map(drop)
}

/// Lists the subscriptions that have rows, sorted by group. Unlike DISTINCT, it reads one index entry for each. It goes
/// backwards, because the entries of deleted rows lie at the front.
pub(crate) async fn list_subscriptions(
    tx: &mut dyn SqlExecutor,
    group: Option<GroupId>,
) -> Result<Vec<SubscriptionId>, DatabaseError> {
    let table = with_index(tx.engine(), "checkback_inbox", AGE_INDEX);
    let (first, mut last) = group.map_or((0, i64::MAX), |group| (group.0 << 32, group.0 << 32 | 0xffff_ffff));
    let mut subscriptions = Vec::new();
    loop {
        let sql = format!(
            "SELECT subscription_id FROM {table} WHERE subscription_id BETWEEN {first} AND {last} ORDER BY subscription_id DESC LIMIT 1"
        );
        let Some(id) = run_on_index(tx, &sql).await?.number("subscription_id")? else { return Ok(subscriptions) };
        subscriptions.push(SubscriptionId(id));
        last = id - 1;
    }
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
    let sql = format!(
        "SELECT created_ms, born_ms FROM {} WHERE subscription_id = {id} AND created_ms < {} ORDER BY created_ms DESC LIMIT {limit}",
        with_index(tx.engine(), "checkback_inbox", AGE_INDEX),
        before.0
    );
    let read = |row: SqlRow| {
        Ok(InboxTimes { created: UnixMillis(row.number("created_ms")?), born: UnixMillis(row.number("born_ms")?) })
    };
    run_on_index(tx, &sql).await?.rows.into_iter().map(read).collect()
}

/// Describes the rows of a subscription whose messages were born before the horizon. A negative time marks the partial effect
/// of a handler in another language, and that row waits for an operator.
pub(crate) fn expiring(subscription: SubscriptionId, horizon: UnixMillis) -> ExpiringRows {
    ExpiringRows {
        table: "checkback_inbox",
        primary_key: "row_key",
        index: AGE_INDEX,
        index_prefix: Some(format!("subscription_id = {}", subscription.0)),
        age: AgeColumn::CreatedMillis,
        filter: format!("born_ms >= 0 AND born_ms < {}", horizon.0),
    }
}

/// If the names of two groups have the same hash, the longer retention counts.
pub(crate) async fn select_retentions(tx: &mut dyn SqlExecutor) -> Result<HashMap<GroupId, Duration>, DatabaseError> {
    let mut retentions = HashMap::new();
    for row in Query::new("SELECT consumer_group, retention_ms FROM checkback_inbox_group").run(tx).await?.rows {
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
    let update = tx.engine().on_conflict_update("consumer_group");
    let sql = format!(
        "INSERT INTO checkback_inbox_group (consumer_group, retention_ms) VALUES (?, ?) {update} retention_ms = ?"
    );
    let millis = i64::try_from(retention.as_millis()).unwrap_or(i64::MAX);
    Query::new(sql).bytes(group).number(millis).number(millis).run(tx).await.map(drop)
}
