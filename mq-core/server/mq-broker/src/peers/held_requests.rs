//! All requests that wait for a message.

use mq_store::MessageArrival;
use tokio_util::sync::CancellationToken;

use crate::config::PopConfig;
use crate::peers::connection::ConnectionId;
use crate::peers::held_pops::HeldPops;
use crate::peers::held_pulls::HeldPulls;

pub(crate) struct HeldRequests {
    pub(crate) pulls: HeldPulls,
    pub(crate) pops: HeldPops,
    /// Cancelled when the broker's permits are revoked. It ends the polls that tasks await, which would delay the stop.
    pub(crate) revoked: CancellationToken,
}

impl HeldRequests {
    pub(crate) fn new(config: &PopConfig) -> Self {
        Self {
            pulls: HeldPulls::default(),
            pops: HeldPops::new(config.polling_size, config.max_polling_size),
            revoked: CancellationToken::new(),
        }
    }

    /// Wakes requests for messages that became visible.
    pub(crate) fn arrived(&self, arrivals: &[MessageArrival]) {
        self.pops.arrived(arrivals);
        self.pulls.arrived(arrivals);
    }

    /// Removes the requests of a closed connection.
    pub(crate) fn forget(&self, connection: ConnectionId) {
        self.pulls.forget(connection);
        self.pops.forget(connection);
    }

    /// Wakes requests whose wait has ended, for as long as this is polled.
    pub(crate) async fn expire(&self) {
        tokio::join!(self.pulls.expire(), self.pops.expire());
    }
}
