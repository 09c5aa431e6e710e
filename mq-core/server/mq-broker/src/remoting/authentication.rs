//! The limits of a connection that has not authenticated yet, or keeps failing to. They hold through all changes of
//! role. The service verifies the signatures.

use mq_auth::MAX_FAILURES_PER_CONNECTION;
use mq_net::{FrameReader, UnauthenticatedPermit};
use tokio::time::Instant;

/// What a connection has proved so far.
pub(super) struct ClientAuthentication {
    /// True if the client has a node certificate. For a forwarded client, the forwarding replica has verified that.
    pub(super) is_node: bool,
    /// `None`: the client has authenticated, or does not have to.
    pending: Option<UnauthenticatedPermit>,
    failures: u32,
}

impl ClientAuthentication {
    pub(super) fn new(is_node: bool, permit: Option<UnauthenticatedPermit>) -> Self {
        Self { is_node, pending: if is_node { None } else { permit }, failures: 0 }
    }

    /// Returns when the client has to have authenticated. `None`: it has, or does not have to.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.pending.as_ref().map(|permit| permit.deadline)
    }

    /// Notes the outcome of a request's authentication. The first success lifts the limits of the connection's `reader`.
    pub(super) fn record(&mut self, has_succeeded: bool, reader: &mut FrameReader) {
        if !has_succeeded {
            self.failures = self.failures.saturating_add(1);
        } else if self.pending.take().is_some() {
            reader.set_authenticated(true);
        }
    }

    pub(super) fn has_failed_too_often(&self) -> bool {
        self.failures >= MAX_FAILURES_PER_CONNECTION
    }

    /// Returns true if the connection has to be closed.
    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        self.has_failed_too_often() || self.deadline().is_some_and(|deadline| now >= deadline)
    }
}
