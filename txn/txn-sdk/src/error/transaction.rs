//! Why a transaction did not begin, publish or commit.

use std::time::Duration;

use mq_client::MAX_PARTS;

use crate::database::{DatabaseError, SqlCommitError};
use crate::id::TransactionId;

/// Calls of `publish` in one transaction. Each adds a row to the commit, and a half message that waits for it.
pub(crate) const MAX_PUBLICATIONS: usize = 1000;

/// Why [`Transaction::commit`](crate::Transaction::commit) did not report a commit.
///
/// It does not convert into [`TxnError`], because its two cases need different responses: after one of them a retry is
/// safe, and after the other it may pay twice. Its text includes the cause, which is a field and not a `source`.
#[derive(Debug, thiserror::Error)]
pub enum CommitError {
    /// There are no rows and no messages.
    #[error("the transaction was rolled back: {0}")]
    RolledBack(TxnError),
    /// The transaction may have committed.
    #[error(transparent)]
    InDoubt(InDoubtError),
}

/// The transaction may have committed. Do not tell the user "failed", and do not simply try again. Look at your rows first.
///
/// Usually the database did not say whether it committed, or its synchronous standby did not confirm the commit. A checkback
/// then reads what really happened, and the messages follow the rows.
///
/// The cause [`DatabaseError::TransactionEnded`] is different: the transaction had ended before its commit, and rows may be
/// committed without their messages, which a checkback cancels.
#[derive(Debug, thiserror::Error)]
#[error("the transaction is in doubt and may have committed, so look at its rows before a retry: {cause}")]
pub struct InDoubtError {
    /// The keys of its marker rows.
    pub transaction_ids: Vec<TransactionId>,
    /// The error of the commit.
    pub cause: DatabaseError,
}

