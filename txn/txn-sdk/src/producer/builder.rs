//! Builds a transactional producer.

use std::{future::Future, sync::Arc, time::Duration};

use futures_util::{FutureExt, future::join_all};
use mq_client::{
    CheckResponse, ClientError, OpenTransactionCountFn, Producer, SecurityOptions, Supervisor, TransactionCheck,
    Verdict,
};
use mq_protocol::body::{RelayQuery, RelayReport};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::Instrument;

use super::{
    Checker, TxnProducer,
    custom_checker::{CheckRequest, CustomChecker},
    half::{ProducerParts, ProducerState},
    relay::{DatabaseReporter, OutboxRelay, RelayHandle},
    shards::{self, Shard, ShardedChecker},
    transport::wrap_client,
    watcher::{MarkerWatcher, WatchList},
};
use crate::database::{Database, DatabaseError, SdkPool};
use crate::failpoints::{reach, reach_soon};
use crate::id::{DATABASE_PROPERTY, DatabaseId, TRANSACTION_ID_PROPERTY};
use crate::marker::{MarkerOptions, MarkerStore};
use crate::metrics::TxnCounters;
use crate::trace;

/// A broker parks a half message after this number of checks without a verdict (`transactionCheckMax`).
const MAX_CHECKS: u32 = 15;
/// The default of RocketMQ's clients. It outlasts the failover of a replica group.
pub(crate) const DEFAULT_SEND_TIMEOUT: Duration = Duration::from_secs(3);

/// Why a [`TxnProducer`] or a [`TxnRelay`](crate::TxnRelay) was not built.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BuildError {
    /// The markers could not be [opened](MarkerStore::open).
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
        /// The builder's [`deadline`](TxnProducerBuilder::deadline).
        deadline: Duration,
        /// The builder's [check interval](TxnProducerBuilder::check_interval).
        check_interval: Duration,
    },
}

/// A builder that does not know yet who responds to checkbacks: [`TxnProducerBuilder::database`] or
/// [`TxnProducerBuilder::checker`] says so.
#[derive(Debug)]
pub struct NoChecker;

/// Configures a [`TxnProducer`]. It needs a group, the topics, and the source `S` of the responses to checkbacks.
#[must_use]
pub struct TxnProducerBuilder<S> {
    name_servers: String,
    security: Option<SecurityOptions>,
    group: String,
    topics: Vec<String>,
    options: MarkerOptions,
    check_interval: Duration,
    send_timeout: Duration,
    uses_outbox: bool,
    /// One for each shard.
    sources: Vec<S>,
}

/// A shard before it is connected.
struct ShardSource<V, R> {
    checker: V,
    /// Responds to the shard's checkbacks. Unlike `checker`, it may consult the other shards.
    responder: R,
    database_id: Option<DatabaseId>,
    /// `None`: the producer has no database.
    pool: Option<SdkPool>,
}

impl TxnProducerBuilder<NoChecker> {
    pub(super) fn new(name_servers: String) -> Self {
        Self {
            name_servers,
            security: None,
            group: String::new(),
            topics: Vec::new(),
            options: MarkerOptions::default(),
            check_interval: Duration::from_secs(30),
            send_timeout: DEFAULT_SEND_TIMEOUT,
            uses_outbox: false,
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
        let Self { name_servers, security, group, topics, options, check_interval, send_timeout, uses_outbox, .. } =
            self;
        TxnProducerBuilder {
            name_servers,
            security,
            group,
            topics,
            options,
            check_interval,
            send_timeout,
            uses_outbox,
            sources,
        }
    }
}

impl<S> TxnProducerBuilder<S> {
    /// Sets the producer group. All instances of a service share a group and its databases, and any of them can respond
    /// for the others. A service on other databases, for example a test system at the same broker, needs a group of
    /// its own. An instance that lacks a checkback's database gives no verdict, and uses up no check.
    pub fn group(mut self, group: impl Into<String>) -> Self {
        self.group = group.into();
        self
    }

    /// Names all topics that the producer sends to. It registers at their brokers for checkbacks.
    pub fn topics<T: Into<String>>(mut self, topics: impl IntoIterator<Item = T>) -> Self {
        self.topics.extend(topics.into_iter().map(Into::into));
        self
    }

    /// Sets the credentials and the TLS options. The default is [`SecurityOptions::from_env`]. The user needs Pub on each
    /// of the [topics](Self::topics).
    pub fn security(mut self, security: SecurityOptions) -> Self {
        self.security = Some(security);
        self
    }

    /// Sets the timeout of the half message, and of the message that ends it. The default is 3 s.
    ///
    /// It also limits how long a transaction holds its locks for a broker that does not respond. Once the brokers have been
    /// silent for this long, a commit waits at most 250 ms for them, until one responds again. While an earlier half message
    /// is still unacknowledged, it may not wait at all. While a drain moves an order key, its commit waits up to 15 s.
    pub fn send_timeout(mut self, send_timeout: Duration) -> Self {
        self.send_timeout = send_timeout;
        self
    }

