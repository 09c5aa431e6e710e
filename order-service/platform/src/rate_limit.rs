//! Limits the rate of requests for each key, such as a user or an address.

use std::collections::HashMap;
use std::hash::Hash;
use std::num::NonZeroU32;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use governor::clock::{Clock, DefaultClock};
use governor::middleware::NoOpMiddleware;
use governor::state::{InMemoryState, NotKeyed};
use governor::{Quota, RateLimiter};

/// Clients choose their keys, so the memory for them needs a limit.
const MAX_KEYS: usize = 200_000;

type TokenBucket<C> = RateLimiter<NotKeyed, InMemoryState, C, NoOpMiddleware<<C as Clock>::Instant>>;

/// A rate limiter that holds at most `MAX_KEYS` keys. It evicts a key only after half as many other keys were used since
/// the key's last request. It never rejects a new key, because a flood of keys would then lock out all new users.
#[derive(Debug)]
pub struct KeyedLimiter<K, C: Clock = DefaultClock> {
    quota: Quota,
    clock: C,
    /// The current and the previous generation of keys. A full generation replaces the previous one, so no request
    /// searches for idle keys.
    generations: Mutex<[HashMap<K, TokenBucket<C>>; 2]>,
}

impl<K: Hash + Eq + Clone> KeyedLimiter<K> {
    /// After a pause, the requests of one second may come at once.
    pub fn per_second(requests: NonZeroU32) -> Self {
        Self::new(Quota::per_second(requests), DefaultClock::default())
    }

    /// After a pause, the requests of one minute may come at once.
    pub fn per_minute(requests: NonZeroU32) -> Self {
        Self::new(Quota::per_minute(requests), DefaultClock::default())
    }
}

impl<K: Hash + Eq + Clone, C: Clock + Clone> KeyedLimiter<K, C> {
    fn new(quota: Quota, clock: C) -> Self {
        Self { quota, clock, generations: Mutex::new([HashMap::new(), HashMap::new()]) }
    }

    /// Counts a request. If the key is over its limit, returns the time until its next request is accepted.
    pub fn check(&self, key: &K) -> Result<(), Duration> {
        let mut generations = self.generations.lock().unwrap_or_else(PoisonError::into_inner);
        let [current, previous] = &mut *generations;
        if current.len() >= MAX_KEYS / 2 {
            *previous = std::mem::take(current);
        }
        let new_bucket = || RateLimiter::direct_with_clock(self.quota, self.clock.clone());
        let bucket = current.entry(key.clone()).or_insert_with(|| previous.remove(key).unwrap_or_else(new_bucket));
        bucket.check().map_err(|rejected| rejected.wait_time_from(self.clock.now()))
    }
}

#[cfg(test)]
mod tests {
    use governor::clock::FakeRelativeClock;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Accepts one request a second. Its clock moves only when the test advances it.
    fn limiter() -> KeyedLimiter<usize, FakeRelativeClock> {
        KeyedLimiter::new(Quota::per_second(NonZeroU32::MIN), FakeRelativeClock::default())
    }

    #[test]
    fn a_flood_of_active_keys_stays_within_the_limit_of_keys() {
        let limiter = limiter();
        for key in 0..2 * MAX_KEYS {
            assert_eq!(limiter.check(&key), Ok(()));
            let keys: usize = limiter.generations.lock().unwrap().iter().map(HashMap::len).sum();
            assert!(keys <= MAX_KEYS, "{keys}");
        }
    }

    #[test]
    fn a_key_that_keeps_sending_stays_limited_during_a_flood() {
        let limiter = limiter();
        let sender = usize::MAX;
        assert_eq!(limiter.check(&sender), Ok(()));
        for key in 0_usize..2 * MAX_KEYS {
            assert_eq!(limiter.check(&key), Ok(()));
            if key.is_multiple_of(MAX_KEYS / 2 - 1) {
                assert_eq!(limiter.check(&sender), Err(SECOND), "after key {key}");
            }
        }
        limiter.clock.advance(SECOND);
        assert_eq!(limiter.check(&sender), Ok(()));
    }
}
