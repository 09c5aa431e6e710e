//! Decides when to sync a log whose appends wait for the sync, and how to make these syncs cheap. Pure: the thread that
//! syncs calls it.

use std::ops::Range;
use std::time::Duration;

use mq_protocol::ids::LogOffset;

/// A sync with fewer bytes is limited by its latency, not by the bytes. There can be thousands of them a second.
const SMALL_SYNC_BYTES: u64 = 64 * 1024;
const MAX_PAUSE: Duration = Duration::from_micros(500);
/// One sender's commit releases two or three messages. It has nobody to wait for.
const MIN_RELEASED: usize = 4;
/// Length of the zeros written ahead, and the rest at which new ones are due.
const ZEROS_BYTES: u64 = 256 * 1024;
const FEW_ZEROS_BYTES: u64 = 32 * 1024;

/// Statistics of the last syncs.
#[derive(Default)]
pub(crate) struct FlushPacer {
    /// Messages that the last sync released, if it was small.
    released: usize,
    took: Duration,
    /// Zeros are written up to here.
    zeroed: u64,
}

impl FlushPacer {
    /// How long to wait for more messages before a sync for `waiting` messages, `since` the last sync ended. At most as
    /// long as that sync took.
    ///
    /// Senders that the last sync released come back at once. Without the pause they would share every second sync with
    /// the others: twice as many syncs and wake-ups for the same messages, and none would be faster.
    pub(crate) fn pause(&self, waiting: usize, since: Duration) -> Option<Duration> {
        let come_back = self.released >= MIN_RELEASED && since < MAX_PAUSE;
        (come_back && waiting < self.released).then(|| self.took.min(MAX_PAUSE))
    }

    /// Records a sync of these bytes. Returns where to write zeros behind them. The first write to a merely reserved
    /// block changes the file's block map, and its sync has to write that through the file system's journal too.
    pub(crate) fn synced(&mut self, synced: Range<LogOffset>, released: usize, took: Duration) -> Option<Range<u64>> {
        let is_small = synced.end.0.saturating_sub(synced.start.0) < SMALL_SYNC_BYTES;
        (self.released, self.took) = (if is_small { released } else { 0 }, took);
        let zeroed = self.zeroed.max(synced.end.0);
        let is_due = is_small && zeroed - synced.end.0 < FEW_ZEROS_BYTES;
        is_due.then(|| zeroed..zeroed + ZEROS_BYTES)
    }

    pub(crate) fn zeroed(&mut self, up_to: u64) {
        self.zeroed = up_to;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SYNC: Duration = Duration::from_micros(150);

    fn after(bytes: u64, released: usize, took: Duration) -> FlushPacer {
        let mut pacer = FlushPacer::default();
        pacer.synced(LogOffset(0)..LogOffset(bytes), released, took);
        pacer
    }

    #[test]
    fn sync_waits_for_senders_when_last_sync_was_small_recent_and_shared() {
        let slow = Duration::from_millis(5);
        for (bytes, released, took, waiting, pause) in [
            (700, 1, SYNC, 1, None),
            (1_500, 3, SYNC, 1, None),
            (7_000, 10, SYNC, 10, None),
            (7_000, 10, SYNC, 11, None),
            (7_000, 10, SYNC, 9, Some(SYNC)),
            (7_000, 10, SYNC, 1, Some(SYNC)),
            (7_000, 10, slow, 1, Some(MAX_PAUSE)),
            (SMALL_SYNC_BYTES, 100, slow, 1, None),
        ] {
            let pacer = after(bytes, released, took);
            assert_eq!(pacer.pause(waiting, Duration::ZERO), pause, "{waiting} after {released} in {bytes} bytes");
            assert_eq!(pacer.pause(waiting, MAX_PAUSE), None, "senders that have not returned by now are not awaited");
        }
        assert_eq!(FlushPacer::default().pause(1, Duration::ZERO), None, "the first one");
    }

    #[test]
    fn zeros_are_written_behind_small_syncs_when_few_are_left() {
        let mut pacer = FlushPacer::default();
        let mut synced = |from, to| pacer.synced(LogOffset(from)..LogOffset(to), 1, SYNC);
        assert_eq!(synced(0, SMALL_SYNC_BYTES), None, "a large one: all would be written twice");
        assert_eq!(synced(70_000, 71_000), Some(71_000..71_000 + ZEROS_BYTES));
        pacer.zeroed(71_000 + ZEROS_BYTES);
        let left = |bytes| LogOffset(71_000 + ZEROS_BYTES - bytes);
        assert_eq!(pacer.synced(left(40_000)..left(FEW_ZEROS_BYTES), 1, SYNC), None);
        let from = 71_000 + ZEROS_BYTES;
        assert_eq!(pacer.synced(left(FEW_ZEROS_BYTES)..left(1_000), 1, SYNC), Some(from..from + ZEROS_BYTES));
    }
}
