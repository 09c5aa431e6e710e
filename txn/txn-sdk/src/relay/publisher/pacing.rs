//! Decides how large the relay's batches are, and how long it waits between them. Pure.

use std::time::Duration;

use tokio::time::Instant;

use super::batch::BatchResult;

/// The relay commits one batch at a time, so a backlog needs large ones. A connection to a broker has this many requests in flight.
const MAX_BATCH_ROWS: usize = 8192;
/// A batch of this size shrinks only if its transaction fails. Smaller ones would spend their time on round trips.
pub(super) const SMALL_BATCH_ROWS: usize = 512;
/// A larger batch should end in this time. Half messages time out after 3 s, and a checkback rolls them back after 5 s.
const BATCH_TIME: Duration = Duration::from_secs(2);
/// Each row of a pass adds this much to the pause after it, up to [`MAX_PAUSE`]. So under load more rows share a commit.
const PAUSE_PER_ROW: Duration = Duration::from_millis(1);
const MAX_PAUSE: Duration = Duration::from_millis(20);
/// The shortest and the longest interval between two polls.
const POLL_INTERVALS: (Duration, Duration) = (Duration::from_millis(3), Duration::from_millis(250));
/// The shortest and the longest pause before an unavailable database or destination is tried again.
const RETRY_INTERVALS: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));

/// The most rows of a batch. It shrinks while batches take too long, or a slow database or broker would never complete one.
#[derive(Clone, Copy)]
pub(super) struct BatchLimit(usize);

impl BatchLimit {
    pub(super) const MAX: Self = Self(MAX_BATCH_ROWS);

    pub(super) fn rows(self) -> usize {
        self.0
    }

    fn half_of(rows: usize) -> Self {
        Self(rows.div_ceil(2).clamp(1, SMALL_BATCH_ROWS))
    }

    pub(super) fn after_outage(self) -> Self {
        Self::half_of(self.0)
    }

    /// Lowers the limit to `rows`, but not below [`SMALL_BATCH_ROWS`].
    pub(super) fn lowered_to(self, rows: usize) -> Self {
        Self(self.0.min(rows.max(SMALL_BATCH_ROWS)))
    }

    /// Returns the limit after a batch that has sent `rows`.
    pub(super) fn after_batch(self, rows: usize, took: Duration, batch: &BatchResult) -> Self {
        let is_large = rows > SMALL_BATCH_ROWS;
        if batch.is_fenced {
            Self::half_of(rows)
        } else if is_large && !batch.unavailable.is_empty() {
            self.lowered_to(SMALL_BATCH_ROWS)
        } else if is_large && took > BATCH_TIME {
            self.lowered_to((rows as f64 * BATCH_TIME.div_duration_f64(took)) as usize)
        } else if batch.published > 0 {
            Self((self.0 + self.0.div_ceil(8)).min(MAX_BATCH_ROWS))
        } else {
            self
        }
    }
}

#[derive(Default)]
pub(super) struct PassResult {
    /// The rows that were published, or have got another state.
    pub(super) handled: usize,
    /// The rows that were skipped, because another transaction has locked them.
    pub(super) locked: usize,
    /// The pass has ended before its last row.
    pub(super) has_more: bool,
    pub(super) reading_time: Duration,
}

impl PassResult {
    pub(super) fn add(&mut self, other: &Self) {
        self.handled += other.handled;
        self.locked += other.locked;
        self.has_more |= other.has_more;
        self.reading_time += other.reading_time;
    }
}

/// The pause before the next pass. Between these two times, a commit in this process ends it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NextPass {
    pub(super) earliest: Duration,
    pub(super) latest: Duration,
}

/// Schedules the passes over the rows that are ready.
pub(super) struct Pacer {
    last_active: Instant,
    failing_since: Option<Instant>,
    skips_locked_rows: bool,
}

impl Pacer {
    pub(super) fn new(now: Instant) -> Self {
        Self { last_active: now, failing_since: None, skips_locked_rows: false }
    }

    /// Any error may be due to a locked row. So the passes after it skip such rows, until one finds none.
    pub(super) fn skips_locked_rows(&self) -> bool {
        self.skips_locked_rows
    }

    pub(super) fn on_wake(&mut self, now: Instant) {
        self.last_active = now;
    }

