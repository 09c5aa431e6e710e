//! Limits the number and the lifetime of connections that have not authenticated yet. Every port that needs
//! authentication uses it.

use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;

use crate::{AddressLimit, AddressPermit, LogThrottle};

/// A fleet behind one NAT reconnects at once.
const MAX_PER_ADDRESS: usize = 1024;
/// How long a client has for its first valid signature. Clients connect to a broker when they have a request.
pub const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Counts the connections of each address that have not authenticated yet.
pub struct UnauthenticatedConnections {
    limit: AddressLimit,
    timeout: Duration,
    rejections: LogThrottle,
}

/// Counts as one unauthenticated connection until it is dropped.
pub struct UnauthenticatedPermit {
    _counted: AddressPermit,
    /// When the connection is closed unless it has authenticated.
    pub deadline: Instant,
}

impl Default for UnauthenticatedConnections {
    fn default() -> Self {
        Self::new(MAX_PER_ADDRESS, AUTHENTICATION_TIMEOUT)
    }
}

impl UnauthenticatedConnections {
    /// An address gets `max_per_address` connections, and never more than 1,024. Each has `timeout` to authenticate.
    #[must_use]
    pub fn new(max_per_address: usize, timeout: Duration) -> Self {
        Self {
            limit: AddressLimit::new(max_per_address.min(MAX_PER_ADDRESS)),
            timeout,
            rejections: LogThrottle::default(),
        }
    }

    /// `None`: the address is at its limit, which is logged.
    #[must_use]
    pub fn admit(&self, address: IpAddr) -> Option<UnauthenticatedPermit> {
        let counted = self.limit.acquire(address);
        if counted.is_none()
            && let Some(suppressed) = self.rejections.count()
        {
            warn!(%address, suppressed, "connections are rejected: too many of this address have not authenticated");
        }
        counted.map(|counted| UnauthenticatedPermit { _counted: counted, deadline: Instant::now() + self.timeout })
    }
}