    /// Says how often the broker asks: its `transactionCheckInterval`, which is 30 s by default.
    pub fn check_interval(mut self, check_interval: Duration) -> Self {
        self.check_interval = check_interval;
        self
    }

    /// Connects one client for all shards. There must be at least one.
    async fn connect<V: Checker, R: Checker>(
        self,
        sources: Vec<ShardSource<V, R>>,
    ) -> Result<Vec<Shard<V>>, BuildError> {
        let counters = Arc::<TxnCounters>::default();
        let running = TaskTracker::new();
        let supervisor = Supervisor::default();
        let mut routes = Vec::new();
        let mut shards = Vec::new();
        let mut reporters = Vec::new();
        for (index, ShardSource { checker, responder, database_id, pool }) in sources.into_iter().enumerate() {
            let parts = ProducerParts {
                topics: self.topics.iter().cloned().collect(),
                counters: counters.clone(),
                watched: Arc::default(),
                database_id,
                relay: self.uses_outbox.then(Arc::<RelayHandle>::default),
                running: running.clone(),
                supervisor: supervisor.clone(),
                send_timeout: self.send_timeout,
                stopped: CancellationToken::new(),
            };
            if let (Some(id), Some(pool), Some(relay)) = (database_id, pool, parts.relay.clone()) {
                reporters.push(DatabaseReporter { name: format!("{}-{index}", self.group), id, pool, relay });
            }
            routes.push((database_id, responder, parts.watched.clone()));
            shards.push((checker, parts));
        }
        let route = move |half: TransactionCheck| {
            let named = half.message.property(DATABASE_PROPERTY).and_then(DatabaseId::parse);
            // A checkback for an unknown database goes to the first shard, which logs the mismatch.
            let (_, responder, watched) = routes.iter().find(|(id, ..)| *id == named).unwrap_or(&routes[0]);
            respond(responder.clone(), counters.clone(), watched.clone(), half)
        };
        let reporters: Arc<[DatabaseReporter]> = reporters.into();
        let report = {
            let reporters = reporters.clone();
            let group = self.group.clone();
            move |query| report(reporters.clone(), group.clone(), query)
        };
        let builder = Producer::builder(self.name_servers)
            .client_options(|options| options.security = self.security)
            .client_options(|options| options.supervisor = Some(supervisor))
            .group(self.group)
            .topics(self.topics)
            .send_timeout(self.send_timeout)
            .options(|options| options.open_transactions = Some(OpenTransactionCountFn::new(move || running.len())))
            .checker(route);
        // The relay also publishes the rows that other services of the group have written, to any topic.
        let builder = if self.uses_outbox { builder.all_brokers().relay(report) } else { builder };
        let producer = builder.build().await.map_err(Box::new)?;
        let ids = reporters.iter().map(|reporter| reporter.id.to_string());
        join_all(Vec::from_iter(ids.map(|id| producer.declare_database(id).boxed()))).await;
        let state = |parts| Arc::new(ProducerState::new(wrap_client(producer.clone()), parts));
        Ok(shards.into_iter().map(|(checker, parts)| Shard { shared: state(parts), checker }).collect())
    }

