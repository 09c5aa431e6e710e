//! The inbox: one row per message whose effect is in this database, written in the transaction of the effect. Handlers
//! run in `exactly_once`, and `run` connects to the brokers.

use std::{fmt, future::Future, marker::PhantomData, pin::Pin, sync::Arc, time::Duration};

use mq_client::{InboxStatus, ReceivedMessage};
use mq_protocol::ids::UnixMillis;

use super::{
    identity::{DedupeKey, InboxLookupKeys, InboxMatch},
    shard::{InboxShard, ShardRouter},
};
use crate::database::{Database, DatabaseError, IsolationLevel, SdkPool, SqlTransactionPurpose};
use crate::inbox::{DEFAULT_DELETE_DELAY, DEFAULT_RETENTION, InboxCleaner};
use crate::metrics::TxnCounters;
use crate::producer::TxnProducer;
use crate::schema;
use crate::tables::{GroupId, inbox};

/// The cap of [`Inbox::handler_timeout`].
const LONGEST_HANDLER_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// How long [`InboxReader::lookup`] waits for a lock.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Why the inbox could not decide whether a message is new. The handler does not run.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InboxError {
    /// The inbox table could not be read or written.
    #[error(transparent)]
    Database(#[from] DatabaseError),
    /// The message's key is empty, or the function of [`DedupeKey::by`] returned `None`.
    #[error("the message has neither a unique id nor a key, so the inbox cannot recognise it when it comes again")]
    NoKey,
    /// The function of [`Inbox::shard_by`] returned `None` or too large an index, or it panicked.
    #[error(
        "the message has no shard: the function of Inbox::shard_by must return the index of one of the inbox's databases"
    )]
    NoShard,
    /// The inbox uses [`DedupeKey::Business`], and the message carries more than one key.
    #[error("the message has several KEYS: choose one of them with DedupeKey::by")]
    SeveralKeys,
    /// The inbox row was not inserted although no other row uses its key. Either somebody changed the durability of the
    /// database meanwhile, or a trigger prevents the row.
    #[error("the message's row was not written to the inbox, and there is no earlier one")]
    NotWritten,
    /// The message is older than what the inbox remembers, so it may be a duplicate.
    #[error(
        "the message is older than the inbox's horizon (born_ms {}, horizon_ms {}), so it may have had its effect: to handle \
         it anyway, set allow_until_ms in checkback_inbox_horizon for the subscription_id {subscription_id}",
        .born.0, .horizon.0
    )]
    TooOld {
        /// The key of the group and topic in `checkback_inbox_horizon`.
        subscription_id: i64,
        /// When the message was sent, plus its delay.
        born: UnixMillis,
        /// The rows of messages that were sent before this time may have been deleted.
        horizon: UnixMillis,
    },
    /// The message's id does not fit into an inbox row.
    #[error("the message's id and fingerprint take {bytes} bytes, the limit is {limit}")]
    IdTooLong {
        /// Their length.
        bytes: usize,
        /// The largest length, in bytes.
        limit: usize,
    },
}

/// How long a description of an effect may take.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Describes the effect of a message that was handled.
#[derive(Clone)]
struct EffectDescriber(Arc<dyn Fn(ReceivedMessage) -> DescriptionFuture + Send + Sync>);

type DescriptionFuture = Pin<Box<dyn Future<Output = Option<String>> + Send>>;

impl fmt::Debug for EffectDescriber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("EffectDescriber(..)")
    }
}

/// Remembers in `D` which messages took effect there.
#[derive(Clone, Debug)]
pub struct Inbox<D: Database> {
    pub(super) shards: Vec<InboxShard>,
    pub(super) router: ShardRouter,
    key: DedupeKey,
    retention: Duration,
    delete_delay: Duration,
    describe: Option<EffectDescriber>,
    database: PhantomData<D>,
}

impl<D: Database> Inbox<D> {
    /// Makes an inbox in this database. It recognises messages by [`DedupeKey::Message`] and remembers them for seven days.
    /// It does not connect yet.
    pub fn new(database: D) -> Self {
        Self::with_shards([database])
    }

    /// Makes an inbox in each of these databases. [`Inbox::shard_by`] chooses one for each message.
    pub fn with_shards(databases: impl IntoIterator<Item = D>) -> Self {
        Self::from_shards(databases.into_iter().map(|database| InboxShard::new(&database)).collect())
    }

    fn from_shards(shards: Vec<InboxShard>) -> Self {
        Self {
            shards,
            router: ShardRouter(None),
            key: DedupeKey::default(),
            retention: DEFAULT_RETENTION,
            delete_delay: DEFAULT_DELETE_DELAY,
            describe: None,
            database: PhantomData,
        }
    }

