//! The state that retention keeps between its rounds.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_store::{Clock, Store};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::config::BrokerConfig;
use crate::tables::config_file::ConfigFile;

const CLOCK_FILE: &str = "retentionClock.json";
/// A larger difference between the wall clock and the time that has passed is a jump.
pub(crate) const MAX_DRIFT: Duration = Duration::from_secs(60);

pub(crate) struct RetentionState {
    pub(super) clock: SharedRetentionClock,
    file: ConfigFile,
    /// The wall clock at the last attempt to save.
    saved_at: Option<UnixMillis>,
    /// The last file that was logged as kept although it is due.
    pub(crate) kept_file: Option<LogOffset>,
    /// Records of the files below this were appended again, and the copies may not be committed yet.
    pub(crate) renewed_below: LogOffset,
    pub(crate) unread_scan: Option<LastUnreadScan>,
}

/// The last scan of all groups for unread messages that expire soon.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LastUnreadScan {
    pub(crate) uptime: Duration,
    /// The end of the files that it covered.
    pub(crate) end: LogOffset,
    pub(crate) has_warned: bool,
}

impl RetentionState {
    pub(super) fn new(store: &Store, clock: &dyn Clock, config: &BrokerConfig) -> Self {
        let file = ConfigFile::new(&config.config_directory(), CLOCK_FILE);
        let saved = file.load::<RetentionClockState>().unwrap_or_else(|error| {
            warn!(%error, "the retention clock cannot be read and starts at the time of the last message");
            None
        });
        let wall = clock.now();
        let last_stored = Some(store.visible_until()).filter(|at| at.0 > 0).map_or(wall, |at| at.min(wall));
        let last = saved.unwrap_or_else(|| RetentionClockState::trusting(last_stored));
        let archive_retention = if config.tier.is_enabled() { config.live.archive_retention() } else { Duration::ZERO };
        let retention = config.live.file_reserved_time.max(archive_retention);
        let clock = RetentionClock::start(last, wall, clock.uptime(), retention);
        let clock = SharedRetentionClock {
            clock: Arc::new(Mutex::new(clock)),
            archive_retention: Arc::new(Mutex::new(archive_retention)),
        };
        Self { clock, file, saved_at: None, kept_file: None, renewed_below: LogOffset::ZERO, unread_scan: None }
    }

    /// Returns the time by which files expire. Saves the clock about once a minute and after a jump, so it may wait for
    /// the disk.
    pub(crate) fn trusted_now(&mut self, clock: &dyn Clock, retention: Duration) -> UnixMillis {
        let wall = clock.now();
        let now = self.clock.now(clock, retention);
        if self.saved_at.is_none_or(|at| differ(at, wall)) {
            self.saved_at = Some(wall);
            let last = self.clock.clock.lock().last;
            if let Err(error) = self.file.save(&last) {
                warn!(%error, "the retention clock could not be saved; this will be retried");
            }
        }
        now
    }
}

/// Returns how long before a file expires the broker warns about its unread messages.
pub(crate) fn warning_period(retention: Duration) -> Duration {
    retention / 4
}

/// The [`RetentionClock`], by which lite topics expire too. Reading it never waits for a round of retention.
#[derive(Clone)]
pub(crate) struct SharedRetentionClock {
    clock: Arc<Mutex<RetentionClock>>,
    /// A jump has to last this long, too, or a wrong clock would expire the archive after the files' retention.
    archive_retention: Arc<Mutex<Duration>>,
}

impl SharedRetentionClock {
    pub(crate) fn now(&self, clock: &dyn Clock, retention: Duration) -> UnixMillis {
        self.clock.lock().now(clock.now(), clock.uptime(), retention.max(*self.archive_retention.lock()))
    }

    pub(super) fn set_archive_retention(&self, retention: Duration) {
        *self.archive_retention.lock() = retention;
    }
}

/// The time by which files expire. It ignores a jump of the wall clock until the jump has lasted for a whole retention
/// time. By then all files from before the jump have really expired.
#[derive(Debug)]
struct RetentionClock {
    last: RetentionClockState,
    /// The uptime of the last reading.
    uptime_ms: u64,
}

/// The state of a [`RetentionClock`]. It has no uptime, so it stays valid across restarts.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RetentionClockState {
    wall: UnixMillis,
    /// What the wall clock would show without its jump.
    trusted: UnixMillis,
    /// How long the jump has lasted. `None`: there is none.
    jump_ms: Option<u64>,
}

