//! Decides how many messages a member asks for. Pure.
//!
//! It asks for one for each idle handler, and for as many more as it has lately finished. So fast handlers never wait for
//! the broker, and slow ones keep no message from other members.

use std::time::Duration;

use mq_protocol::body::MAX_RECEIPTS;
use tokio::time::Instant;

/// A member holds about as many waiting messages as it finishes in this time.
const PERIOD: Duration = Duration::from_millis(100);
const MAX_AHEAD: usize = 4 * MAX_RECEIPTS;

pub(super) struct ReceiveWindow {
    limits: Load,
    held: Load,
    period_start: Instant,
    /// The messages that were finished in this period, and in the one before.
    finished: [usize; 2],
}

/// Unfinished messages. Those of one key are one run, because they occupy one handler.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    pub(super) runs: usize,
    /// Further runs, which wait for the end of an outage.
    pub(super) postponed: usize,
    pub(super) bytes: usize,
}

impl ReceiveWindow {
    pub(super) fn new(limits: Load, now: Instant) -> Self {
        Self { limits, held: Load::default(), period_start: now, finished: [0; 2] }
    }

    pub(super) fn add(&mut self, load: Load) {
        self.held.runs += load.runs;
        self.held.postponed += load.postponed;
        self.held.bytes += load.bytes;
    }

    pub(super) fn remove(&mut self, load: Load) {
        self.held.runs -= load.runs;
        self.held.postponed -= load.postponed;
        self.held.bytes -= load.bytes;
    }

    pub(super) fn record_finished(&mut self, messages: usize, now: Instant) {
        self.advance(now);
        self.finished[0] += messages;
    }

    /// Returns the size of the next receive. It is zero until half of the waiting messages are done, so that receives are large.
    pub(super) fn room(&mut self, now: Instant) -> usize {
        self.advance(now);
        let ahead = self.finished[0].max(self.finished[1]).min(MAX_AHEAD);
        let held = self.held.runs + self.held.postponed.saturating_sub(self.limits.postponed);
        let room = (self.limits.runs + ahead).saturating_sub(held);
        if room < ahead / 2 || self.held.bytes >= self.limits.bytes { 0 } else { room.min(MAX_RECEIPTS) }
    }

    fn advance(&mut self, now: Instant) {
        let age = now.saturating_duration_since(self.period_start);
        if age >= PERIOD {
            self.finished = [0, if age < 2 * PERIOD { self.finished[0] } else { 0 }];
            self.period_start = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_asks_for_its_idle_handlers_and_for_what_it_has_lately_finished() {
        // It has 20 handlers, and room for 1,000 bytes.
        for (case, runs, bytes, finished, ms_later, room) in [
            ("idle", 0, 0, 0, 0, 20),
            ("slow handlers", 19, 0, 0, 0, 1),
            ("busy slow handlers", 20, 0, 0, 0, 0),
            ("more than it has asked for", 30, 0, 0, 0, 0),
            ("fast handlers", 20, 0, 100, 0, 100),
            ("most messages still wait", 71, 0, 100, 0, 0),
            ("half of them are done", 70, 0, 100, 0, 50),
            ("the last period counts", 20, 0, 100, 199, 100),
            ("the handlers have become slow", 20, 0, 100, 200, 0),
            ("the limit of a request", 0, 0, 100_000, 0, 1024),
            ("the limit of bytes", 1, 1000, 100, 0, 0),
        ] {
            let start = Instant::now();
            let mut window = ReceiveWindow::new(Load { runs: 20, postponed: 0, bytes: 1000 }, start);
            window.add(Load { runs, postponed: 0, bytes });
            window.record_finished(finished, start);
            assert_eq!(window.room(start + Duration::from_millis(ms_later)), room, "{case}");
        }
    }

    #[test]
    fn postponed_runs_take_the_room_of_others_only_beyond_their_limit() {
        let now = Instant::now();
        let mut window = ReceiveWindow::new(Load { runs: 20, postponed: 100, bytes: 1000 }, now);
        window.add(Load { postponed: 100, ..Load::default() });
        assert_eq!(window.room(now), 20);
        window.add(Load { postponed: 15, ..Load::default() });
        assert_eq!(window.room(now), 5);
    }
}
