//! Collects the options of a transactional producer, validates them, and builds the producer.

use std::{future::Future, sync::Arc, time::Duration};

use mq_client::{CheckResponse, SecurityOptions};

use super::{
    TxnProducer,
    connection::{ConnectionOptions, ShardSource},
    custom_checker::CustomChecker,
    shards::{self, ShardedChecker},
    tasks,
};
use crate::database::Database;
use crate::error::{BuildError, MAX_CHECKS};
use crate::half::{DEFAULT_SEND_TIMEOUT, checkback::CheckRequest};
use crate::marker::{MarkerOptions, MarkerStore};
use crate::outbox::PublishMode;

/// A builder that does not know yet who responds to checkbacks: [`TxnProducerBuilder::database`] or
/// [`TxnProducerBuilder::checker`] says so.
#[derive(Debug)]
pub struct NoChecker;

/// Configures a [`TxnProducer`]. It needs a group, the topics, and the source `S` of the responses to checkbacks.
#[must_use]
pub struct TxnProducerBuilder<S> {
    connection: ConnectionOptions,
    options: MarkerOptions,
    check_interval: Duration,
    /// One for each shard.
    sources: Vec<S>,
}

impl TxnProducerBuilder<NoChecker> {
    pub(super) fn new(name_servers: String) -> Self {
        let connection = ConnectionOptions {
            name_servers,
            security: None,
            group: String::new(),
            topics: Vec::new(),
            send_timeout: DEFAULT_SEND_TIMEOUT,
            mode: PublishMode::HalfMessages,
        };
        Self {
            connection,
            options: MarkerOptions::default(),
            check_interval: Duration::from_secs(30),
            sources: Vec::new(),
        }
    }

    /// Ties messages to transactions of this database, and responds to checkbacks from it.
    pub fn database<D: Database>(self, database: D) -> TxnProducerBuilder<D> {
        self.shards([database])
    }

    /// Ties messages to transactions of any of these databases. [`TxnProducer::publish_in`] follows your transaction, and
    /// [`TxnProducer::shard`] chooses where the producer's own transactions begin.
    pub fn shards<D: Database>(self, databases: impl IntoIterator<Item = D>) -> TxnProducerBuilder<D> {
        self.with(databases.into_iter().collect())
    }

    /// Lets the service itself respond to checkbacks. [`CustomChecker`] states the rules for the responses.
    pub fn checker<C, A>(self, check: C) -> TxnProducerBuilder<CustomChecker>
    where
        C: Fn(CheckRequest) -> A + Send + Sync + 'static,
        A: Future<Output: Into<CheckResponse>> + Send + 'static,
    {
        self.with(vec![CustomChecker::new(check)])
    }

    fn with<S>(self, sources: Vec<S>) -> TxnProducerBuilder<S> {
        let Self { connection, options, check_interval, .. } = self;
        TxnProducerBuilder { connection, options, check_interval, sources }
    }
}

impl<S> TxnProducerBuilder<S> {
    /// Sets the producer group. All instances of a service share a group and its databases, and any of them can respond
    /// for the others. A service on other databases, for example a test system at the same broker, needs a group of
    /// its own. An instance that lacks a checkback's database gives no verdict, and uses up no check.
    pub fn group(mut self, group: impl Into<String>) -> Self {
        self.connection.group = group.into();
        self
    }

    /// Names all topics that the producer sends to. It registers at their brokers for checkbacks.
    pub fn topics<T: Into<String>>(mut self, topics: impl IntoIterator<Item = T>) -> Self {
        self.connection.topics.extend(topics.into_iter().map(Into::into));
        self
    }

    /// Sets the credentials and the TLS options. The default is [`SecurityOptions::from_env`]. The user needs Pub on each
    /// of the [topics](Self::topics).
    pub fn security(mut self, security: SecurityOptions) -> Self {
        self.connection.security = Some(security);
        self
    }

    /// Sets the timeout of the half message, and of the message that ends it. The default is 3 s.
    ///
    /// It also limits how long a transaction holds its locks for a broker that does not respond. Once the brokers have been
    /// silent for this long, a commit waits at most 250 ms for them, until one responds again. While an earlier half message
    /// is still unacknowledged, it may not wait at all. While a drain moves an order key, its commit waits up to 15 s.
    pub fn send_timeout(mut self, send_timeout: Duration) -> Self {
        self.connection.send_timeout = send_timeout;
        self
    }

    /// Says how often the broker asks: its `transactionCheckInterval`, which is 30 s by default.
    pub fn check_interval(mut self, check_interval: Duration) -> Self {
        self.check_interval = check_interval;
        self
    }

