//! The clock comes from outside: the system's, or one that a test sets.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use mq_protocol::ids::UnixMillis;

/// Two times that differ by at most this much count as times of the same clock. A stored time that is further ahead of
/// the present means that the clock was set back, or that another machine wrote it.
pub const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);

pub trait Clock: Send + Sync {
    fn now(&self) -> UnixMillis;
    /// The time since some moment. It does not change when somebody sets the system clock.
    fn uptime(&self) -> Duration;
}

#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> UnixMillis {
        UnixMillis(0).plus(SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
    }

    fn uptime(&self) -> Duration {
        static FIRST: LazyLock<Instant> = LazyLock::new(Instant::now);
        FIRST.elapsed()
    }
}

/// A clock that only moves when a test moves it.
#[derive(Debug, Default)]
pub struct ManualClock {
    now: AtomicI64,
    uptime: AtomicI64,
}

impl ManualClock {
    #[must_use]
    pub fn at(now: UnixMillis) -> Self {
        Self { now: AtomicI64::new(now.0), uptime: AtomicI64::new(0) }
    }

    pub fn advance(&self, by: Duration) {
        let by_ms = UnixMillis(0).plus(by).0;
        self.uptime.fetch_add(by_ms, Ordering::SeqCst);
        self.now.fetch_add(by_ms, Ordering::SeqCst);
    }

    /// Sets the clock without letting time pass.
    pub fn set(&self, now: UnixMillis) {
        self.now.store(now.0, Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn now(&self) -> UnixMillis {
        UnixMillis(self.now.load(Ordering::SeqCst))
    }

    fn uptime(&self) -> Duration {
        Duration::from_millis(self.uptime.load(Ordering::SeqCst).unsigned_abs())
    }
}
