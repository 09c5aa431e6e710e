//! One database of an inbox, and the choice among several. Each shard has its own inbox rows and horizons.

use std::{fmt, sync::Arc};

use mq_client::ReceivedMessage;
use tokio::sync::OnceCell;

use crate::database::{
    Database, DatabaseError, SdkPool, SdkPoolSize, SqlCommitError, TransactionPool, UserTransaction,
};
use crate::producer::{ProducerState, TxnProducer};

#[derive(Clone, Debug)]
pub(super) struct InboxShard<D: Database> {
    /// `None`: the database is not supported.
    pub(super) pool: Option<TransactionPool<D>>,
    /// Set once [`SdkPool::set_up`] has succeeded. Its probe of a pooler opens many connections, so it runs only once.
    is_set_up: Arc<OnceCell<()>>,
    /// The producer that sends what handlers publish. It lives as long as the consumer.
    pub(super) producer: Option<Arc<ProducerState>>,
}

impl<D: Database> InboxShard<D> {
    pub(super) fn new(database: &D) -> Self {
        Self { pool: SdkPool::new(database).ok().map(TransactionPool::new), is_set_up: Arc::default(), producer: None }
    }

    pub(super) fn for_producer(producer: &TxnProducer<D>) -> Self {
        Self {
            pool: Some(TransactionPool::new(producer.database().sibling(SdkPoolSize::Same))),
            is_set_up: Arc::new(OnceCell::new_with(Some(()))),
            producer: Some(producer.shared().clone()),
        }
    }

    pub(super) async fn set_up(&self) -> Result<(), DatabaseError> {
        self.is_set_up.get_or_try_init(|| async { self.database()?.set_up().await }).await?;
        Ok(())
    }

    pub(super) fn database(&self) -> Result<&SdkPool<D>, DatabaseError> {
        self.pool.as_ref().map(TransactionPool::database).ok_or(DatabaseError::Unsupported)
    }

    pub(super) async fn begin(&self) -> Result<UserTransaction<D>, DatabaseError> {
        let pool = self.pool.as_ref().ok_or(DatabaseError::Unsupported)?;
        Box::pin(pool.begin(&[])).await.map_err(SqlCommitError::into_error)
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
