//! Logs the outage of a broker once, however many queues and background tasks retry meanwhile.

use std::fmt::Display;

use mq_protocol::ByteString;

use super::ClientInner;
use crate::error::{CallError, ClientError, RequestError};

impl ClientInner {
    pub(super) fn report_outage(&self, address: &ByteString, error: &impl Display) {
        tracing::debug!(%error, "a broker was not reached");
        // The client may have reconnected since the error, and then there is no outage to report.
        let is_down = !self.closed.is_cancelled() && self.pool.existing(address).is_none();
        if is_down && self.unreachable.lock().insert(address.clone()) {
            tracing::warn!(%error, "a broker is unreachable; the client keeps trying");
        }
    }

    /// Says whether the log has reported the outage of a master that the client still needs.
    pub(crate) fn has_outage(&self) -> bool {
        let masters = self.routes.addresses(false);
        !self.unreachable.lock().is_disjoint(&masters)
    }

    /// Records the failure of a request that will be retried. Returns true if it needs a warning of its own.
    pub(crate) fn record_failure(&self, error: impl Into<ClientError>) -> bool {
        let error = error.into();
        if let ClientError::Call(CallError::Request(request)) = &error
            && let RequestError::Connect { address, .. } | RequestError::ConnectionLost { address, .. } = request
        {
            self.report_outage(address, &error);
            return false;
        }
        self.failure_log.count().is_some()
    }
}
