//! Deletes the marker rows that no checkback needs any more, and has the schedule and the steps that the inbox's cleaner
//! shares. Groups may share a database and keep their rows for different times, so each group deletes its own rows only.

#![cfg_attr(not(feature = "simulation"), allow(unreachable_pub, reason = "only the simulation exports the cleaner"))]

use std::{ops::Range, sync::Arc, time::Duration};

use mq_protocol::ids::UnixMillis;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::clock;
use crate::database::{DatabaseError, Engine, SdkPool, SqlTransactionPurpose};
use crate::decision::{self, MarkerState};
use crate::metrics::CleanupLag;
use crate::tables::expiry::{ExpiringRows, STEP_ROWS};
use crate::tables::{GroupId, marker};

/// The pause between two clean-ups. Jitter adds up to the same again, and spreads the instances that share a database.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);
/// How often a clean-up counts the tombstones, and returns to the markers that earlier ones have skipped as locked.
const FULL_ROUND_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// Deletes the markers, tombstones and order keys of a producer group.
#[derive(Debug)]
pub struct RowCleaner {
    pool: SdkPool,
    group: String,
    /// This many of the newest tombstones stay, however old they are.
    tombstones: u32,
    /// How long rows stay. It is longer than twice the time that the broker keeps a message.
    retention: Duration,
    /// The time that the last round went by, and the monotonic clock at that moment.
    last_round: Option<(UnixMillis, Instant)>,
    last_full_round: Option<Instant>,
    /// Rows of this group before this time are deleted already. So the next round need not pass the rows that other groups
    /// keep there.
    cleaned: UnixMillis,
    lag: Arc<CleanupLag>,
}

impl RowCleaner {
    pub(crate) fn new(
        pool: SdkPool,
        group: String,
        tombstones: u32,
        retention: Duration,
        lag: Arc<CleanupLag>,
    ) -> Self {
        Self {
            pool,
            group,
            tombstones,
            retention,
            last_round: None,
            last_full_round: None,
            cleaned: UnixMillis(0),
            lag,
        }
    }

    pub(crate) async fn run_until(mut self, shutdown: CancellationToken) {
        let rounds = async {
            loop {
                wait_for_next_round().await;
                let deleted = self.round(clock::now(), Instant::now()).await;
                report_round(deleted, &self.lag);
            }
        };
        shutdown.run_until_cancelled(rounds).await;
    }

    /// Runs one clean-up. It does not trust a clock that leaps ahead, and never deletes the newest row.
    ///
    /// # Errors
    ///
    /// Returns the driver's error. Earlier steps stay deleted.
    pub async fn round(&mut self, now: UnixMillis, at: Instant) -> Result<u64, DatabaseError> {
        let Some(newest) = marker::select_newest(&mut self.pool.reader()).await? else { return Ok(0) };
        let last_round = self.last_round.map(|(time, then)| (time, at.saturating_duration_since(then)));
        let time = decision::trusted_time(now, last_round, newest);
        self.last_round = Some((time, at));
        let horizon = time.minus(self.retention).min(newest);
        let is_full = self.last_full_round.is_none_or(|then| at - then >= FULL_ROUND_INTERVAL);
        let deleted = self.clean_before(horizon, is_full).await?;
        if is_full {
            self.last_full_round = Some(at);
        }
        self.cleaned = self.cleaned.max(horizon);
        Ok(deleted)
    }

    pub(crate) async fn clean_before(&self, horizon: UnixMillis, is_full: bool) -> Result<u64, DatabaseError> {
        let Self { pool, group, .. } = self;
        let start = if is_full { UnixMillis(0) } else { self.cleaned };
        // Raise the horizon before the first row is deleted, because checkbacks must know that a missing row proves nothing.
        marker::raise_horizon(&mut pool.writer(), group, horizon).await?;
        let mut due = vec![
            DueRows { rows: ExpiringRows::Markers(GroupId::of(group), MarkerState::COMMITTED), span: start..horizon },
            DueRows { rows: ExpiringRows::OrderKeys(GroupId::of(group)), span: start..horizon },
        ];
        if pool.engine() == Engine::MySql {
            due.push(DueRows { rows: ExpiringRows::OutboxKeys(group.clone()), span: start..horizon });
        }
        let mut deleted = delete_in_steps(pool, due, &self.lag).await?;
        if is_full
            && let Some(end) = marker::find_tombstone(&mut pool.reader(), group, horizon, self.tombstones).await?
        {
            let rows = ExpiringRows::Markers(GroupId::of(group), MarkerState::TOMBSTONE);
            deleted += delete_in_steps(pool, vec![DueRows { rows, span: start..end }], &self.lag).await?;
        }
        Ok(deleted)
    }
}

pub(crate) async fn wait_for_next_round() {
    sleep(CLEANUP_INTERVAL + clock::jitter(CLEANUP_INTERVAL)).await;
}

pub(crate) fn report_round(deleted: Result<u64, DatabaseError>, lag: &CleanupLag) {
    match deleted {
        Ok(rows) => {
            lag.set(None);
            tracing::debug!(rows, "old rows were deleted");
        }
        Err(error) => {
            lag.start_if_unset();
            tracing::warn!(%error, "old rows could not be deleted; the next clean-up tries again");
        }
    }
}

/// The rows that are still to be deleted.
pub(crate) struct DueRows {
    pub(crate) rows: ExpiringRows,
    pub(crate) span: Range<UnixMillis>,
}

/// Deletes the rows, those that have been due for longest first, and returns their number.
pub(crate) async fn delete_in_steps(
    pool: &SdkPool,
    mut due: Vec<DueRows>,
    lag: &CleanupLag,
) -> Result<u64, DatabaseError> {
    let began = clock::now();
    let mut deleted = 0;
    let mut remaining = Vec::new();
    loop {
        for DueRows { rows, span } in due.drain(..) {
            if let Some(oldest) = rows.select_time(&mut pool.reader(), &span, 0).await? {
                remaining.push((span.end.since(oldest.end), DueRows { rows, span: oldest.start..span.end }));
            }
        }
        remaining.sort_by_key(|(overdue, _)| *overdue);
        let Some((overdue, DueRows { rows, mut span })) = remaining.pop() else {
            lag.set(None);
            return Ok(deleted);
        };
        lag.set(Some(began.minus(overdue)));

        let mut tx = pool.begin(SqlTransactionPurpose::Cleanup).await?;
        let step_began = Instant::now();
        let last = rows.select_time(&mut tx, &span, STEP_ROWS - 1).await?;
        let step = span.start..match &last {
            None => span.end,
            Some(last) if last.start > span.start => last.start,
            // One millisecond or hour has more rows than a step.
            Some(last) => last.end,
        };
        let count = rows.delete(&mut tx, &step).await?;
        tx.commit().await?;
        deleted += count;
        if last.is_some() {
            // After a large step, the next one starts at the same time. That finds the rows beyond the limit, and lets PostgreSQL
            // mark the deleted entries in its index, which the next clean-up would otherwise have to visit all at once.
            if count < STEP_ROWS / 2 {
                span.start = step.end;
            }
            due.push(DueRows { rows, span });
            // This leaves the database, and SQLite's one write lock, to the service.
            sleep(step_began.elapsed() / 2).await;
        }
    }
}
