//! Why a producer or a relay was not built.

use std::time::Duration;

use mq_client::ClientError;

use crate::database::DatabaseError;

/// A broker parks a half message after this number of checks without a verdict (`transactionCheckMax`).
pub(crate) const MAX_CHECKS: u32 = 15;

/// Why a [`TxnProducer`](crate::TxnProducer) or a [`TxnRelay`](crate::TxnRelay) was not built.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BuildError {
    /// The markers could not be [opened](crate::MarkerStore::open).
    #[error(transparent)]
    Database(#[from] DatabaseError),
    /// The group, a topic or a name server's address is invalid, or credentials, permissions or TLS keep the producer out.
    #[error(transparent)]
    Client(#[from] Box<ClientError>),
    /// The builder was given no group or no topic.
    #[error("the builder needs a group and all topics: without them no broker can send checkbacks")]
    MissingGroupOrTopics,
    /// A relay could open none of its databases. The text is the error of the first.
    #[error("{0}")]
    NoDatabaseOpened(String),
    /// A background task panicked, so this relay stopped permanently.
    #[error(transparent)]
    TaskPanicked(#[from] mq_client::TaskPanicError),
    /// The list of shards is empty.
    #[error("a producer needs at least one shard")]
    InvalidShards,
    /// Two shards share one id, so a checkback could look for a marker in the wrong one.
    #[error(
        "the shards {first} and {second} have the same id in checkback_database: list each database once, and run \
         `mq outbox new-identity` on a shard that began as a copy"
    )]
    DuplicateDatabase {
        /// The index of one shard.
        first: usize,
        /// The index of the other.
        second: usize,
    },
    /// The broker would park the half message of a crashed transaction before a checkback may roll it back.
    #[error(
        "the deadline of {deadline:?} is longer than the broker's {MAX_CHECKS} checks take (one every {check_interval:?}), so crashed \
         transactions would be parked. Shorten the deadline, or pass the broker's transactionCheckInterval to check_interval"
    )]
    DeadlineOutlastsChecks {
        /// The builder's [`deadline`](crate::TxnProducerBuilder::deadline).
        deadline: Duration,
        /// The builder's [check interval](crate::TxnProducerBuilder::check_interval).
        check_interval: Duration,
    },
}
