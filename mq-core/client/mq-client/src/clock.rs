//! Reads this machine's clock, for the timestamps of messages and traces.

use std::time::{SystemTime, UNIX_EPOCH};

use mq_protocol::ids::UnixMillis;

/// Returns the time of this machine's clock.
#[must_use]
pub fn now() -> UnixMillis {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    UnixMillis(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}
