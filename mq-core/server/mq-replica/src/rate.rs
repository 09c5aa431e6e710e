//! Counts the bytes of the last whole second.

use std::time::Duration;

#[derive(Default)]
pub(crate) struct RateMeter {
    second: u64,
    bytes: u64,
    bytes_before: u64,
}

impl RateMeter {
    pub(crate) fn add(&mut self, bytes: usize, now: Duration) {
        if now.as_secs() != self.second {
            *self = Self { second: now.as_secs(), bytes: 0, bytes_before: self.last_second(now) };
        }
        self.bytes += bytes as u64;
    }

    pub(crate) fn last_second(&self, now: Duration) -> u64 {
        match now.as_secs().saturating_sub(self.second) {
            0 => self.bytes_before,
            1 => self.bytes,
            _ => 0,
        }
    }
}
