//! Limits how many requests a user, and an address, may send in a second.

use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use shop_platform::rate_limit::KeyedLimiter;
use thiserror::Error;

/// The sender that exceeded its limit. Contains the time after which the next one is accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RateLimitError {
    #[error("too many requests from this user: retry in a moment")]
    User(Duration),
    #[error("too many requests from this address: retry in a moment")]
    Address(Duration),
}

#[derive(Clone)]
pub struct RequestRateLimiters {
    users: Arc<KeyedLimiter<String>>,
    addresses: Arc<KeyedLimiter<IpAddr>>,
}

impl RequestRateLimiters {
    /// Each limit is a number of requests per second. After a pause, a second's requests may come at once.
    pub fn new(user: NonZeroU32, address: NonZeroU32) -> RequestRateLimiters {
        let users = Arc::new(KeyedLimiter::per_second(user));
        RequestRateLimiters { users, addresses: Arc::new(KeyedLimiter::per_second(address)) }
    }

    pub fn check_user(&self, user_id: &str) -> Result<(), RateLimitError> {
        self.users.check(&user_id.to_owned()).map_err(RateLimitError::User)
    }

    pub fn check_address(&self, address: IpAddr) -> Result<(), RateLimitError> {
        self.addresses.check(&network(address)).map_err(RateLimitError::Address)
    }
}

/// One customer of a provider has a whole network of IPv6 addresses.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_applies_per_user_and_per_network() {
        let limits = RequestRateLimiters::new(NonZeroU32::MIN, NonZeroU32::MIN);
        let is_allowed = |address: &str| limits.check_address(address.parse().unwrap()).is_ok();
        let addresses =
            ["10.0.0.1", "10.0.0.2", "10.0.0.1", "::ffff:10.0.0.2", "2001:db8::1", "2001:db8::2", "2001:db9::1"];
        assert_eq!(addresses.map(is_allowed), [true, true, false, false, true, false, true]);
        assert_eq!(["ann", "bob", "ann"].map(|user| limits.check_user(user).is_ok()), [true, true, false]);
    }
}
