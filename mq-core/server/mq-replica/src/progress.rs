//! How far a slave has come, and whether it keeps up with its master. Pure: the caller passes the time.

use std::time::Duration;

use mq_protocol::ids::LogOffset;

#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplicationProgress {
    pub(crate) acknowledged: LogOffset,
    /// An end of the master's log that the slave has yet to acknowledge, and since when.
    pending: Option<(LogOffset, Duration)>,
    pub(crate) keeps_up: bool,
}

impl ReplicationProgress {
    pub(crate) fn at(acknowledged: LogOffset) -> Self {
        Self { acknowledged, pending: None, keeps_up: false }
    }

    pub(crate) fn lag(&self, now: Duration) -> Duration {
        self.pending.map_or(Duration::ZERO, |(_, since)| now.saturating_sub(since))
    }

    /// Decides whether the slave keeps up with a master that has sent it the log below `end`.
    pub(crate) fn review(&mut self, end: LogOffset, max_lag: Duration, now: Duration) {
        let is_late = self.lag(now) > max_lag;
        let has_caught_up = self.pending.take_if(|(mark, _)| *mark <= self.acknowledged).is_some();
        self.keeps_up = self.acknowledged >= end || !is_late && (self.keeps_up || has_caught_up);
        if self.acknowledged < end {
            self.pending.get_or_insert((end, now));
        }
    }
}
