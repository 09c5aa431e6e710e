//! Applies a group's rate and pause. Every pull and pop, also of lite topics, needs a permit before it reads. Without
//! one it is held like a request that has found no message.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Arc;

use mq_protocol::body::SubscriptionGroupConfig;
use mq_protocol::throttle::GroupThrottle;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::broker::Broker;
use crate::peers::rate_limiter::{MAX_RETRY_DELAY, RateLimiter, ReaderId};

/// The right to deliver some messages. Dropping it refunds those that were not delivered.
pub(super) struct ReadPermit {
    messages: usize,
    /// `None`: the group has no rate.
    limiter: Option<Arc<Mutex<RateLimiter>>>,
}

impl ReadPermit {
    /// Returns a permit for up to `wanted` messages, or the time at which to try again. Requests with the same `reader`
    /// share a position among those that wait.
    pub(super) fn acquire(
        broker: &Broker,
        group: Option<&SubscriptionGroupConfig>,
        reader: impl Hash,
        wanted: usize,
    ) -> Result<Self, Instant> {
        let unlimited = Self { messages: wanted, limiter: None };
        // Most groups have no attributes, and need neither the clock nor a lock.
        let Some(group) = group.filter(|group| !group.attributes.is_empty()) else { return Ok(unlimited) };
        let throttle = GroupThrottle::from_group(group, broker.clock.now());
        // A slave cannot know how much of the rate its master has used.
        if throttle.pause.is_some() || (throttle.rate.is_some() && broker.replication.is_slave()) {
            return Err(Instant::now() + MAX_RETRY_DELAY);
        }
        let Some(rate) = throttle.rate else { return Ok(unlimited) };
        let reader = ReaderId(BuildHasherDefault::<DefaultHasher>::default().hash_one(reader));
        let limiter = Arc::clone(broker.peers.rate_limiters.lock().entry(group.group_name.clone()).or_default());
        let brokers = broker.brokers_sharing_rates();
        let share = broker.peers.rate_shares.lock().share(&group.group_name, brokers, std::time::Instant::now());
        let granted = limiter.lock().acquire(reader, wanted, share * f64::from(rate), broker.clock.uptime());
        match granted {
            Ok(messages) => Ok(Self { messages, limiter: Some(limiter) }),
            Err(delay) => Err(Instant::now() + delay),
        }
    }

    pub(super) fn messages(&self) -> usize {
        self.messages
    }

    pub(super) fn consume(&mut self, delivered: usize) {
        self.messages = self.messages.saturating_sub(delivered);
    }
}

impl Drop for ReadPermit {
    fn drop(&mut self) {
        if let Some(limiter) = &self.limiter {
            limiter.lock().refund(self.messages);
        }
    }
}
