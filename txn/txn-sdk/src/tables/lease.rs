//! `checkback_lease`: which relay publishes the rows of each producer group. All times are those of the database's clock.

use std::{collections::BTreeMap, time::Duration};

use crate::database::{DatabaseError, Query, SqlExecutor, SqlRow, Statement};
use crate::id::TransactionId;
use crate::schema;

pub(crate) const LEASE_DURATION: Duration = Duration::from_secs(6);
const DURATION_MS: i64 = LEASE_DURATION.as_millis() as i64;
/// The rows that one statement counts.
pub(crate) const COUNTED_PAGE_ROWS: u64 = 10_000;

/// The holder of each lease that has not expired, by its group.
pub(crate) type LeaseHolders = BTreeMap<String, Vec<u8>>;

/// The rows of one producer group in an outbox.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct OutboxBacklog {
    /// All rows, including the rejected ones.
    pub rows: u64,
    /// The rows that wait for an operator.
    pub rejected_rows: u64,
    /// The time since the oldest row was inserted.
    pub oldest_row_age: Duration,
    /// Whether any relay holds the group's lease.
    pub has_relay: bool,
}

impl OutboxBacklog {
    /// Returns the backlog of two shards, or of two parts of a table, together.
    pub(crate) fn combine(self, other: Self) -> Self {
        Self {
            rows: self.rows + other.rows,
            rejected_rows: self.rejected_rows + other.rejected_rows,
            oldest_row_age: self.oldest_row_age.max(other.oldest_row_age),
            has_relay: self.has_relay && other.has_relay,
        }
    }
}

pub(crate) async fn select_holders(tx: &mut dyn SqlExecutor) -> Result<LeaseHolders, DatabaseError> {
    let read = |row: &SqlRow| Ok((row.lossy_text("producer_group")?, row.bytes("holder")?));
    Query::new(Statement::SelectLeases).bind("duration_ms", DURATION_MS).run(tx).await?.rows.iter().map(read).collect()
}

/// Scans the outbox in pages, so that no statement takes long. It leaves `has_relay` to the caller.
pub(crate) async fn count_backlogs(tx: &mut dyn SqlExecutor) -> Result<BTreeMap<String, OutboxBacklog>, DatabaseError> {
    schema::require_no_row_security(tx).await?;
    let mut backlogs: BTreeMap<String, OutboxBacklog> = BTreeMap::new();
    let mut after = i64::MIN;
    loop {
        let query = Query::new(Statement::SelectBacklogs).bind("after", after).bind("limit", COUNTED_PAGE_ROWS as i64);
        let mut rows = 0;
        for row in query.run(tx).await?.rows {
            let page = OutboxBacklog {
                rows: row.number("waiting")?.unsigned_abs(),
                rejected_rows: row.number("rejected")?.unsigned_abs(),
                oldest_row_age: Duration::from_millis(row.number("age_ms")?.max(0).unsigned_abs()),
                has_relay: false,
            };
            rows += page.rows;
            after = after.max(row.number("last_seq")?);
            let backlog = backlogs.entry(row.lossy_text("producer_group")?).or_default();
            *backlog = backlog.combine(page);
        }
        if rows < COUNTED_PAGE_ROWS {
            return Ok(backlogs);
        }
    }
}

/// Takes or renews the leases of `groups`, except those that another holder has. Returns all holders.
pub(crate) async fn acquire(
    tx: &mut dyn SqlExecutor,
    groups: &[String],
    holder: TransactionId,
) -> Result<LeaseHolders, DatabaseError> {
    // A crash may lose a lease, so its commit need not wait for a disk or a standby.
    Query::new(Statement::RelaxCommit).run(tx).await?;
    for group in groups {
        let query = Query::new(Statement::AcquireLease)
            .bind("group", group.as_str())
            .bind("holder", holder.as_bytes().as_slice());
        query.bind("duration_ms", DURATION_MS).run(tx).await?;
    }
    select_holders(tx).await
}

pub(crate) async fn release(tx: &mut dyn SqlExecutor, group: &str, holder: TransactionId) -> Result<(), DatabaseError> {
    Query::new(Statement::ReleaseLease)
        .bind("group", group)
        .bind("holder", holder.as_bytes().as_slice())
        .run(tx)
        .await
        .map(drop)
}
