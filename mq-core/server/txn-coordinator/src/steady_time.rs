//! The engine's time. It begins with the system's clock and then advances with a monotonic one. So a clock that leaps
//! three days ahead makes no half message due, and no half message waits longer because the clock was set back.

use std::fmt;
use std::sync::Arc;

use mq_protocol::ids::UnixMillis;
use mq_store::Clock;

pub(crate) struct MonotonicClock {
    clock: Arc<dyn Clock>,
    /// The time of the system's clock when `uptime` was zero, as read at the start.
    origin: UnixMillis,
    /// The last time of the system's clock, and the steady time at that moment.
    wall: UnixMillis,
    steady: UnixMillis,
}

impl MonotonicClock {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        let (wall, uptime) = (clock.now(), clock.uptime());
        let origin = wall.minus(uptime);
        Self { clock, origin, wall, steady: wall }
    }

    /// Returns the steady time while the system's clock shows `now`. It reads the monotonic clock only if `now` has changed.
    pub(crate) fn at(&mut self, now: UnixMillis) -> UnixMillis {
        if now != self.wall {
            (self.wall, self.steady) = (now, self.origin.plus(self.clock.uptime()));
        }
        self.steady
    }

    /// Converts a time of the system's clock into steady time. Its distance from now stays the same.
    pub(crate) fn to_steady(&self, then: UnixMillis) -> UnixMillis {
        UnixMillis(then.0 + self.steady.0 - self.wall.0)
    }

    /// Converts a steady time into the time that the system's clock will show then, if nobody sets it.
    pub(crate) fn wall(&self, steady: UnixMillis) -> UnixMillis {
        UnixMillis(steady.0 + self.wall.0 - self.steady.0)
    }
}

impl fmt::Debug for MonotonicClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MonotonicClock").field("wall", &self.wall).field("steady", &self.steady).finish_non_exhaustive()
    }
}
