//! Limits how long the messages of a delay level wait if the clock was set back, or another machine stored them. Pure.
//!
//! A level is a queue, so a due time from a clock that was ahead would block all later messages. But no message is due
//! later than one that was sent after it, or later than the level's delay from now. These deadlines are kept in uptime,
//! so a clock that is behind for a while makes nothing early.

use std::collections::VecDeque;
use std::time::Duration;

use mq_protocol::ids::{QueueOffset, UnixMillis};

/// Limit of the deadlines of one level. Each step back of the clock adds up to two.
const MAX_DEADLINES: usize = 1024;

/// All messages up to and including `last` are due at `uptime`.
#[derive(Clone, Copy, Debug)]
struct DelayDeadline {
    last: QueueOffset,
    uptime: Duration,
}

#[derive(Debug, Default)]
pub(super) struct DelayDeadlineQueue {
    /// Ascending in both fields: the deadlines around each step back of the clock, and that of the newest message.
    list: VecDeque<DelayDeadline>,
    /// True if the last deadline stays when the next message is noted.
    keeps_last: bool,
    newest_due: UnixMillis,
    next: QueueOffset,
}

impl DelayDeadlineQueue {
    /// Returns the offset after the last message that was noted.
    pub(super) fn next(&self) -> QueueOffset {
        self.next
    }

    /// Notes the next message of the level. `due` is its stored due time, and `uptime` its deadline.
    pub(super) fn note(&mut self, offset: QueueOffset, due: UnixMillis, uptime: Duration) {
        let went_back = due < self.newest_due;
        if !(went_back || self.keeps_last) || self.list.len() >= MAX_DEADLINES {
            self.list.pop_back();
        }
        self.keeps_last = went_back;
        while self.list.pop_back_if(|later| later.uptime >= uptime).is_some() {
            self.keeps_last = true;
        }
        self.list.push_back(DelayDeadline { last: offset, uptime });
        self.newest_due = due;
        self.next = offset.plus(1);
    }

    /// Returns the uptime at which a message is due at the latest.
    pub(super) fn get(&self, offset: QueueOffset) -> Option<Duration> {
        self.list.iter().find(|deadline| deadline.last >= offset).map(|deadline| deadline.uptime)
    }

    pub(super) fn forget_below(&mut self, offset: QueueOffset) {
        self.list.retain(|deadline| deadline.last >= offset);
    }
}
