//! `checkback_lease`: which relay publishes the rows of each producer group. All times are those of the database's clock.

use std::{collections::BTreeMap, time::Duration};

use crate::database::{DatabaseError, Engine, SdkPool, SqlExecutor, SqlRow, SqlTransaction, select_primary};
use crate::id::{DatabaseId, TransactionId};

pub(crate) const LEASE_DURATION: Duration = Duration::from_secs(6);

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

/// What a relay reads at each renewal of its leases.
#[derive(Default)]
pub(crate) struct LeaseSnapshot {
    pub(crate) is_primary: bool,
    pub(crate) database: Option<DatabaseId>,
    pub(crate) holders: LeaseHolders,
    /// They leave `has_relay` to the caller, because the holders change more often than the rows are counted.
    pub(crate) backlogs: BTreeMap<String, OutboxBacklog>,
}

/// A lease that ends too late was written before the clock was set back, and counts as expired.
fn is_valid(engine: Engine) -> String {
    format!("until_ms - {} BETWEEN 1 AND {}", engine.now_ms(), 2 * LEASE_DURATION.as_millis())
}

fn select_holders(engine: Engine) -> String {
    format!(
        "SELECT 'lease' AS kind, {} AS producer_group, holder FROM checkback_lease WHERE {}",
        engine.to_bytes("producer_group"),
        is_valid(engine)
    )
}

fn read_holder(row: &SqlRow) -> Result<(String, Vec<u8>), DatabaseError> {
    Ok((row.lossy_text("producer_group")?, row.bytes("holder")?))
}

/// Reads everything in one round trip, so that a relay which does not lead costs little. The backlogs take a scan of the outbox.
pub(crate) async fn select_snapshot(pool: &SdkPool, with_backlogs: bool) -> Result<LeaseSnapshot, DatabaseError> {
    let engine = pool.engine();
    let mut queries = vec![
        format!("SELECT 'primary' AS kind FROM ({}) AS server", select_primary(engine)),
        "SELECT 'database' AS kind, id FROM checkback_database".to_owned(),
        select_holders(engine),
    ];
    if with_backlogs {
        queries.push(format!(
            "SELECT 'backlog' AS kind, {} AS producer_group, count(*) AS waiting,
                count(CASE WHEN is_rejected THEN 1 END) AS rejected, {} - min(created_ms) AS age_ms
            FROM checkback_outbox o GROUP BY o.producer_group",
            engine.to_bytes("o.producer_group"),
            engine.now_ms()
        ));
    }
    let mut snapshot = LeaseSnapshot::default();
    for row in pool.read_in_one_round_trip(queries.join("; ")).await?.rows {
        match row.text("kind")?.as_str() {
            "primary" => snapshot.is_primary = true,
            "database" => snapshot.database = DatabaseId::from_slice(&row.bytes("id")?),
            "lease" => snapshot.holders.extend([read_holder(&row)?]),
            _ => {
                let backlog = OutboxBacklog {
                    rows: row.number("waiting")?.unsigned_abs(),
                    rejected_rows: row.number("rejected")?.unsigned_abs(),
                    oldest_row_age: Duration::from_millis(row.number("age_ms")?.max(0).unsigned_abs()),
                    has_relay: false,
                };
                snapshot.backlogs.insert(row.lossy_text("producer_group")?, backlog);
            }
        }
    }
    Ok(snapshot)
}

/// Takes or renews the leases of `groups`, except those that another holder has. Returns all holders.
pub(crate) async fn acquire(
    tx: &mut SqlTransaction,
    groups: &[String],
    holder: TransactionId,
) -> Result<LeaseHolders, DatabaseError> {
    let engine = tx.engine();
    let holder = engine.bytes_literal(holder.as_bytes());
    let mut statements = Vec::new();
    if engine == Engine::Postgres {
        // A crash may lose a lease, so its commit need not wait for a disk or a standby.
        statements.push("SET LOCAL synchronous_commit = off; SET LOCAL bytea_output = 'hex'".to_owned());
    }
    for group in groups.iter().map(|group| engine.text_literal(group)) {
        statements.push(format!(
            "INSERT INTO checkback_lease (producer_group, holder, until_ms) VALUES ({group}, {holder}, 0)
            {} until_ms = checkback_lease.until_ms",
            engine.on_conflict_update("producer_group")
        ));
        statements.push(format!(
            "UPDATE checkback_lease SET holder = {holder}, until_ms = {} + {}
            WHERE producer_group = {group} AND (holder = {holder} OR NOT ({}))",
            engine.now_ms(),
            LEASE_DURATION.as_millis(),
            is_valid(engine)
        ));
    }
    statements.push(select_holders(engine));
    tx.session().batching().run(tx, &statements).await?.rows.iter().map(read_holder).collect()
}

pub(crate) async fn release(tx: &mut dyn SqlExecutor, group: &str, holder: TransactionId) -> Result<(), DatabaseError> {
    let engine = tx.engine();
    let sql = format!(
        "UPDATE checkback_lease SET until_ms = 0 WHERE producer_group = {} AND holder = {}",
        engine.text_literal(group),
        engine.bytes_literal(holder.as_bytes())
    );
    tx.run_script(sql).await.map(drop)
}
