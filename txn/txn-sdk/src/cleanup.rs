//! Deletes the marker rows that no checkback needs any more, and has the schedule and the batches that the inbox's cleaner
//! shares. Groups may share a database and keep their rows for different times, so each group deletes its own rows only.

use std::time::Duration;

use mq_protocol::ids::UnixMillis;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::clock;
use crate::database::{
    Database, DatabaseError, MaintenancePool, RowColumns, SqlTransactionPurpose, SqlValue, SqlWriter, commit, unix_hour,
};
use crate::decision::{self, MarkerRow};
use crate::id::TransactionId;

/// Rows that one transaction deletes. It is small, so that the write lock is held for a moment only.
pub(crate) const BATCH_ROWS: i64 = 500;
/// Average time between two clean-ups. Jitter spreads the instances that share a database.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(600);

/// Deletes the markers, tombstones and order keys of a producer group.
#[derive(Clone, Debug)]
pub struct RowCleaner<D> {
    maintenance_pool: MaintenancePool<D>,
    group: String,
    /// This many of the newest tombstones stay, however old they are.
    tombstones: u32,
    /// How long rows stay. It is longer than twice the time that the broker keeps a message.
    retention: Duration,
    /// The time that the last round went by, and the monotonic clock at that moment.
    last_round: Option<(UnixMillis, Instant)>,
    /// Rows of this group before this time are deleted already. So the next round need not pass the rows that other groups
    /// keep there.
    cleaned: UnixMillis,
}

impl<D: Database> RowCleaner<D> {
    pub(crate) fn new(
        maintenance_pool: MaintenancePool<D>,
        group: String,
        tombstones: u32,
        retention: Duration,
    ) -> Self {
        Self { maintenance_pool, group, tombstones, retention, last_round: None, cleaned: UnixMillis(0) }
    }

    pub(crate) async fn run_until(mut self, shutdown: CancellationToken) {
        while shutdown.run_until_cancelled(wait_for_next_round()).await.is_some() {
            log_round(self.round(clock::now(), Instant::now()).await);
        }
    }

    /// Runs one clean-up. It trusts the clock only as far as [`decision::trusted_time`] says, and never deletes the
    /// newest row.
    pub async fn round(&mut self, now: UnixMillis, at: Instant) -> Result<u64, DatabaseError> {
        let Some(newest) = self.newest().await? else { return Ok(0) };
        let last_round = self.last_round.map(|(time, then)| (time, at.saturating_duration_since(then)));
        let time = decision::trusted_time(now, last_round, newest);
        self.last_round = Some((time, at));
        let horizon = self.horizon(time).min(newest);
        let deleted = self.clean_between(self.cleaned, horizon).await?;
        self.cleaned = self.cleaned.max(horizon);
        Ok(deleted)
    }

    /// Deletes the rows that are too old at `now`, and returns their number.
    pub(crate) async fn clean(&self, now: UnixMillis) -> Result<u64, DatabaseError> {
        self.clean_between(UnixMillis(0), self.horizon(now)).await
    }

    fn horizon(&self, now: UnixMillis) -> UnixMillis {
        now.minus(self.retention)
    }

    async fn clean_between(&self, from: UnixMillis, horizon: UnixMillis) -> Result<u64, DatabaseError> {
        let dialect = self.maintenance_pool.dialect();
        let group = SqlValue::Bytes(self.group.as_bytes());
        // Raise the horizon before the first row is deleted, because checkbacks must know that a missing row proves nothing.
        self.maintenance_pool.execute(dialect.raise_horizon, &[group, SqlValue::Number(horizon.0)]).await?;
        let [from, to] = [from, horizon].map(TransactionId::lower_bound);
        let markers = self.delete(MarkerRow::COMMITTED.state, &from, &to).await?;
        let tombstones = self.clean_tombstones(group, &to, self.tombstones).await?;
        Ok(markers + tombstones + self.clean_order_keys(unix_hour(horizon)).await?)
    }

    async fn clean_order_keys(&self, before_hour: i64) -> Result<u64, DatabaseError> {
        let pool = &self.maintenance_pool;
        let values = [
            SqlValue::Number(0),
            SqlValue::Bytes(self.group.as_bytes()),
            SqlValue::Number(before_hour),
            SqlValue::Number(BATCH_ROWS),
        ];
        let delete =
            |writer: &SqlWriter, rows: &[RowColumns<2, 1>]| writer.delete_order(&self.group, before_hour, rows);
        delete_in_batches(pool, pool.dialect().expired_order, &values, |row| SqlValue::Number(row.numbers[0]), delete)
            .await
    }