    /// Makes an inbox in the database of `producer`, so that handlers can [publish](crate::Transaction::publish)
    /// messages through that producer. Shut the producer down after the consumer.
    ///
    /// A producer with several shards gives the inbox the same shards, so call [`Inbox::shard_by`], too.
    pub fn for_producer(producer: &TxnProducer<D>) -> Self {
        if producer.needs_shard() {
            Self::from_shards(producer.shards().iter().map(InboxShard::for_producer).collect())
        } else {
            Self::from_shards(vec![InboxShard::for_producer(producer)])
        }
    }

    /// Sets the function that returns the index of a message's shard. The handler's transaction begins in that database. A
    /// message [without a shard](InboxError::NoShard) fails, and uses a retry.
    ///
    /// The function must return the same shard for every delivery of a message, because only the shard with the inbox
    /// row recognises a duplicate. The same holds for messages that share a [business key](DedupeKey::Business).
    #[must_use]
    pub fn shard_by(mut self, choose: impl Fn(&ReceivedMessage) -> Option<usize> + Send + Sync + 'static) -> Self {
        self.router = ShardRouter(Some(Arc::new(choose)));
        self
    }

    /// Sets the isolation level of the handlers' transactions. The default is that of the pool's connections. SQLite is always
    /// serializable. At every level, a transaction runs again up to 20 times after a serialization failure or a deadlock.
    ///
    /// The inbox finds the database's code among the sources of the handler's error. sea-orm's `TransactionError<E>`
    /// hides that code unless `E` is `DbErr` or `anyhow::Error`.
    #[must_use]
    pub fn isolation(mut self, level: IsolationLevel) -> Self {
        for pool in self.shards.iter_mut().filter_map(|shard| shard.pool.as_mut()) {
            pool.isolation = Some(level);
        }
        self
    }

    /// Sets how long one call of a handler may take. The default is a minute, and more than a day counts as a day. A handler that
    /// exceeds it is dropped, its transaction is rolled back, and its message is [retried](crate::Consumer::max_retries).
    ///
    /// A server also ends the transaction if it has been idle for ten seconds more, for example because this host has vanished.
    #[must_use]
    pub fn handler_timeout(mut self, timeout: Duration) -> Self {
        for shard in &mut self.shards {
            shard.handler_timeout = timeout.min(LONGEST_HANDLER_TIMEOUT);
        }
        self
    }

    /// Sets what makes two deliveries the same message. By default this is the unique id and the content. With a [business
    /// key](DedupeKey::Business) only the first message of each key takes effect. The others are counted
    /// (`inbox_key_taken_total`), logged and shown by `mq explain`.
    #[must_use]
    pub fn dedupe_by(mut self, key: DedupeKey) -> Self {
        self.key = key;
        self
    }

    /// Sets how long the inbox remembers a message at least. Use more than twice the broker's `fileReservedTime`. A delay from
    /// the commit does not count as age. Less than a day counts as a day. A message that the inbox may have forgotten is
    /// [rejected](InboxError::TooOld).
    #[must_use]
    pub fn retention(mut self, retention: Duration) -> Self {
        self.retention = retention;
        self
    }

    /// Sets how long a clean-up waits between raising the horizon and deleting rows. The default is a minute. It must exceed
    /// the time from the start of a delivery's transaction to the insert of its row. Otherwise, on PostgreSQL with REPEATABLE
    /// READ or SERIALIZABLE, a duplicate could miss both the row and the new horizon. Use zero only in tests.
    #[must_use]
    pub fn delete_delay(mut self, delay: Duration) -> Self {
        self.delete_delay = delay;
        self
    }

    /// Describes effects for `mq explain`, for example as `a red packet of 88`. The function gets a message whose effect is
    /// committed, and reads your rows. `None` adds nothing.
    #[must_use]
    pub fn described_by<F, A>(mut self, describe: F) -> Self
    where
        F: Fn(ReceivedMessage) -> A + Send + Sync + 'static,
        A: Future<Output = Option<String>> + Send + 'static,
    {
        self.describe = Some(EffectDescriber(Arc::new(move |message| Box::pin(describe(message)))));
        self
    }

    /// Creates or migrates the tables; rejects a database whose commits would not survive a power cut.
    ///
    /// # Errors
    ///
    /// * [`DatabaseError::NotDurable`]: a setting of the database lets it lose commits.
    /// * [`DatabaseError::NotWal`]: SQLite cannot switch to WAL mode, for example because it is in memory.
    /// * [`DatabaseError::Unsupported`]: a connection of sea-orm is of another kind than the enabled features.
    /// * [`DatabaseError::UnsupportedServer`]: the server only speaks MySQL's protocol.
    /// * [`DatabaseError::SchemaLocked`]: another instance has been migrating for ten seconds.
    /// * [`DatabaseError::MigrationRequired`]: tables are missing or too old, and the user may not create them.
    /// * [`DatabaseError::UnsafePooler`]: a pooler in front of PostgreSQL could mix up statements.
    /// * [`DatabaseError::InvalidShards`]: the inbox was given no database, or several without [`Inbox::shard_by`].
    /// * The driver's error: the database cannot be reached, or the user may not read the tables.
    pub async fn prepare(&self) -> Result<(), DatabaseError> {
        if self.shards.is_empty() || (self.shards.len() > 1 && self.router.0.is_none()) {
            return Err(DatabaseError::InvalidShards(self.shards.len()));
        }
        for shard in &self.shards {
            Box::pin(schema::prepare(shard.pool()?)).await?;
        }
        Ok(())
    }

