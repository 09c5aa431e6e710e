//! The interface between what all consumers share and what depends on their guarantee.

use mq_client::{PushConsumerBuilder, ReceivedMessage};
use tokio_util::sync::CancellationToken;

use super::{AtLeastOnce, BoxedHandler, ConsumerCounters, HandlerError, Inbox, InboxError, identity::InboxMatch};
use crate::database::{Database, DatabaseError};
use crate::error::CommitError;

/// The guarantee of a [`Consumer`](super::Consumer): exactly once with an [`Inbox`], or [`AtLeastOnce`]. The trait is sealed.
pub trait DeliveryMode: DeliveryBackend {}
impl<D: Database> DeliveryMode for Inbox<D> {}
impl DeliveryMode for AtLeastOnce {}

pub trait DeliveryBackend: Send + Sync + 'static {
    /// What a handler gets besides its messages.
    type Context: Send + 'static;
    /// Names what is unavailable in the log line of an outage.
    const DEPENDENCY: &'static str;

    /// Runs once, before the consumer joins its group. Background tasks end with `stopped`.
    fn start(
        &self,
        _group: &str,
        _: ConsumerCounters,
        _brokers: mq_client::ClientOptions,
        _stopped: CancellationToken,
    ) -> impl Future<Output = Result<(), DatabaseError>> + Send {
        std::future::ready(Ok(()))
    }

    fn shard_count(&self) -> usize {
        1
    }

    /// Returns the index of the message's shard, if it has one.
    fn shard_of(&self, _: &ReceivedMessage) -> Option<usize> {
        Some(0)
    }

    /// Runs each time the consumer joins its group.
    fn configure(&self, _group: &str, client: PushConsumerBuilder) -> Result<PushConsumerBuilder, DatabaseError> {
        Ok(client)
    }

    /// Passes a batch to its handler. Returns for each message why it was skipped, or `None` if it was handled.
    fn process(
        &self,
        group: &str,
        handler: &BoxedHandler<Self::Context>,
        shard: usize,
        batch: &[&ReceivedMessage],
    ) -> impl Future<Output = Result<Vec<Option<InboxMatch>>, DeliveryError>> + Send;
}

#[derive(Debug, thiserror::Error)]
pub enum DeliveryError {
    #[error(transparent)]
    Inbox(#[from] InboxError),
    #[error("{error}")]
    Handler { error: HandlerError, lost_connection: bool },
    /// If the transaction did commit, the next attempt finds its inbox rows.
    #[error("{error}")]
    Commit { error: CommitError, lost_connection: bool },
    /// The handler has failed because something that it calls is unavailable.
    #[error(transparent)]
    Outage(HandlerError),
    #[error("shard {0} fails its health checks")]
    ShardDown(usize),
    #[error("the handler panicked")]
    Panic,
}

impl DeliveryError {
    pub(super) fn has_lost_connection(&self) -> bool {
        matches!(self, Self::Handler { lost_connection: true, .. } | Self::Commit { lost_connection: true, .. })
    }
}
