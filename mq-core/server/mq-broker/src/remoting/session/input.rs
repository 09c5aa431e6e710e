//! The input of a session, and how long its peer has been silent.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use mq_net::{FrameReader, ReadError};
use mq_protocol::command::Command;
use mq_protocol::frame::FrameError;
use tokio::time::Instant;

use super::SessionEndReason;

pub(super) struct SessionRequestReader<'c> {
    pub(super) frames: &'c mut FrameReader,
    /// Requests that were read before this session, or are left for its successor.
    pending_requests: &'c mut VecDeque<Command>,
    last_seen: Instant,
    /// The limit of the peer's silence.
    max_idle: Duration,
}

impl<'c> SessionRequestReader<'c> {
    pub(super) fn new(
        frames: &'c mut FrameReader,
        pending_requests: &'c mut VecDeque<Command>,
        now: Instant,
        max_idle: Duration,
    ) -> Self {
        Self { frames, pending_requests, last_seen: now, max_idle }
    }

    /// Returns true if complete frames may be left, because taking them was interrupted.
    pub(super) fn has_pending_frames(&self) -> bool {
        self.frames.has_more() || !self.pending_requests.is_empty()
    }

    pub(super) fn requeue(&mut self, requests: impl Iterator<Item = Command>) {
        self.pending_requests.extend(requests);
    }

    pub(super) async fn readable(&mut self) -> io::Result<()> {
        self.frames.readable().await
    }

    /// Reads from the socket. Returns the time if there was data.
    pub(super) fn read(&mut self) -> Result<Option<Instant>, ReadError> {
        if !self.frames.read()? {
            return Ok(None);
        }
        self.last_seen = Instant::now();
        Ok(Some(self.last_seen))
    }

    /// Returns the next complete frame.
    pub(super) fn take(&mut self) -> Result<Option<Command>, FrameError> {
        match self.pending_requests.pop_front() {
            None => self.frames.take(),
            carried => Ok(carried),
        }
    }

    /// Ends the turn that began `now`.
    pub(super) fn end_turn(&mut self, now: Instant) {
        self.frames.settle(now);
    }

    /// Restarts the timeout of the incomplete frame, because this side delays it.
    pub(super) fn reset_frame_timer(&mut self, now: Instant) {
        self.frames.reset_frame_timer(now);
    }

    /// Restarts the timeout of the silent peer, because it had no reason to send.
    pub(super) fn reset_idle_timer(&mut self, now: Instant) {
        self.last_seen = now;
    }

    /// Returns when `check` is due, unless more data arrives.
    pub(super) fn due(&self) -> Instant {
        let silent = self.last_seen + self.max_idle;
        self.frames.due().map_or(silent, |frame| frame.min(silent))
    }

    /// Fails once the peer has been silent, or a frame unfinished, for too long.
    pub(super) fn check(&mut self, now: Instant) -> Result<(), SessionEndReason> {
        if now >= self.last_seen + self.max_idle {
            return Err(SessionEndReason::Idle(self.max_idle));
        }
        Ok(self.frames.check(now)?)
    }
}
