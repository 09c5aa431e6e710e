//! Decides how large the relay's batches are, and how long it waits between them. Pure.

use std::time::Duration;

use crate::tables::outbox::ListedRow;

/// The relay commits one batch at a time. With half this size, it falls behind 64 writers on a busy machine.
const MAX_BATCH_ROWS: usize = 512;
/// The bodies of a batch take at most this much, unless it has only one row.
const MAX_BATCH_BYTES: usize = 4 << 20;
/// Each row of a pass adds this much to the pause after it, up to [`MAX_PAUSE`]. So under load more rows share a commit.
const PAUSE_PER_ROW: Duration = Duration::from_millis(1);
const MAX_PAUSE: Duration = Duration::from_millis(20);
/// The shortest and the longest interval between two polls.
const POLL_INTERVALS: (Duration, Duration) = (Duration::from_millis(3), Duration::from_millis(250));
/// The shortest and the longest pause before an unavailable database or destination is tried again.
const RETRY_INTERVALS: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));
/// Counting the backlogs takes at most one part in this many of the time, but is repeated after [`MAX_COUNT_PAUSE`].
const COUNT_PAUSE_FACTOR: u32 = 50;
const MAX_COUNT_PAUSE: Duration = Duration::from_secs(30);

/// The most rows of a batch. It shrinks while batches take too long, or a slow database would never commit one.
#[derive(Clone, Copy)]
pub(super) struct BatchLimit(usize);

impl BatchLimit {
    pub(super) const MAX: Self = Self(MAX_BATCH_ROWS);

    /// Splits off the next batch.
    pub(super) fn split(self, rows: &[ListedRow]) -> (&[ListedRow], &[ListedRow]) {
        let mut bytes = 0;
        let fits = |row: &&ListedRow| {
            bytes += row.bytes;
            bytes <= MAX_BATCH_BYTES
        };
        let count = rows.iter().take(self.0).take_while(fits).count();
        rows.split_at(count.max(1).min(rows.len()))
    }

    pub(super) fn after_timeout(rows: usize) -> Self {
        Self(rows.div_ceil(2))
    }

    pub(super) fn after_commit(self) -> Self {
        Self((self.0 + self.0.div_ceil(8)).min(MAX_BATCH_ROWS))
    }
}

/// Returns the pause after a pass, which no commit shortens. It is at least as long as the listing has taken, because a table
/// with many dead or held rows would otherwise keep a core of the database busy.
pub(super) fn pause(published: usize, listing_time: Duration) -> Duration {
    if published >= MAX_BATCH_ROWS {
        return Duration::ZERO;
    }
    (PAUSE_PER_ROW * published as u32).min(MAX_PAUSE).max(listing_time)
}

/// Returns the pause between two counts of the backlogs, which scan the whole table.
pub(super) fn count_pause(counting_time: Duration) -> Duration {
    (counting_time * COUNT_PAUSE_FACTOR).min(MAX_COUNT_PAUSE)
}

pub(super) fn poll_interval(idle_for: Duration) -> Duration {
    (idle_for / 4).clamp(POLL_INTERVALS.0, POLL_INTERVALS.1)
}

pub(super) fn retry_interval(failing_for: Duration) -> Duration {
    (failing_for / 2).clamp(RETRY_INTERVALS.0, RETRY_INTERVALS.1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::outbox::OutboxSequence;

    #[test]
    fn batch_is_limited_by_rows_and_by_bytes() {
        for (sizes, expected) in [
            (vec![], 0),
            (vec![1; 3], 3),
            (vec![1; 600], 512),
            (vec![1 << 20; 9], 4),
            (vec![3 << 20, 2 << 20, 1], 1),
            (vec![5 << 20, 1], 1),
        ] {
            let row = |bytes: &usize| ListedRow { seq: OutboxSequence(0), group: String::new(), bytes: *bytes };
            let rows: Vec<_> = sizes.iter().map(row).collect();
            let (batch, rest) = BatchLimit::MAX.split(&rows);
            assert_eq!((batch.len(), rest.len()), (expected, rows.len() - expected), "{sizes:?}");
        }
    }

    #[test]
    fn limit_recovers_from_one_row_in_40_commits() {
        let limits = std::iter::successors(Some(BatchLimit::after_timeout(1)), |limit| Some(limit.after_commit()));
        assert_eq!(limits.take(41).position(|limit| limit.0 == MAX_BATCH_ROWS), Some(40));
    }
}
