//! What an inbox has forgotten. Each message that a group has acknowledged either has a row, or was born before the horizon
//! of its topic. The cleaner raises the horizon before it deletes rows, and the inbox rejects a message before the horizon.
//!
//! The horizon follows the messages that the group has handled, not the clock. So a group that is behind loses nothing.

use std::time::Duration;

use mq_client::ReceivedMessage;
use mq_protocol::ids::UnixMillis;
use tokio_util::sync::CancellationToken;

use super::InboxError;
use crate::cleanup::{self, BATCH_ROWS};
use crate::clock;
use crate::database::{Database, DatabaseError, InboxExpiry, MaintenancePool, RowColumns, SqlValue, SqlWriter};

/// Rows stay for at least this long. So every horizon is at least half of it in the past, whatever the cleaner's clock says.
const MIN_RETENTION: Duration = Duration::from_secs(24 * 3600);
/// A message that was born this close to the present is after every horizon, so its delivery needs no query.
const RECENT_MS: u64 = 3600 * 1000;

/// Returns when the message was sent. A message without that time counts as sent now.
pub(super) fn born(message: &ReceivedMessage) -> UnixMillis {
    if message.born_timestamp.0 > 0 { message.born_timestamp } else { clock::now() }
}

/// Fails if an earlier row of the message may have been deleted. Call it after the insert of the message's row: a cleaner
/// that made room for that insert has raised the horizon before.
pub(super) async fn require_remembered<D: Database>(
    tx: &mut D::Tx,
    group: &str,
    message: &ReceivedMessage,
) -> Result<(), InboxError> {
    let born = born(message);
    let now = clock::now();
    if message.repeats || now.0.abs_diff(born.0) < RECENT_MS {
        return Ok(());
    }
    let values = [SqlValue::Bytes(group.as_bytes()), SqlValue::Bytes(message.topic.as_bytes())];
    match D::row::<2>(tx, D::dialect_of(tx).select_inbox_horizon, &values).await? {
        Some([Some(horizon), Some(allow_until)]) if born.0 < horizon && allow_until <= now.0 => {
            Err(InboxError::TooOld { born, horizon: UnixMillis(horizon) })
        }
        _ => Ok(()),
    }
}

/// Deletes the old inbox rows of a consumer group.
pub(crate) struct InboxCleaner<D> {
    maintenance_pool: MaintenancePool<D>,
    group: String,
    half_retention_ms: i64,
    /// The pause between raising horizons and deleting rows. With REPEATABLE READ, a transaction of PostgreSQL that began
    /// before the raise reads the old horizon. The pause lets its insert still find the row.
    delete_delay: Duration,
}

impl<D: Database> InboxCleaner<D> {
    pub(super) fn new(
        maintenance_pool: MaintenancePool<D>,
        group: &str,
        retention: Duration,
        delete_delay: Duration,
    ) -> Self {
        let half_retention_ms = i64::try_from(retention.max(MIN_RETENTION).as_millis() / 2).unwrap_or(i64::MAX);
        Self { maintenance_pool, group: group.to_owned(), half_retention_ms, delete_delay }
    }

    pub(crate) async fn run_until(self, shutdown: CancellationToken) {
        while shutdown.run_until_cancelled(cleanup::wait_for_next_round()).await.is_some() {
            cleanup::log_round(self.clean(clock::now(), &shutdown).await);
        }
    }

    /// Raises the horizons, waits for `delete_delay`, and deletes the rows that are too old at `now`. Returns their number.
    /// A shutdown ends the wait, and leaves the rows to a later clean-up.
    pub(super) async fn clean(&self, now: UnixMillis, shutdown: &CancellationToken) -> Result<u64, DatabaseError> {
        let Some(UnixMillis(created_before_ms)) = self.cutoff(now).await? else { return Ok(0) };
        let pool = &self.maintenance_pool;
        let group = SqlValue::Bytes(self.group.as_bytes());
        let cutoff = SqlValue::Number(created_before_ms);
        let horizons = pool.rows::<1, 1>(pool.dialect().next_inbox_horizons, &[group, cutoff]).await?;
        for RowColumns { bytes: [topic], numbers: [horizon] } in &horizons {
            let values = [group, SqlValue::Bytes(topic), SqlValue::Number(*horizon)];
            pool.execute(pool.dialect().raise_inbox_horizon, &values).await?;
        }
        if horizons.is_empty() || shutdown.run_until_cancelled(tokio::time::sleep(self.delete_delay)).await.is_none() {
            return Ok(0);
        }
        let mut deleted = 0;
        for RowColumns { bytes: [topic], numbers: [horizon] } in &horizons {
            let values = [
                SqlValue::Number(0),
                cutoff,
                group,
                SqlValue::Bytes(topic),
                SqlValue::Number(*horizon),
                SqlValue::Number(BATCH_ROWS),
            ];
            let expiry = InboxExpiry { group: &self.group, topic, created_before_ms, born_before_ms: *horizon };
            let delete = |writer: &SqlWriter, rows: &[RowColumns<2, 1>]| writer.delete_inbox(expiry, rows);
            let select = pool.dialect().expired_inbox;
            deleted +=
                cleanup::delete_in_batches(pool, select, &values, |row| SqlValue::Number(row.numbers[0]), delete)
                    .await?;
        }
        Ok(deleted)
    }

    /// Returns the time before which rows are too old: half the retention before the newest row that is itself half the
    /// retention old. For a busy group that is the retention before `now`. It stands still for a group that has stopped, and
    /// for half the retention after its return, in which the group catches up with its slowest queue and its retries.
    async fn cutoff(&self, now: UnixMillis) -> Result<Option<UnixMillis>, DatabaseError> {
        let pool = &self.maintenance_pool;
        let latest = now.0.saturating_sub(self.half_retention_ms);
        let values = [SqlValue::Bytes(self.group.as_bytes()), SqlValue::Number(latest)];
        let newest = pool.rows::<0, 1>(pool.dialect().newest_inbox, &values).await?;
        Ok(newest.first().map(|row| UnixMillis(row.numbers[0].saturating_sub(self.half_retention_ms))))
    }
}
