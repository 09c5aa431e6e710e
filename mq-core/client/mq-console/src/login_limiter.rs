//! Limits failed logins. Brokers see every attempt as coming from the console's address, and would throttle that address
//! for all its users. So the limits for one user and for all visitors lie below those of `mq_auth::FailureLimiter`.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

#[derive(Debug, PartialEq, Eq, Hash)]
enum Scope {
    Address(IpAddr),
    User(String),
    All,
}

impl Scope {
    fn all_of(address: IpAddr, user: &str) -> [Self; 3] {
        [Self::Address(mq_protocol::address::network_of(address)), Self::User(user.to_owned()), Self::All]
    }

    /// Returns how many failures are allowed at once, and the interval in which one more is allowed. One address cannot
    /// use up the other two limits.
    fn rate(&self) -> (u32, Duration) {
        match self {
            Self::Address(_) => (5, Duration::from_secs(10)),
            Self::User(_) => (10, Duration::from_secs(2)),
            Self::All => (50, Duration::from_millis(200)),
        }
    }
}

/// An entry expires within 50 s, and the limit for all visitors admits 300 attempts in that time. This bounds the table.
#[derive(Debug, Default)]
pub(crate) struct LoginLimiter {
    /// When the failures of each scope will have expired.
    expiries: HashMap<Scope, Instant>,
}

impl LoginLimiter {
    /// Counts an attempt as failed before it is made, so that concurrent attempts count too. Returns false, and counts
    /// nothing, if a limit is reached.
    pub(crate) fn try_acquire(&mut self, address: IpAddr, user: &str, now: Instant) -> bool {
        self.expiries.retain(|_, expiry| *expiry > now);
        let scopes = Scope::all_of(address, user);
        let is_exhausted = |scope: &Scope| {
            let (burst, interval) = scope.rate();
            self.expiries.get(scope).is_some_and(|expiry| *expiry > now + interval * (burst - 1))
        };
        if scopes.iter().any(is_exhausted) {
            return false;
        }
        for scope in scopes {
            let (_, interval) = scope.rate();
            *self.expiries.entry(scope).or_insert(now) += interval;
        }
        true
    }

    /// Takes back the count of an attempt that has succeeded.
    pub(crate) fn release(&mut self, address: IpAddr, user: &str) {
        for scope in Scope::all_of(address, user) {
            if let Some(expiry) = self.expiries.get_mut(&scope) {
                *expiry = expiry.checked_sub(scope.rate().1).unwrap_or(*expiry);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use mq_auth::{AuthenticationError, FailureCause, FailureLimiter};

    use super::*;

    #[test]
    fn strangers_at_many_addresses_do_not_get_the_console_throttled_at_a_broker() {
        let wrong = AuthenticationError::Failed(FailureCause::WrongSignature);
        for user_count in [1, 1_000] {
            let mut limiter = LoginLimiter::default();
            let broker = FailureLimiter::default();
            let start = Instant::now();
            for attempt in 0..6_000_u32 {
                let now = start + Duration::from_millis(10) * attempt;
                let user = format!("user-{}", attempt % user_count);
                if limiter.try_acquire(Ipv4Addr::from_bits(attempt).into(), &user, now) {
                    assert_eq!(
                        broker.attempt(Ipv4Addr::LOCALHOST.into(), &user, now, || Err::<(), _>(wrong)),
                        Err(wrong)
                    );
                }
                assert!(limiter.expiries.len() <= 601);
            }
        }
    }

    #[test]
    fn one_stranger_does_not_lock_a_user_out() {
        let mut limiter = LoginLimiter::default();
        let now = Instant::now();
        let admitted = (0..100).filter(|_| limiter.try_acquire([192, 0, 2, 1].into(), "admin", now)).count();
        assert_eq!(admitted, 5);
        assert!(limiter.try_acquire([192, 0, 2, 2].into(), "admin", now));
    }
}
