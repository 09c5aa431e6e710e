//! The reading side of a connection. It turns bytes into frames, and limits the time and memory of an unfinished one.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use mq_protocol::command::Command;
use mq_protocol::frame::{self, FrameError, MAX_FRAME_BYTES};
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, timeout_at};

use crate::budget::{MemoryBudgetShare, OWN_BYTES, PROCESS, UNAUTHENTICATED};
use crate::stream::ReadHalf;

/// Size of the smallest read, which is about the cost of an idle connection.
pub const MIN_READ_BYTES: usize = 4 << 10;
/// Size of the largest read, unless one frame is larger. A server handles the frames of one read together.
pub const MAX_READ_BYTES: usize = 256 << 10;
/// How often the time of a slow frame is checked, in case others begin to wait for its memory.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Timeouts for all bytes of one frame, however many of them arrive.
#[derive(Clone, Copy, Debug)]
pub struct FrameTimeouts {
    /// The timeout while there is memory for all frames.
    pub usual: Duration,
    /// The timeout while another frame of the process waits for memory.
    pub under_pressure: Duration,
}

impl FrameTimeouts {
    /// The timeouts for clients' frames. A client with 5 Mbit/s can send the largest frame in the usual time.
    /// RocketMQ's clients give up on a send after 3 s, so 10 s are enough while others wait.
    pub const FROM_CLIENTS: Self = Self { usual: Duration::from_secs(30), under_pressure: Duration::from_secs(10) };
    /// The timeouts for servers' responses. The caller of a request has its own, shorter one. These end connections on
    /// which the server stopped in the middle of a frame.
    pub const FROM_SERVERS: Self = Self { usual: Duration::from_secs(120), under_pressure: Duration::from_secs(120) };

    /// Returns both timeouts, but no more than `limit`.
    #[must_use]
    pub fn at_most(self, limit: Duration) -> Self {
        Self { usual: self.usual.min(limit), under_pressure: self.under_pressure.min(limit) }
    }
}

/// Why a connection is not read any more.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("the peer closed the connection")]
    Closed,
    #[error("a frame is still incomplete after {0:?}")]
    Unfinished(Duration),
    #[error("the connection sent invalid data: {0}")]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Reads frames. Simple users call [`next`](Self::next), or [`take`](Self::take) and [`fill`](Self::fill). A task that
/// waits for other things as well calls `readable`, `read`, `take` and `settle` in turn, and `check` at the time that
/// `due` says.
pub struct FrameReader {
    socket: ReadHalf,
    bytes: BytesMut,
    /// Size of the buffer behind `bytes`. The few bytes of an unfinished frame keep all of it.
    allocated: usize,
    /// Size of the next read. It grows while reads fill it and shrinks when they do not, so that an idle connection
    /// keeps little.
    read_bytes: usize,
    /// The missing bytes of the unfinished frame, or 0 while its length is unknown.
    missing: usize,
    has_more: bool,
    /// True if a frame was taken since the last `settle`.
    taken: bool,
    share: MemoryBudgetShare,
    time: FrameTimeouts,
    unfinished: Option<PartialFrameTimer>,
}

/// The time of an unfinished frame.
#[derive(Clone, Copy)]
struct PartialFrameTimer {
    since: Instant,
    check_at: Instant,
}

impl FrameReader {
    pub(crate) fn new(socket: ReadHalf, time: FrameTimeouts, share: MemoryBudgetShare) -> Self {
        Self {
            socket,
            bytes: BytesMut::new(),
            allocated: 0,
            read_bytes: MIN_READ_BYTES,
            missing: 0,
            has_more: false,
            taken: false,
            share,
            time,
            unfinished: None,
        }
    }

    /// Chooses the memory budget for further frames. Peers that have not authenticated share a separate one. Call it
    /// before the first read, or after taking a frame.
    pub fn set_authenticated(&mut self, is_authenticated: bool) {
        self.share = MemoryBudgetShare::new(if is_authenticated { &PROCESS } else { &UNAUTHENTICATED });
    }

    /// Waits for the next frame. Cancelling the wait loses no bytes.
    pub async fn next(&mut self) -> Result<Command, ReadError> {
        loop {
            if let Some(command) = self.take()? {
                return Ok(command);
            }
            self.fill().await?;
        }
    }

    /// Waits for the response to the request with this number, and ignores other frames.
    pub(crate) async fn response(&mut self, opaque: i32) -> Result<Command, ReadError> {
        loop {
            let frame = self.next().await?;
            if frame.is_response() && frame.opaque == opaque {
                return Ok(frame);
            }
        }
    }

    /// Waits for more bytes. Cancelling the wait loses no bytes.
    pub async fn fill(&mut self) -> Result<(), ReadError> {
        self.settle(Instant::now());
        loop {
            match self.due() {
                None => self.readable().await?,
                Some(due) => match timeout_at(due, self.readable()).await {
                    Ok(ready) => ready?,
                    Err(_) => {
                        self.check(Instant::now())?;
                        continue;
                    }
                },
            }
            if self.read()? {
                return Ok(());
            }
            // Tokio denies a read to a task that has done enough in its turn, although the socket is readable.
            consume_budget().await;
        }
    }

