//! The interface between what all consumers share and what depends on their guarantee.

use mq_client::{PushConsumerBuilder, ReceivedMessage};
use tokio_util::sync::CancellationToken;

use super::{AtLeastOnce, ConsumerCounters, HandlerError, Handlers, Inbox, InboxError, identity::InboxMatch};
use crate::database::{Database, DatabaseError};
use crate::producer::CommitError;

/// The guarantee of a [`Consumer`](super::Consumer): exactly once with an [`Inbox`], or [`AtLeastOnce`]. The trait is sealed.
#[allow(async_fn_in_trait, reason = "Send is inferred where the consumer is spawned, from the concrete handlers")]
pub trait DeliveryMode: sealed::Sealed + Sized {
    /// What a handler gets besides its messages.
    #[doc(hidden)]
    type Context;
    /// Names what is unavailable in the log line of an outage.
    #[doc(hidden)]
    const DEPENDENCY: &'static str;

    /// Runs once, before the consumer joins its group. Background tasks end with `stopped`.
    #[doc(hidden)]
    async fn start(&self, _group: &str, _: ConsumerCounters, _stopped: CancellationToken) -> Result<(), DatabaseError> {
        Ok(())
    }

    #[doc(hidden)]
    fn shard_count(&self) -> usize {
        1
    }

    /// Returns the index of the message's shard, if it has one.
    #[doc(hidden)]
    fn shard_of(&self, _: &ReceivedMessage) -> Option<usize> {
        Some(0)
    }

    /// Runs each time the consumer joins its group.
    #[doc(hidden)]
    fn configure(&self, _group: &str, client: PushConsumerBuilder) -> Result<PushConsumerBuilder, DatabaseError> {
        Ok(client)
    }

    /// Passes a batch to the handler at `position`. Returns for each message why it was skipped, or `None` if it was handled.
    #[doc(hidden)]
    async fn process<H: Handlers<Self>>(
        &self,
        group: &str,
        handlers: &H,
        position: usize,
        shard: usize,
        batch: &[&ReceivedMessage],
    ) -> Result<Vec<Option<InboxMatch>>, DeliveryError>;
}

mod sealed {
    pub trait Sealed {}
    impl<D: super::Database> Sealed for super::Inbox<D> {}
    impl Sealed for super::AtLeastOnce {}
}

#[doc(hidden)]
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