    fn check(&self) -> Result<(), BuildError> {
        if self.connection.group.is_empty() || self.connection.topics.is_empty() {
            Err(BuildError::MissingGroupOrTopics)
        } else {
            Ok(())
        }
    }
}

impl<D: Database> TxnProducerBuilder<D> {
    /// Sets the age from which a checkback rolls back a message without a marker. The default is 60 s. A transaction that
    /// commits later than this after a [`publish`](crate::Transaction::publish) may fail with
    /// [`TxnError::Fenced`](crate::TxnError::Fenced).
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.options.deadline = deadline;
        self
    }

    /// Sets how long a checkback waits for a database lock before it responds with "unknown". The broker asks again
    /// later.
    pub fn lock_timeout(mut self, lock_timeout: Duration) -> Self {
        self.options.lock_timeout = lock_timeout;
        self
    }

    /// Sets how long the markers of committed transactions are kept. Use more than twice the broker's `fileReservedTime`.
    pub fn retention(mut self, retention: Duration) -> Self {
        self.options.retention = retention;
        self
    }

    /// Publishes through the outbox instead of half messages, so that transactions commit while no broker runs. Each message
    /// becomes a row of `checkback_outbox`. A relay in this process publishes the group's rows once each, and in commit order.
    ///
    /// The calls stay the same, and order keys and delays work. The costs are:
    /// * The body goes through the database.
    /// * A broker's rejection comes after the commit. The row then waits for `mq outbox retry` or `mq outbox discard`.
    /// * Sets, `max_checks`, `born_at` and flags fail with [`TxnError::NotInOutbox`](crate::TxnError::NotInOutbox).
    ///
    /// All producers of a group that order a topic must use the same mode.
    pub fn outbox(mut self) -> Self {
        self.connection.mode = PublishMode::Outbox;
        self
    }

    /// Creates or migrates the tables, connects, and registers the group and its topics for checkbacks. From now on
    /// this instance also responds for instances that died.
    ///
    /// # Errors
    ///
    /// An unreachable broker is not an error: see [`TxnProducer::is_registered`].
    /// * [`BuildError::MissingGroupOrTopics`]: the group or the topics are missing.
    /// * [`BuildError::DeadlineOutlastsChecks`]: the deadline is 14 check intervals or more.
    /// * [`BuildError::Database`]: [`MarkerStore::open`] failed on a shard.
    /// * [`BuildError::InvalidShards`], [`BuildError::DuplicateDatabase`]: the shards do not fit together.
    /// * [`BuildError::Client`]: the group, a topic or a name server's address is invalid, or the producer is
    ///   [denied](mq_client::ClientError::is_denied).
    pub async fn build(self) -> Result<TxnProducer<D>, BuildError> {
        self.check()?;
        let (deadline, check_interval) = (self.options.deadline, self.check_interval);
        if deadline >= check_interval * (MAX_CHECKS - 1) {
            return Err(BuildError::DeadlineOutlastsChecks { deadline, check_interval });
        }
        let mut stores = Vec::new();
        for database in &self.sources {
            stores.push(MarkerStore::open(database.clone(), &self.connection.group, self.options).await?);
        }
        shards::validate(&stores)?;
        let stores: Arc<[MarkerStore]> = stores.into();
        let mut sources = Vec::new();
        for (index, markers) in stores.iter().enumerate() {
            let responder = ShardedChecker::new(stores.clone(), index);
            let database_id = Some(markers.database_id());
            sources.push(ShardSource {
                checker: markers.clone(),
                responder,
                database_id,
                pool: Some(markers.pool().clone()),
            });
        }
        let shards = self.connection.connect::<MarkerStore, ShardedChecker>(sources).await?;
        shards.iter().for_each(tasks::spawn);
        Ok(TxnProducer::from_shards(shards))
    }
}

impl TxnProducerBuilder<CustomChecker> {
    /// Connects, and registers the group and its topics for checkback.
    ///
    /// # Errors
    ///
    /// [`BuildError::MissingGroupOrTopics`] if the group or the topics are missing. [`BuildError::Client`] if the
    /// group, a topic or a name server's address is invalid, or if the producer is [denied](mq_client::ClientError::is_denied). An
    /// unreachable broker is not an error.
    pub async fn build(self) -> Result<TxnProducer<CustomChecker>, BuildError> {
        self.check()?;
        let checker = self.sources[0].clone();
        let source = ShardSource { checker: checker.clone(), responder: checker, database_id: None, pool: None };
        Ok(TxnProducer::from_shards(self.connection.connect(vec![source]).await?))
    }
}