    /// Prepares the tables, and stores the group's retention.
    pub(super) async fn prepare_group(&self, group: &str) -> Result<(), DatabaseError> {
        self.prepare().await?;
        for pool in self.pools(schema::LOCK_TIMEOUT)? {
            // A usual start writes nothing, so it waits for no lock and no standby.
            let stored = inbox::select_retentions(&mut pool.reader()).await?.remove(&GroupId::of(group));
            if stored.unwrap_or(DEFAULT_RETENTION) != self.retention {
                inbox::set_retention(&mut pool.writer(), group, self.retention).await?;
            }
        }
        Ok(())
    }

    fn pools(&self, lock_timeout: Duration) -> Result<Vec<SdkPool>, DatabaseError> {
        self.shards.iter().map(|shard| Ok(shard.pool()?.with_lock_timeout(lock_timeout))).collect()
    }

    pub(super) fn lookup_keys(&self, group: &str, message: &ReceivedMessage) -> Result<InboxLookupKeys, InboxError> {
        InboxLookupKeys::new(group, message, &self.key)
    }

    /// Returns a handle that says whether a message took effect. It uses the reserved connections. `mq explain` asks a
    /// running consumer in this way.
    ///
    /// # Errors
    ///
    /// [`DatabaseError::Unsupported`] if a connection of sea-orm is of another kind than the enabled features. It does
    /// not connect yet, so it returns no other errors.
    pub fn reader(&self, group: impl Into<String>) -> Result<InboxReader, DatabaseError> {
        Ok(InboxReader {
            pools: self.pools(LOOKUP_TIMEOUT)?,
            router: self.router.clone(),
            key: self.key.clone(),
            group: group.into(),
            describe: self.describe.clone(),
        })
    }

    pub(super) fn cleaners(
        &self,
        group: &str,
        counters: &TxnCounters,
        brokers: &mq_client::ClientOptions,
    ) -> Result<Vec<InboxCleaner>, DatabaseError> {
        let cleaner = |pool| InboxCleaner {
            pool,
            groups: vec![GroupId::of(group)],
            retention: Some(self.retention),
            delete_delay: self.delete_delay,
            lag: counters.add_cleaner(),
            brokers: brokers.clone(),
            listings: parking_lot::Mutex::default(),
        };
        Ok(self.pools(SdkPool::DEFAULT_LOCK_TIMEOUT)?.into_iter().map(cleaner).collect())
    }
}

/// Says whether messages took effect. Made by [`Inbox::reader`].
#[derive(Clone, Debug)]
pub struct InboxReader {
    pools: Vec<SdkPool>,
    router: ShardRouter,
    key: DedupeKey,
    group: String,
    describe: Option<EffectDescriber>,
}

impl InboxReader {
    /// Says whether the effect of `message` is committed in the inbox's database.
    pub async fn lookup(&self, message: &ReceivedMessage) -> InboxStatus {
        let unknown = |error: InboxError| InboxStatus::Unknown { reason: error.to_string() };
        let result = self.row(message).await.unwrap_or_else(unknown);
        match (result, &self.describe) {
            (InboxStatus::Done { key, at, .. }, Some(EffectDescriber(describe))) => {
                // Without the description, the result still says that the effect is committed.
                let effect = tokio::time::timeout(DESCRIBE_TIMEOUT, describe(message.clone())).await.ok().flatten();
                InboxStatus::Done { key, at, effect }
            }
            (result, _) => result,
        }
    }

    async fn row(&self, message: &ReceivedMessage) -> Result<InboxStatus, InboxError> {
        let identity = InboxLookupKeys::new(&self.group, message, &self.key)?;
        let pool = &self.pools[self.router.route(message, self.pools.len()).ok_or(InboxError::NoShard)?];
        let mut tx = pool.begin(SqlTransactionPurpose::Read).await?;
        let barrier = pool.fresh_barrier(&mut tx).await?;
        let rows = inbox::select(&mut tx, identity.row()).await?;
        tx.rollback().await?;
        barrier.confirm().await?;
        Ok(match identity.find_match(&rows, false) {
            Some(InboxMatch::SameMessage { key, at, .. }) => InboxStatus::Done { key, at, effect: None },
            Some(InboxMatch::OtherMessage { key, at, by, .. }) => InboxStatus::KeyTaken { key, at, by },
            None => InboxStatus::NotThere { key: identity.key() },
        })
    }
}