/// Why a transaction did not begin, did not take a message, or was rolled back. The message will not be published.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TxnError {
    /// [`TxnProducer::shutdown`](crate::TxnProducer::shutdown) was called.
    #[error("this producer is shutting down")]
    ShuttingDown,
    /// A background task panicked, so this producer stopped permanently.
    #[error(transparent)]
    TaskPanicked(#[from] mq_client::TaskPanicError),
    /// This topic is not among the builder's [`topics`](crate::TxnProducerBuilder::topics).
    #[error(
        "the producer's builder was not given topic {0}: add it to .topics, so that its brokers can send checkbacks"
    )]
    UnknownTopic(String),
    /// The message is invalid, or no broker took its half message.
    #[error("the half message was not accepted: {0}")]
    HalfRejected(Box<mq_client::SendError>),
    /// A broker may hold the half message: its response timed out, or it had stored the message but not safely yet.
    /// The checkback finds no marker and rolls the half message back.
    #[error("it is not known whether the broker stored the half message: {0}")]
    HalfUnknown(Box<mq_client::SendError>),
    /// No broker acknowledged the half message within the [send timeout](crate::TxnProducerBuilder::send_timeout), or the
    /// brokers have acknowledged none for that long. The transaction does not hold its locks for longer.
    #[error("no broker has acknowledged a half message for {0:?}")]
    HalfTimeout(Duration),
    /// The marker came so late that a checkback had rolled the message back already.
    #[error("the transaction took longer than the deadline, and a checkback has rolled it back")]
    Fenced,
    /// This property changes how the broker treats the transaction. Leave it out when you copy the properties of another
    /// message.
    #[error(
        "the property {property} is reserved, because it changes how the broker treats the transaction: leave it out"
    )]
    Reserved {
        /// The name of the property.
        property: &'static str,
    },
    /// The message needs something that this cluster does not offer. Apache RocketMQ offers none of these. The message was
    /// not sent.
    #[error("property {property} needs a broker that offers {capability}, and {broker} does not offer it")]
    Unsupported {
        /// The property of the message.
        property: &'static str,
        /// The capability that the property needs.
        capability: &'static str,
        /// The address of the broker that lacks it.
        broker: String,
    },
    /// A set contains no message, or more than 32.
    #[error("a set takes 1 to {MAX_PARTS} messages, not {messages}")]
    MessageCount {
        /// The number of messages.
        messages: usize,
    },
    /// [`Transaction::publish`](crate::Transaction::publish) had failed with this error, and the caller went on to commit.
    #[error("an earlier publish in this transaction has failed: {0}")]
    PublishFailed(String),
    /// `publish` was called more than 1,000 times in one transaction.
    #[error("a transaction can publish {MAX_PUBLICATIONS} times: split it")]
    TooManyPublications,
    /// [`TxnProducer::publish_in`](crate::TxnProducer::publish_in) got a connection without an open transaction.
    #[error(
        "the connection has no open transaction: it was never begun, or the database has rolled it back after an error"
    )]
    NoTransaction,
    /// [`TxnProducer::publish_in`](crate::TxnProducer::publish_in) got a transaction on a database where this producer would not
    /// find the marker.
    #[error("the transaction is not on this producer's database: pass all its databases to the builder's .shards")]
    OtherDatabase,
    /// The producer uses several shards, and the caller chose none for the transaction.
    #[error("this producer has several shards: choose one with producer.shard(index)")]
    ShardRequired,
    /// [`TxnProducer::shard`](crate::TxnProducer::shard) got an index that is too large.
    #[error("there is no shard {index}: the producer has {shards}, and the first has the index 0")]
    UnknownShard {
        /// The index that was asked for.
        index: usize,
        /// The number of shards.
        shards: usize,
    },
    /// A producer with a [custom checker](crate::CustomChecker) got a message in commit order.
    #[error("the commit order comes from a database: build the producer with .database, or leave out in_commit_order")]
    OrderNeedsDatabase,
    /// The messages of a set need one broker, and their order keys or topics are on different ones.
    #[error(
        "order key {key:?} of topic {topic} cannot be on the same broker as the rest of its set: call publish once \
         for each message"
    )]
    SetAcrossBrokers {
        /// The topic of the key.
        topic: String,
        /// The order key.
        key: String,
    },
    /// Another program wrote an invalid row to `checkback_order`.
    #[error(
        "order key {key:?} of topic {topic} has an invalid last_tx_id or home in checkback_order: delete its row once \
         its messages are consumed"
    )]
    UnreadableOrderRow {
        /// The topic of the key.
        topic: String,
        /// The order key.
        key: String,
    },
    /// A handler publishes, and its inbox was not made with [`Inbox::for_producer`](crate::Inbox::for_producer).
    #[error(
        "this inbox has no producer, so the handler cannot publish: make the inbox with Inbox::for_producer(&producer)"
    )]
    NoProducer,
    /// The producer uses the [outbox](crate::TxnProducerBuilder::outbox), and the message needs half messages.
    #[error("the outbox does not support {feature}: leave that out, or build the producer without .outbox()")]
    NotInOutbox {
        /// What the message needs, such as a set.
        feature: &'static str,
    },
    /// The group orders this topic through the outbox, so a half message could overtake a waiting row of its key.
    #[error(
        "the producer group orders topic {topic} through the outbox, so a half message could overtake a waiting row: build \
         the producer with .outbox(), or stop the outbox's writers and run `mq outbox switch-topic`"
    )]
    TopicUsesOutbox {
        /// The topic of the message.
        topic: String,
    },
    /// The transaction could not begin or lock an order key, or its marker or outbox row could not be written.
    #[error(transparent)]
    Database(DatabaseError),
    /// The database rejected the commit, for example because of a deferred constraint or a serialization failure.
    #[error("the database rejected the commit: {0}")]
    CommitRejected(DatabaseError),
}

impl From<SqlCommitError> for TxnError {
    fn from(error: SqlCommitError) -> Self {
        match error {
            SqlCommitError::Fenced(_) => Self::Fenced,
            other => Self::Database(other.into()),
        }
    }
}
