//! The token bucket of one consumer group. A token is one message. Nothing here reads a clock or holds a request.
//!
//! Readers that find too few tokens wait in a FIFO queue. A reader may take only the tokens that those ahead of it do
//! not need. So none starves, and one that never returns withholds a single batch for a short time.

use std::collections::VecDeque;
use std::time::Duration;

/// A round has the tokens of a tenth of a second, and the waiting readers divide it. Longer rounds would reach the
/// consumers' database as bursts.
const ROUNDS_PER_SECOND: f64 = 10.0;
/// A reader keeps its position for this long without a request, so that the position outlasts the end of a long poll.
const WAITER_TIMEOUT: Duration = Duration::from_secs(10);
/// Tokens stay reserved for this long without a request. That covers a client that polls once a second.
const RESERVATION_TIMEOUT: Duration = Duration::from_secs(2);
/// Limit of the queue, which each request scans. Further readers wait behind it in no order.
const MAX_WAITERS: usize = 4096;
/// The resolution of tokio's timers.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(1);
/// A throttled request tries again at least this often, and so notices a new rate or the end of a pause.
pub(crate) const MAX_RETRY_DELAY: Duration = Duration::from_millis(250);
/// Readers that keep up demand this multiple of what they take, so that small variations do not throttle them.
const DEMAND_HEADROOM: f64 = 1.25;
/// Readers have a backlog if they had to wait in this many samples in a row. Light traffic waits for a moment after each
/// burst, and must not take a large share that it would leave unused.
const BACKLOG_SAMPLES: u32 = 6;

/// Identifies the successive requests of one connection for one queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReaderId(pub(crate) u64);

struct Waiter {
    reader: ReaderId,
    wanted: usize,
    seen_at: Duration,
}

#[derive(Default)]
pub(crate) struct RateLimiter {
    tokens: f64,
    /// `None` before the first request.
    refilled_at: Option<Duration>,
    waiters: VecDeque<Waiter>,
    /// The tokens that were taken and not refunded since the last sample.
    used: f64,
    /// True if a reader had to wait since the last sample.
    has_throttled: bool,
    /// The number of samples in a row in which a reader had to wait.
    throttled_samples: u32,
    /// The moving average of the samples, in messages a second.
    usage: f64,
}

