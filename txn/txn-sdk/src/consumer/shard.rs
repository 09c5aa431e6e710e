//! One database of an inbox, and the choice among several. Each shard has its own inbox rows and horizons.

use std::{fmt, sync::Arc, time::Duration};

use mq_client::ReceivedMessage;

use crate::database::{Database, DatabaseError, SdkPool, UserTransaction};
use crate::producer::{ProducerState, TxnProducer};

const DEFAULT_HANDLER_TIMEOUT: Duration = Duration::from_secs(60);
/// The server waits this much longer than a handler may run, so that a slow handler ends with its own error.
const SERVER_TIMEOUT_MARGIN: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub(super) struct InboxShard {
    /// `None`: the database is not supported.
    pub(super) pool: Option<SdkPool>,
    /// The producer that sends what handlers publish. It lives as long as the consumer.
    pub(super) producer: Option<Arc<ProducerState>>,
    pub(super) handler_timeout: Duration,
}

impl InboxShard {
    pub(super) fn new(database: &impl Database) -> Self {
        Self { pool: SdkPool::new(database).ok(), producer: None, handler_timeout: DEFAULT_HANDLER_TIMEOUT }
    }

    pub(super) fn for_producer(producer: &TxnProducer<impl Database>) -> Self {
        Self {
            pool: Some(producer.pool().clone()),
            producer: Some(producer.shared().clone()),
            handler_timeout: DEFAULT_HANDLER_TIMEOUT,
        }
    }

    pub(super) fn pool(&self) -> Result<&SdkPool, DatabaseError> {
        self.pool.as_ref().ok_or(DatabaseError::Unsupported)
    }

    pub(super) fn server_timeout(&self) -> Duration {
        self.handler_timeout + SERVER_TIMEOUT_MARGIN
    }

    pub(super) async fn begin(&self) -> Result<UserTransaction, DatabaseError> {
        UserTransaction::begin_for_handler(self.pool()?, self.server_timeout()).await
    }
}

type ShardFunction = Arc<dyn Fn(&ReceivedMessage) -> Option<usize> + Send + Sync>;

/// Maps messages to shards. An inbox with one shard needs no function.
#[derive(Clone)]
pub(super) struct ShardRouter(pub(super) Option<ShardFunction>);

impl ShardRouter {
    /// Returns `None` if the function has panicked, or has chosen none of the `shards`.
    pub(super) fn route(&self, message: &ReceivedMessage, shards: usize) -> Option<usize> {
        match &self.0 {
            Some(choose) => mq_process::catch(|| choose(message)).ok()?.filter(|shard| *shard < shards),
            None => (shards == 1).then_some(0),
        }
    }
}

impl fmt::Debug for ShardRouter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ShardRouter(..)")
    }
}