    fn check(&self) -> Result<(), BuildError> {
        if self.group.is_empty() || self.topics.is_empty() { Err(BuildError::MissingGroupOrTopics) } else { Ok(()) }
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
        self.uses_outbox = true;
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
    ///   [denied](ClientError::is_denied).
    pub async fn build(self) -> Result<TxnProducer<D>, BuildError> {
        self.check()?;
        let (deadline, check_interval) = (self.options.deadline, self.check_interval);
        if deadline >= check_interval * (MAX_CHECKS - 1) {
            return Err(BuildError::DeadlineOutlastsChecks { deadline, check_interval });
        }
        let mut stores = Vec::new();
        for database in &self.sources {
            stores.push(MarkerStore::open(database.clone(), &self.group, self.options).await?);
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
        let shards = self.connect::<MarkerStore, ShardedChecker>(sources).await?;
        shards.iter().for_each(spawn_tasks);
        Ok(TxnProducer::from_shards(shards))
    }
}

/// Reports no inbox, because a Rust consumer reports its own.
async fn report(shards: Arc<[DatabaseReporter]>, group: String, query: RelayQuery) -> RelayReport {
    let reports = Vec::from_iter(shards.iter().map(|shard| shard.report(&group, &query).boxed()));
    RelayReport { databases: join_all(reports).await }
}

fn spawn_tasks(Shard { shared, checker }: &Shard<MarkerStore>) {
    shared.supervisor.spawn(
        "the marker cleanup task",
        checker.cleaner(shared.counters.add_cleaner()).run_until(shared.stopped.clone()),
    );
    let watcher = MarkerWatcher::new(shared.watched.clone(), checker);
    let watching = shared.supervisor.supervise("the marker watcher", watcher.run_until(shared.stopped.clone()));
    // A cancelled watcher leaves its transactions in the list, and a shutdown would wait for them forever.
    let watched = shared.watched.clone();
    mq_process::spawn(watching.map(move |()| watched.close()));
    if let Some(relay) = new_relay(shared, checker) {
        let stopped = shared.stopped.clone();
        let running = Box::pin(async move { relay.run_until(stopped).await });
        shared.running.spawn(shared.supervisor.supervise("the outbox relay", running));
    }
}

/// The relay gets a state of its own, so that the producer's state ends, and stops the relay, with the producer's last handle.
fn new_relay(shared: &ProducerState, markers: &MarkerStore) -> Option<OutboxRelay> {
    let handle = shared.relay.clone()?;
    let relay = OutboxRelay::new(markers.pool(), markers.database_id(), handle);
    let parts = ProducerParts {
        counters: shared.counters.clone(),
        database_id: shared.database_id,
        running: shared.running.clone(),
        send_timeout: shared.send_timeout,
        stopped: shared.stopped.clone(),
        ..ProducerParts::default()
    };
    relay.add_group(ProducerState::new(shared.producer.clone(), parts));
    Some(relay)
}

impl TxnProducerBuilder<CustomChecker> {
    /// Connects, and registers the group and its topics for checkback.
    ///
    /// # Errors
    ///
    /// [`BuildError::MissingGroupOrTopics`] if the group or the topics are missing. [`BuildError::Client`] if the
    /// group, a topic or a name server's address is invalid, or if the producer is [denied](ClientError::is_denied). An
    /// unreachable broker is not an error.
    pub async fn build(self) -> Result<TxnProducer<CustomChecker>, BuildError> {
        self.check()?;
        let checker = self.sources[0].clone();
        let source = ShardSource { checker: checker.clone(), responder: checker, database_id: None, pool: None };
        Ok(TxnProducer::from_shards(self.connect(vec![source]).await?))
    }
}

#[cfg(feature = "simulation")]
impl<D: Database> TxnProducer<D> {
    /// Builds a producer without a network and without background tasks.
    pub(crate) async fn with_transport(
        producer: super::transport::Producer,
        topics: impl Iterator<Item = String>,
        database: D,
        options: MarkerOptions,
        mode: crate::outbox::PublishMode,
    ) -> Result<Self, DatabaseError> {
        let checker = MarkerStore::open(database, producer.group(), options).await?;
        let parts = ProducerParts {
            topics: topics.collect(),
            database_id: Some(checker.database_id()),
            relay: (mode == crate::outbox::PublishMode::Outbox).then(Arc::default),
            send_timeout: DEFAULT_SEND_TIMEOUT,
            ..ProducerParts::default()
        };
        Ok(Self::from_shards(vec![Shard { shared: Arc::new(ProducerState::new(producer, parts)), checker }]))
    }

    pub(crate) fn new_watcher(&self) -> MarkerWatcher {
        MarkerWatcher::new(self.shared().watched.clone(), self.checker())
    }

    pub(crate) fn new_relay(&self) -> Option<OutboxRelay> {
        new_relay(self.shared(), self.checker())
    }

    /// Responds to a checkback as a client's checker does.
    pub(crate) async fn respond(&self, half: TransactionCheck) -> CheckResponse {
        respond(self.checker().clone(), self.shared().counters.clone(), self.shared().watched.clone(), half).await
    }
}

pub(crate) async fn respond<V: Checker>(
    checker: V,
    counters: Arc<TxnCounters>,
    watched: Arc<WatchList>,
    half: TransactionCheck,
) -> CheckResponse {
    reach("check-received");
    let id = half.message.property(TRANSACTION_ID_PROPERTY).unwrap_or_default();
    let Ok(transaction_id) = id.parse() else {
        tracing::warn!(id, message_id = %half.half.message_id, "received a checkback for a message that this SDK did not send");
        counters.count_check(Verdict::Unknown);
        return Verdict::Unknown.into();
    };
    let span = trace::check_span(transaction_id, half.checked_times, &half.message);
    let group = half.half.group.clone();
    let request = CheckRequest { transaction_id, message: half.message, checked_times: half.checked_times };
    let response = watched.on_checkback(transaction_id, checker.check(&group, request).instrument(span).await);
    let verdict = response.verdict();
    counters.count_check(verdict);
    if verdict != Verdict::Unknown {
        counters.clear_in_doubt(transaction_id);
    }
    reach("check-decided");
    reach_soon("check-responded");
    response
}
