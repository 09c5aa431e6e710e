//! Slows down the guessing of passwords. It limits addresses and never locks a user, which any stranger could abuse.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use mq_protocol::address::network_of;
use parking_lot::Mutex;

use super::error::{AuthenticationError, FailureCause};

/// A server closes a connection after this many failed requests.
pub const MAX_FAILURES_PER_CONNECTION: u32 = 100;
/// Bounds each of the limiter's two tables.
const MAX_ENTRIES: usize = 10_000;
/// The failures of one user name at one address.
const PER_USER: Rate = Rate { burst: 20, interval: Duration::from_secs(1) };
/// All failures at one address.
const PER_ADDRESS: Rate = Rate { burst: 100, interval: Duration::from_millis(100) };

/// Allows `burst` failures at once, and then one in each `interval`.
#[derive(Clone, Copy)]
struct Rate {
    burst: u32,
    interval: Duration,
}

/// Counts failed authentications by address, and by address and user name.
///
/// A user that has authenticated from an address is exempt from that address's limit. So a stranger behind the same NAT
/// delays it only by guessing under its name, and only on new connections.
///
/// The use of a replaced secret is not counted. It tests no other secret, and instances that still run with it would
/// otherwise lock out those that start with the new one.
#[derive(Debug, Default)]
pub struct FailureLimiter {
    hasher: RandomState,
    state: Mutex<State>,
}

/// The keys are keyed hashes, so that an entry has a fixed size.
#[derive(Debug, Default)]
struct State {
    /// When the failures of each key will have expired.
    expiries: HashMap<u64, Instant>,
    authenticated: HashSet<u64>,
}

impl FailureLimiter {
    /// Runs `authenticate` and records its outcome. Fails with `Throttled`, without running it, after too many failures.
    ///
    /// It takes a lock. A connection that has authenticated as this user does not need it.
    pub fn attempt<T>(
        &self,
        address: IpAddr,
        user_name: &str,
        now: Instant,
        authenticate: impl FnOnce() -> Result<T, AuthenticationError>,
    ) -> Result<T, AuthenticationError> {
        let network = network_of(address);
        let address_key = self.hasher.hash_one(network);
        let user_key = self.hasher.hash_one((network, user_name));
        {
            let state = self.state.lock();
            let is_exempt = state.authenticated.contains(&user_key);
            if state.is_exhausted(user_key, PER_USER, now)
                || (!is_exempt && state.is_exhausted(address_key, PER_ADDRESS, now))
            {
                return Err(AuthenticationError::Throttled);
            }
        }
        let outcome = authenticate();
        let mut state = self.state.lock();
        if outcome.is_ok() {
            if state.authenticated.len() >= MAX_ENTRIES {
                state.authenticated.clear();
            }
            state.authenticated.insert(user_key);
        } else if !matches!(outcome, Err(AuthenticationError::Failed(FailureCause::ReplacedSecret))) {
            state.record_failure(user_key, PER_USER, now);
            state.record_failure(address_key, PER_ADDRESS, now);
        }
        outcome
    }
}

impl State {
    fn is_exhausted(&self, key: u64, rate: Rate, now: Instant) -> bool {
        self.expiries
            .get(&key)
            .is_some_and(|expiry| expiry.saturating_duration_since(now) > rate.interval * (rate.burst - 1))
    }

    fn record_failure(&mut self, key: u64, rate: Rate, now: Instant) {
        if self.expiries.len() >= MAX_ENTRIES {
            // The half with the fewest failures is dropped. Rejecting new addresses instead would lock out honest clients.
            let mut entries: Vec<_> = self.expiries.drain().collect();
            entries.sort_unstable_by_key(|(_, expiry)| *expiry);
            self.expiries.extend(entries.into_iter().skip(MAX_ENTRIES / 2));
        }
        let expiry = self.expiries.entry(key).or_insert(now);
        *expiry = now.max(*expiry) + rate.interval;
    }
}