    /// Returns the next frame, if it is complete.
    pub fn take(&mut self) -> Result<Option<Command>, FrameError> {
        let Some(frame) = frame::split(&mut self.bytes, MAX_FRAME_BYTES)? else {
            let length = frame::length(&self.bytes, MAX_FRAME_BYTES)?;
            self.missing = length.map_or(0, |length| length - self.bytes.len());
            self.has_more = false;
            return Ok(None);
        };
        self.missing = 0;
        self.has_more = !self.bytes.is_empty();
        self.taken = true;
        Command::decode(frame).map(Some)
    }

    /// Returns true if there are bytes after the last taken frame. They may be complete frames.
    #[must_use]
    pub fn has_more(&self) -> bool {
        self.has_more
    }

    /// Returns the length that the unfinished frame announces, once [`take`](Self::take) has returned `None`.
    #[must_use]
    pub fn unfinished_frame_bytes(&self) -> usize {
        self.bytes.len() + self.missing
    }

    /// Ends a turn in which frames were taken. The remaining bytes wait for more.
    pub fn settle(&mut self, now: Instant) {
        let taken = std::mem::take(&mut self.taken);
        if taken {
            self.share.release();
        }
        if self.bytes.is_empty() {
            self.unfinished = None;
            if self.read_bytes == MIN_READ_BYTES || self.allocated > 2 * MAX_READ_BYTES {
                // An idle connection keeps no buffer, and nobody keeps that of a large frame.
                self.bytes = BytesMut::new();
                self.allocated = 0;
            }
            return;
        }
        if taken || self.unfinished.is_none() {
            self.restart_time(now);
        }
        if !self.has_more {
            self.make_room();
        }
    }

    /// Takes a share of the process's memory for the next read of an unfinished frame, or queues for it.
    fn make_room(&mut self) {
        if self.share.grow(self.allocated.max(self.bytes.len() + self.next_read())) {
            return;
        }
        // Memory is short, so this connection continues with reads that fit into its own buffer, and keeps only what it
        // needs.
        let arrived = self.bytes.len();
        self.read_bytes = OWN_BYTES.saturating_sub(arrived).max(MIN_READ_BYTES);
        let mut needed = arrived + self.next_read();
        if !self.share.grow(needed) {
            self.share.queue(arrived + self.missing);
            needed = arrived;
        }
        if self.allocated > needed {
            self.reallocate(needed);
        }
    }

    /// Returns the size of the next read. The buffer of a large frame doubles until it can hold the frame.
    fn next_read(&self) -> usize {
        let arrived = self.bytes.len();
        if self.missing > 0 && self.share.has_whole_frame() {
            self.missing
        } else if arrived + self.missing > self.read_bytes && self.missing > 0 {
            self.missing.min(self.read_bytes.max(arrived))
        } else {
            self.read_bytes
        }
    }

    fn reallocate(&mut self, capacity: usize) {
        let mut bytes = BytesMut::with_capacity(capacity);
        bytes.extend_from_slice(&self.bytes);
        self.bytes = bytes;
        self.allocated = capacity;
    }

    /// Completes when there is something to read, and memory for it.
    pub async fn readable(&mut self) -> io::Result<()> {
        if self.share.ready().await {
            self.restart_time(Instant::now());
        }
        self.socket.readable().await
    }

    /// Reads once. Returns false if there was no data.
    pub fn read(&mut self) -> Result<bool, ReadError> {
        let mut wanted = self.next_read();
        if self.bytes.is_empty() && !self.share.has_room(wanted) {
            wanted = OWN_BYTES;
        }
        if !self.bytes.try_reclaim(wanted) {
            self.reallocate(self.bytes.len() + wanted);
        }
        self.allocated = self.allocated.max(self.bytes.capacity());
        match self.socket.read_now(&mut self.bytes)? {
            None => Ok(false),
            Some(0) => Err(ReadError::Closed),
            Some(read) => {
                self.read_bytes = frame::next_read(self.read_bytes, read, MIN_READ_BYTES..=MAX_READ_BYTES);
                Ok(true)
            }
        }
    }

    /// Returns when [`check`](Self::check) is due. `None`: no frame is unfinished.
    #[must_use]
    pub fn due(&self) -> Option<Instant> {
        self.unfinished.map(|unfinished| unfinished.check_at)
    }

    /// Fails once a frame has been unfinished for too long.
    pub fn check(&mut self, now: Instant) -> Result<(), ReadError> {
        let Some(unfinished) = &mut self.unfinished else { return Ok(()) };
        let FrameTimeouts { usual, under_pressure } = self.time;
        let limit = if self.share.is_under_pressure() { under_pressure } else { usual };
        let since = unfinished.since;
        if now >= since + limit {
            return Err(ReadError::Unfinished(limit));
        }
        unfinished.check_at = (now + CHECK_INTERVAL).min(since + usual).max(since + under_pressure);
        Ok(())
    }

    /// Restarts the time of an unfinished frame, because this side did not read. While others wait for memory it does
    /// so only if whole frames stand before it: a peer could stop this side from reading on purpose.
    pub fn reset_frame_timer(&mut self, now: Instant) {
        if self.has_more || !self.share.is_under_pressure() {
            self.restart_time(now);
        }
    }

    fn restart_time(&mut self, now: Instant) {
        if !self.bytes.is_empty() {
            self.unfinished = Some(PartialFrameTimer { since: now, check_at: now + self.time.under_pressure });
        }
    }
}