    async fn clean_tombstones(&self, group: SqlValue<'_>, below: &[u8], retained: u32) -> Result<u64, DatabaseError> {
        let dialect = self.maintenance_pool.dialect();
        let (state, retained) = (SqlValue::Number(MarkerRow::TOMBSTONE.state), SqlValue::Number(retained.into()));
        let found = self
            .maintenance_pool
            .rows::<1, 0>(dialect.nth_newest, &[group, state, SqlValue::Bytes(below), retained])
            .await?;
        let Some(RowColumns { bytes: [bound], .. }) = found.first() else { return Ok(0) };
        // The row at the bound stays, too.
        self.delete(MarkerRow::TOMBSTONE.state, &[], bound).await
    }

    async fn delete(&self, state: i64, from: &[u8], to: &[u8]) -> Result<u64, DatabaseError> {
        let pool = &self.maintenance_pool;
        let [group, from, to] = [self.group.as_bytes(), from, to].map(SqlValue::Bytes);
        let values = [from, group, SqlValue::Number(state), to, SqlValue::Number(BATCH_ROWS)];
        let delete = |writer: &SqlWriter, rows: &[RowColumns<1, 0>]| writer.delete_markers(state, rows);
        delete_in_batches(pool, pool.dialect().expired_markers, &values, |row| SqlValue::Bytes(&row.bytes[0]), delete)
            .await
    }

    /// Returns when the newest row was written.
    async fn newest(&self) -> Result<Option<UnixMillis>, DatabaseError> {
        let mut tx = self.maintenance_pool.begin(SqlTransactionPurpose::Read).await?;
        let row = D::row::<1>(&mut tx, self.maintenance_pool.dialect().newest_marker, &[]).await?;
        D::rollback(tx).await?;
        Ok(row.and_then(|[created_ms]| created_ms).map(UnixMillis))
    }
}

pub(crate) async fn wait_for_next_round() {
    let jitter = f64::from(TransactionId::generate().as_bytes()[15]) / 255.0;
    tokio::time::sleep(CLEANUP_INTERVAL.mul_f64(0.5 + jitter)).await;
}

pub(crate) fn log_round(deleted: Result<u64, DatabaseError>) {
    match deleted {
        Ok(0) => {}
        Ok(rows) => tracing::debug!(rows, "cleaned settled rows"),
        Err(error) => tracing::warn!(%error, "old rows could not be deleted; the next clean-up tries again"),
    }
}

/// Repeats a query for the keys of up to [`BATCH_ROWS`] rows, deletes those rows, and returns the number of all. The query
/// takes no locks, so no plan for it makes another transaction wait.
///
/// The first of `values` is where the query begins in its index. Each batch begins at the `position` of the last row before it,
/// so the rows that stay are not read again and again.
pub(crate) async fn delete_in_batches<D: Database, const B: usize, const N: usize>(
    pool: &MaintenancePool<D>,
    select: &'static str,
    values: &[SqlValue<'_>],
    position: fn(&RowColumns<B, N>) -> SqlValue<'_>,
    delete: impl Fn(&SqlWriter, &[RowColumns<B, N>]) -> Vec<String>,
) -> Result<u64, DatabaseError> {
    let writer = &pool.dialect().sql_writer;
    let mut deleted = 0;
    let mut last_sql = String::new();
    let mut rows = pool.rows::<B, N>(select, values).await?;
    while let Some(last) = rows.last() {
        let sql = delete(writer, &rows).join("; ");
        // The same rows come again if a trigger or a policy keeps them.
        if sql == last_sql {
            break;
        }
        let mut tx = pool.begin(SqlTransactionPurpose::Write).await?;
        D::run_sql(&mut tx, &sql).await?;
        commit::<D>(tx).await?;
        deleted += rows.len() as u64;
        last_sql = sql;
        let mut values = values.to_vec();
        values[0] = position(last);
        rows = pool.rows::<B, N>(select, &values).await?;
    }
    Ok(deleted)
}