impl RateLimiter {
    /// Takes between one and `wanted` tokens, or returns how long the reader should wait before it tries again. `rate`
    /// is in messages a second, and `now` is the uptime.
    pub(crate) fn acquire(
        &mut self,
        reader: ReaderId,
        wanted: usize,
        rate: f64,
        now: Duration,
    ) -> Result<usize, Duration> {
        while self.waiters.front().is_some_and(|first| first.seen_at + WAITER_TIMEOUT < now) {
            self.waiters.pop_front();
        }
        let round = (rate / ROUNDS_PER_SECOND).max(1.0);
        self.refill(rate, round, now);
        let position = self.enqueue(Waiter { reader, wanted, seen_at: now });
        let batch = (round as usize / self.waiters.len()).max(1);
        let active = self.waiters.iter().take(position).filter(|ahead| now <= ahead.seen_at + RESERVATION_TIMEOUT);
        let reserved: usize = active.map(|ahead| ahead.wanted.min(batch)).sum();
        let granted = wanted.min(batch);
        let missing = (reserved + granted) as f64 - self.tokens;
        if missing > 0.0 {
            self.has_throttled = true;
            let delay = Duration::try_from_secs_f64(missing / rate).unwrap_or(Duration::MAX);
            return Err(delay.clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY));
        }
        self.waiters.remove(position);
        self.tokens -= granted as f64;
        self.used += granted as f64;
        Ok(granted)
    }

    /// Puts back the tokens for which a reader found no messages.
    pub(crate) fn refund(&mut self, tokens: usize) {
        self.tokens += tokens as f64;
        self.used -= tokens as f64;
    }

    /// Returns how many messages a second the readers would take, which is infinite if they keep waiting. Unlike the lag,
    /// this ignores a backlog that nobody reads. `elapsed` is the time since the last sample.
    pub(crate) fn sample_demand(&mut self, elapsed: Duration) -> f64 {
        let used = std::mem::take(&mut self.used).max(0.0);
        self.usage = self.usage.midpoint(used / elapsed.as_secs_f64());
        let has_throttled = std::mem::take(&mut self.has_throttled);
        self.throttled_samples = if has_throttled { self.throttled_samples.saturating_add(1) } else { 0 };
        if self.throttled_samples >= BACKLOG_SAMPLES { f64::INFINITY } else { DEMAND_HEADROOM * self.usage }
    }

    fn refill(&mut self, rate: f64, round: f64, now: Duration) {
        let added = self.refilled_at.map_or(round, |at| now.saturating_sub(at).as_secs_f64() * rate);
        // The waiters reserve one round, or one token each. The second round keeps the tokens of a late reader.
        let capacity = 2.0 * round + self.waiters.len() as f64;
        self.tokens = (self.tokens + added).min(capacity);
        self.refilled_at = self.refilled_at.max(Some(now));
    }

    /// Returns the number of readers ahead of this one.
    fn enqueue(&mut self, waiter: Waiter) -> usize {
        if let Some(position) = self.waiters.iter().position(|known| known.reader == waiter.reader) {
            self.waiters[position] = waiter;
            return position;
        }
        let position = self.waiters.len();
        if position < MAX_WAITERS {
            self.waiters.push_back(waiter);
        }
        position
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_get_tokens_in_the_order_of_their_arrival() {
        let mut limiter = RateLimiter::default();
        for (what, at_ms, reader, expected) in [
            ("the first round is available at once", 0, 1, Ok(1)),
            ("the bucket is empty", 0, 2, Err(125)),
            ("the second waiter waits twice as long", 0, 1, Err(250)),
            ("the token is reserved for the first waiter", 125, 1, Err(125)),
            ("an absent waiter blocks nobody", 250, 1, Ok(1)),
            ("its token is still there", 250, 2, Ok(1)),
            ("a waiter that never returns", 250, 3, Err(125)),
            ("an idle minute saves one round", 60_000, 1, Ok(1)),
            ("and a second round", 60_000, 1, Ok(1)),
            ("but no third", 60_000, 1, Err(125)),
        ] {
            let result = limiter.acquire(ReaderId(reader), 32, 8.0, Duration::from_millis(at_ms));
            assert_eq!(result, expected.map_err(Duration::from_millis), "{what}");
        }
    }

    #[test]
    fn demand_follows_the_deliveries_unless_a_reader_keeps_waiting() {
        let mut limiter = RateLimiter::default();
        for (what, requests, refunded, expected) in [
            ("an empty queue", 1, 8, 0.0),
            ("eight messages", 1, 0, 5.0),
            ("a short wait", 1, 0, 2.5),
            ("the reader has left", 0, 0, 1.25),
        ] {
            for _ in 0..requests {
                let _ = limiter.acquire(ReaderId(1), 32, 80.0, Duration::ZERO);
            }
            limiter.refund(refunded);
            assert_eq!(limiter.sample_demand(Duration::from_secs(1)), expected, "{what}");
        }
        for sample in 1..=BACKLOG_SAMPLES {
            limiter.acquire(ReaderId(1), 32, 80.0, Duration::ZERO).unwrap_err();
            assert_eq!(limiter.sample_demand(Duration::from_secs(1)).is_infinite(), sample == BACKLOG_SAMPLES);
        }
    }

    #[test]
    fn dead_waiters_do_not_stall_a_low_rate() {
        let mut limiter = RateLimiter::default();
        for reader in 0..16 {
            assert_eq!(limiter.acquire(ReaderId(reader), 32, 1.0, Duration::ZERO).is_ok(), reader == 0);
        }
        assert_eq!(limiter.acquire(ReaderId(16), 32, 1.0, RESERVATION_TIMEOUT + MIN_RETRY_DELAY), Ok(1));
    }

    #[test]
    fn greedy_readers_share_the_rate_evenly_while_some_are_killed() {
        for (rate, readers, killed, seconds) in
            [(200.0, 1, 0, 10), (200.0, 10, 2, 10), (200.0, 64, 13, 10), (0.5, 8, 1, 400), (50_000.0, 16, 3, 10)]
        {
            let end = Duration::from_secs(seconds);
            let mut limiter = RateLimiter::default();
            let mut due = vec![Duration::ZERO; readers];
            let mut received = vec![0_usize; readers];
            while let Some((now, reader)) = due.iter().copied().zip(0_usize..).min()
                && now < end
            {
                match limiter.acquire(ReaderId(reader as u64), 32, rate, now) {
                    Ok(granted) => {
                        received[reader] += granted;
                        due[reader] += MIN_RETRY_DELAY;
                    }
                    Err(_) if reader < killed && now > end / 2 => due[reader] = end,
                    Err(delay) => due[reader] += delay,
                }
            }
            let expected = rate * end.as_secs_f64();
            let total = received.iter().sum::<usize>() as f64;
            assert!((total / expected - 1.0).abs() < 0.02, "{total} at {rate}");
            let is_fair = received[killed..].iter().all(|count| *count as f64 > 0.9 * expected / readers as f64);
            assert!(is_fair, "{received:?} at {rate}");
        }
    }
}
