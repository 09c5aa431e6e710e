//! Enforces the quotas of users on one broker: messages and bytes a second, and connections.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mq_protocol::body::Quotas;
use parking_lot::Mutex;

use super::table::MAX_USERS;
use super::user::User;

/// An idle user may send the quota of this time at once.
const BURST: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the user's quota of {limit} {unit} is exceeded: retry later, or ask an operator to raise it")]
pub struct QuotaExceeded {
    pub limit: u64,
    pub unit: &'static str,
}

/// Counts as one connection of a user until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct ConnectionPermit {
    _connection: Arc<()>,
}

#[derive(Debug, Default)]
pub struct QuotaLimiter {
    usage: Mutex<HashMap<Arc<str>, Usage>>,
}

#[derive(Debug, Default)]
struct Usage {
    /// The quotas under which the two times were computed.
    quotas: Quotas,
    /// When the messages so far would have been sent at exactly the quota's rate.
    messages_due: Option<Instant>,
    bytes_due: Option<Instant>,
    /// Each permit holds a clone.
    connections: Arc<()>,
}

impl QuotaLimiter {
    /// Counts a send, or rejects it without counting. A user without rate quotas costs no lock and no call of `now`.
    ///
    /// A send of any size passes while some quota is left. Later sends then wait until the average is within the quota.
    pub fn admit_send(
        &self,
        user: &User,
        messages: u64,
        bytes: u64,
        now: impl FnOnce() -> Instant,
    ) -> Result<(), QuotaExceeded> {
        let quotas = user.quotas();
        if quotas.messages_per_second.is_none() && quotas.bytes_per_second.is_none() {
            return Ok(());
        }
        let now = now();
        self.with_usage(user, |usage| {
            if usage.quotas != quotas {
                usage.quotas = quotas;
                usage.messages_due = None;
                usage.bytes_due = None;
            }
            let messages_due =
                charge(usage.messages_due, messages, quotas.messages_per_second, "messages a second", now)?;
            usage.bytes_due = charge(usage.bytes_due, bytes, quotas.bytes_per_second, "bytes a second", now)?;
            usage.messages_due = messages_due;
            Ok(())
        })
    }

    /// Counts a connection that has authenticated as `user`.
    pub fn admit_connection(&self, user: &User) -> Result<ConnectionPermit, QuotaExceeded> {
        self.with_usage(user, |usage| match user.quotas().connections {
            Some(limit) if Arc::strong_count(&usage.connections) as u64 > limit => {
                Err(QuotaExceeded { limit, unit: "connections" })
            }
            _ => Ok(ConnectionPermit { _connection: Arc::clone(&usage.connections) }),
        })
    }

    fn with_usage<T>(&self, user: &User, then: impl FnOnce(&mut Usage) -> T) -> T {
        let mut usage = self.usage.lock();
        // Only deleted users can fill the map.
        if usage.len() >= 2 * MAX_USERS {
            usage.retain(|_, usage| Arc::strong_count(&usage.connections) > 1);
        }
        then(usage.entry(Arc::clone(user.name())).or_default())
    }
}

/// Returns the due time after `amount` more.
fn charge(
    due: Option<Instant>,
    amount: u64,
    limit: Option<u64>,
    unit: &'static str,
    now: Instant,
) -> Result<Option<Instant>, QuotaExceeded> {
    let Some(limit) = limit else { return Ok(None) };
    let due = due.map_or(now, |due| due.max(now));
    if due >= now + BURST {
        return Err(QuotaExceeded { limit, unit });
    }
    let cost_ns = amount.saturating_mul(1_000_000_000).div_ceil(limit);
    Ok(Some(due + Duration::from_nanos(cost_ns)))
}