    /// `None`: the pass has failed.
    pub(super) fn after_pass(&mut self, pass: Option<&PassResult>, now: Instant) -> NextPass {
        self.skips_locked_rows = pass.is_none_or(|pass| pass.locked > 0 || (self.skips_locked_rows && pass.has_more));
        let Some(pass) = pass.filter(|pass| pass.handled > 0 || !pass.has_more) else {
            let pause = retry_interval(now - *self.failing_since.get_or_insert(now));
            return NextPass { earliest: pause, latest: pause };
        };
        self.failing_since = None;
        if pass.handled > 0 {
            self.last_active = now;
        }
        if pass.has_more || pass.handled >= SMALL_BATCH_ROWS {
            return NextPass { earliest: Duration::ZERO, latest: Duration::ZERO };
        }
        // A table with many dead or locked rows would otherwise keep a core of the database busy.
        let earliest = (PAUSE_PER_ROW * pass.handled as u32).min(MAX_PAUSE).max(pass.reading_time);
        let poll_interval = ((now - self.last_active) / 4).clamp(POLL_INTERVALS.0, POLL_INTERVALS.1);
        NextPass { earliest, latest: earliest.max(poll_interval) }
    }
}

pub(super) fn retry_interval(failing_for: Duration) -> Duration {
    (failing_for / 2).clamp(RETRY_INTERVALS.0, RETRY_INTERVALS.1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::outbox::RowState;

    #[test]
    fn pause_follows_the_last_passes() {
        let start = Instant::now();
        let mut pacer = Pacer::new(start);
        // Each line has the time, the pass as (handled, locked, has_more), the pause, and whether locked rows are skipped next.
        for (at_ms, pass, pause_ms, skips_locked_rows) in [
            (0, Some((1, 0, false)), [1, 3], false),
            (0, Some((100, 0, false)), [20, 20], false),
            (0, Some((512, 0, false)), [0, 0], false),
            (0, Some((1, 0, true)), [0, 0], false),
            (400, Some((0, 0, false)), [0, 100], false),
            (9_000, Some((0, 0, false)), [0, 250], false),
            (9_000, Some((0, 0, true)), [50, 50], false),
            (10_000, None, [500, 500], true),
            (60_000, None, [2_000, 2_000], true),
            (60_000, Some((5, 1, false)), [5, 5], true),
            (60_000, Some((5, 0, false)), [5, 5], false),
            (60_000, None, [50, 50], true),
        ] {
            let pass = pass.map(|(handled, locked, has_more)| PassResult {
                handled,
                locked,
                has_more,
                ..PassResult::default()
            });
            let [earliest, latest] = pause_ms.map(Duration::from_millis);
            let next = pacer.after_pass(pass.as_ref(), start + Duration::from_millis(at_ms));
            assert_eq!(
                (next, pacer.skips_locked_rows()),
                (NextPass { earliest, latest }, skips_locked_rows),
                "{at_ms}"
            );
        }
    }

    fn committed() -> BatchResult {
        BatchResult { published: 1, ..BatchResult::default() }
    }

    #[test]
    fn limit_recovers_from_one_row_in_63_commits() {
        let grow = |limit: &BatchLimit| Some(limit.after_batch(1, Duration::ZERO, &committed()));
        let limits = std::iter::successors(Some(BatchLimit(1)), grow);
        assert_eq!(limits.take(64).position(|limit| limit.0 == MAX_BATCH_ROWS), Some(63));
    }

    #[test]
    fn slow_batch_lowers_the_limit_to_the_rows_that_fit_its_time() {
        assert_eq!(BatchLimit::MAX.after_batch(6000, 2 * BATCH_TIME, &committed()).0, 3000);
        assert_eq!(BatchLimit::MAX.after_batch(600, 2 * BATCH_TIME, &committed()).0, SMALL_BATCH_ROWS);
    }

    #[test]
    fn fenced_batch_is_followed_by_a_small_one_of_at_most_half_its_rows() {
        let fenced = BatchResult { is_fenced: true, ..BatchResult::default() };
        assert_eq!([6000, 100].map(|rows| BatchLimit::MAX.after_batch(rows, BATCH_TIME, &fenced).0), [512, 50]);
    }

    #[test]
    fn failed_destination_lowers_the_limit_only_after_a_large_batch() {
        let unavailable = [(RowState::waiting_for(format_args!("topic T")), String::new())].into();
        let failed = BatchResult { unavailable, ..BatchResult::default() };
        assert_eq!([6000, 1].map(|rows| BatchLimit::MAX.after_batch(rows, 2 * BATCH_TIME, &failed).0), [512, 8192]);
    }
}