impl RetentionClockState {
    fn trusting(wall: UnixMillis) -> Self {
        Self { wall, trusted: wall, jump_ms: None }
    }

    /// Returns the next reading, after `passed` has really passed.
    fn after(self, passed: Duration, wall: UnixMillis, retention: Duration) -> Self {
        let trusted = self.trusted.plus(passed);
        let jump_ms = self.jump_ms.map_or(0, |lasted| lasted.saturating_add(millis(passed)));
        if differ(wall, trusted) && jump_ms < millis(retention) {
            Self { wall, trusted, jump_ms: Some(jump_ms) }
        } else {
            Self::trusting(wall)
        }
    }
}

impl RetentionClock {
    /// A long gap since the last reading counts as a jump. Either the clock is wrong, or the broker was down, and then
    /// consumers have had no chance to read and operators no warning.
    fn start(last: RetentionClockState, wall: UnixMillis, uptime: Duration, retention: Duration) -> Self {
        let downtime = Some(wall.since(last.wall)).filter(|gap| *gap <= warning_period(retention));
        Self { last: last.after(downtime.unwrap_or_default(), wall, retention), uptime_ms: millis(uptime) }
    }

    fn now(&mut self, wall: UnixMillis, uptime: Duration, retention: Duration) -> UnixMillis {
        let passed = Duration::from_millis(millis(uptime).saturating_sub(self.uptime_ms));
        *self = Self { last: self.last.after(passed, wall, retention), uptime_ms: millis(uptime) };
        wall.min(self.last.trusted)
    }
}

fn differ(one: UnixMillis, other: UnixMillis) -> bool {
    Duration::from_millis(one.0.abs_diff(other.0)) > MAX_DRIFT
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use mq_store::ManualClock;

    use super::*;

    #[test]
    fn clock_jump_counts_only_after_the_retention_of_the_archive() {
        const DAY: Duration = Duration::from_secs(24 * 3600);
        let start = UnixMillis(0);
        let wall = ManualClock::at(start);
        let clock = RetentionClock::start(RetentionClockState::trusting(start), start, Duration::ZERO, 30 * DAY);
        let shared = SharedRetentionClock {
            clock: Arc::new(Mutex::new(clock)),
            archive_retention: Arc::new(Mutex::new(30 * DAY)),
        };
        wall.set(start.plus(1000 * DAY));
        for (passed, expected) in [(0, 0), (29, 29), (1, 1030)] {
            wall.advance(passed * DAY);
            assert_eq!(shared.now(&wall, 3 * DAY), start.plus(expected * DAY));
        }
    }

    #[test]
    fn clock_jump_counts_only_after_a_whole_retention_time() {
        let hours = |count: u64| Duration::from_secs(count * 3600);
        let at = |hour| UnixMillis(0).plus(hours(hour));
        // Each clock starts at hour 100. A reading is: uptime, wall clock, expected time.
        for (what, last_stored, readings) in [
            ("no jump", 100, [(1, 101, 101), (80, 180, 180), (81, 181, 181)]),
            ("a lasting jump", 100, [(1, 901, 101), (72, 972, 172), (73, 973, 973)]),
            ("a corrected jump", 100, [(1, 901, 101), (2, 102, 102), (80, 980, 180)]),
            ("a corrected jump back", 100, [(1, 50, 50), (2, 102, 102), (3, 103, 103)]),
            ("a short downtime", 90, [(0, 100, 100), (1, 101, 101), (2, 102, 102)]),
            ("a long downtime", 10, [(0, 100, 10), (71, 171, 81), (72, 172, 172)]),
        ] {
            let mut clock = RetentionClock::start(
                RetentionClockState::trusting(at(last_stored)),
                at(100),
                Duration::ZERO,
                hours(72),
            );
            for (uptime, wall, expected) in readings {
                assert_eq!(clock.now(at(wall), hours(uptime), hours(72)), at(expected), "{what}, after {uptime} h");
                // A restart changes nothing, although the uptime starts at zero again.
                let mut restarted = RetentionClock::start(clock.last, at(wall), Duration::ZERO, hours(72));
                assert_eq!(restarted.now(at(wall), Duration::ZERO, hours(72)), at(expected), "{what}, restarted");
                assert_eq!(restarted.last.jump_ms, clock.last.jump_ms, "{what}, restarted");
            }
        }
    }
}
