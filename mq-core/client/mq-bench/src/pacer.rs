//! Sends at a fixed rate. A thread of its own sleeps until each send is due, because the runtime's timers count in
//! milliseconds: as long as the latencies that are measured.

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::frames::RequestTemplate;
use crate::unix_ms;

/// A body begins with a stamp: the run's number, and the microsecond at which the message was due.
pub(crate) const STAMP_BYTES: usize = 16;
/// How late the kernel may wake the sender, in nanoseconds.
#[cfg(target_os = "linux")]
const TIMER_SLACK_NS: u64 = 1_000;
/// How long the sender waits before it writes again to a full socket.
const SOCKET_FULL_PAUSE: Duration = Duration::from_micros(50);

/// Computes when each send is due, and counts the sends.
pub(crate) struct Pacer {
    start: Instant,
    /// When the first send was due, in microseconds since the start.
    begun_us: AtomicU64,
    rate: u64,
    sent: AtomicU64,
    stop: AtomicBool,
}

/// One template for each queue. The body is the end of the frame.
pub(crate) struct TimestampedRequestTemplates {
    pub(crate) templates: Vec<RequestTemplate>,
    /// Body bytes.
    pub(crate) size: usize,
}

impl Pacer {
    pub(crate) fn new(rate: u64) -> Self {
        Self {
            start: Instant::now(),
            begun_us: AtomicU64::new(0),
            rate,
            sent: AtomicU64::new(0),
            stop: AtomicBool::new(false),
        }
    }

    pub(crate) fn now_us(&self) -> u64 {
        self.start.elapsed().as_micros() as u64
    }

    pub(crate) fn due_us(&self, number: u64) -> u64 {
        self.begun_us.load(Ordering::Acquire) + (u128::from(number) * 1_000_000 / u128::from(self.rate)) as u64
    }

    pub(crate) fn sent(&self) -> u64 {
        self.sent.load(Ordering::Acquire)
    }

    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::Release);
    }

    /// Blocks the caller's thread and sends what is due, until [`Pacer::stop`]. The first send is due now.
    pub(crate) fn send(&self, mut socket: impl Write, requests: &TimestampedRequestTemplates) -> Result<()> {
        // With the default slack, sends leave some 50 us late, which the latency would include.
        #[cfg(target_os = "linux")]
        let _ = rustix::thread::set_current_timer_slack(std::num::NonZeroU64::new(TIMER_SLACK_NS));
        self.begun_us.store(self.now_us(), Ordering::Release);
        let mut number = 0;
        let mut out = Vec::new();
        while !self.stop.load(Ordering::Acquire) {
            out.clear();
            while self.due_us(number) <= self.now_us() {
                requests.put(&mut out, number, self.due_us(number));
                number += 1;
            }
            self.sent.store(number, Ordering::Release);
            write_all(&mut socket, &out).context("the server closed the connection")?;
            let pause = self.due_us(number).saturating_sub(self.now_us());
            thread::sleep(Duration::from_micros(pause));
        }
        Ok(())
    }
}

impl TimestampedRequestTemplates {
    fn put(&self, out: &mut Vec<u8>, number: u64, due_us: u64) {
        let template = &self.templates[(number % self.templates.len() as u64) as usize];
        template.put_with(out, 0, unix_ms(), number, |frame| {
            let stamp = frame.len() - self.size + STAMP_BYTES / 2;
            frame[stamp..stamp + 8].copy_from_slice(&due_us.to_be_bytes());
        });
    }
}

/// `write_all` of the standard library fails on this socket, because the runtime has made it non-blocking.
fn write_all(socket: &mut impl Write, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match socket.write(bytes) {
            Ok(written) => bytes = &bytes[written..],
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => thread::sleep(SOCKET_FULL_PAUSE),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
