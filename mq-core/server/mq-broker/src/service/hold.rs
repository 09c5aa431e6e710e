//! Lets a task, such as a gRPC call, await a pop that is held as a long poll. A remoting session does not need this,
//! because its woken polls arrive through its connection.

use std::sync::Arc;

use tokio::sync::oneshot::Receiver;

use crate::broker::Broker;
use crate::error::BrokerError;
use crate::peers::held_pops::{PendingPop, PopRequest};
use crate::peers::long_polls::LongPollId;

/// A long-polling pop that a task awaits. Dropping it cancels the poll, so that a disconnected client does not count
/// toward the limits of held polls.
pub(super) struct AwaitedPop {
    pub(super) broker: Arc<Broker>,
    /// `None`: the pop is no longer held.
    pub(super) held: Option<(PopRequest, LongPollId)>,
    pub(super) receiver: Receiver<Box<PendingPop>>,
}

impl AwaitedPop {
    pub(super) async fn woken(&mut self) -> Result<PendingPop, BrokerError> {
        let Self { broker, held, receiver } = self;
        let poll = tokio::select! {
            biased;
            () = broker.peers.held.revoked.cancelled() => return Err(BrokerError::stops_serving()),
            poll = receiver => poll.map_err(|_| BrokerError::connection_closed())?,
        };
        *held = None;
        Ok(*poll)
    }
}

impl Drop for AwaitedPop {
    fn drop(&mut self) {
        if let Some((request, id)) = self.held.take() {
            self.broker.peers.held.pops.cancel(&request, id);
        }
    }
}
