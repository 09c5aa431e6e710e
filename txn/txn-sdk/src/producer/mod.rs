//! The transactional producer: a half message, a marker row in the user's transaction, and an end that follows the commit.

mod builder;
mod caller_transaction;
mod custom_checker;
mod error;
mod half;
mod order;
mod publication;
mod relay;
mod shards;
mod silence;
#[cfg(feature = "simulation")]
pub(crate) mod simulated_transport;
mod transaction;
mod transport;
mod watcher;

use std::{future::Future, sync::Arc, time::Duration};

use mq_client::{CheckResponse, TaskPanicError, Verdict, property};

use crate::database::{Database, SdkPool};
use crate::id::DATABASE_PROPERTY;
use crate::marker::MarkerStore;
use crate::metrics::MetricSample;
use crate::tables::{lease::OutboxBacklog, marker::MarkerGroupAndTopic};
pub(crate) use builder::{DEFAULT_SEND_TIMEOUT, respond};
pub(crate) use half::{ProducerParts, ProducerState};
pub(crate) use relay::{DatabaseReporter, OutboxRelay, RelayHandle};
use shards::Shard;
pub(crate) use shards::confirm_rollback_in_copies;
pub(crate) use transport::wrap_client;
#[cfg(feature = "simulation")]
pub(crate) use watcher::MarkerWatcher;

pub use builder::{BuildError, NoChecker, TxnProducerBuilder};
pub use custom_checker::{CheckRequest, CustomChecker, PendingTransaction};
pub use error::{CommitError, InDoubtError, TxnError};
pub use publication::{MessageSet, PublishReceipt};
pub use transaction::Transaction;

/// The age from which a checkback rolls back a relay's half message without a marker. A batch that is fenced off is only
/// repeated, so a broker's first check may settle what a crashed relay has left.
const RELAY_DEADLINE: Duration = Duration::from_secs(5);

/// Sends messages that are published if and only if a transaction commits. A cheap handle: clone it into handlers.
///
/// `S` says who responds to checkbacks: a [`Database`] (`TxnProducer<sea_orm::DatabaseConnection>`,
/// `TxnProducer<sqlx::SqlitePool>`) or the service [itself](CustomChecker).
pub struct TxnProducer<S: VerdictSource> {
    /// Never empty.
    shards: Arc<[Shard<S::Checker>]>,
    /// The index of the shard on which this handle begins its transactions, if the caller has chosen one.
    chosen_shard: Option<usize>,
}

impl<S: VerdictSource> Clone for TxnProducer<S> {
    fn clone(&self) -> Self {
        Self { shards: self.shards.clone(), chosen_shard: self.chosen_shard }
    }
}

/// Says who knows how a transaction ended: a database, or the service itself.
pub trait VerdictSource: HasChecker {}
impl<D: Database> VerdictSource for D {}
impl VerdictSource for CustomChecker {}

/// Seals [`VerdictSource`], because the crate does not export it.
pub trait HasChecker {
    type Checker: Checker;
}

/// Responds to checkbacks.
pub trait Checker: Clone + Send + Sync + 'static {
    fn check(&self, group: &str, request: CheckRequest) -> impl Future<Output = CheckResponse> + Send;
}

impl<D: Database> HasChecker for D {
    type Checker = MarkerStore;
}

impl Checker for MarkerStore {
    async fn check(&self, group: &str, request: CheckRequest) -> CheckResponse {
        let (id, ours) = (request.transaction_id, self.database_name());
        let theirs = request.message.property(DATABASE_PROPERTY).filter(|theirs| *theirs != ours);
        let owner = MarkerGroupAndTopic { group, topic: &request.message.topic };
        let is_from_relay = request.message.property(property::SDK_OUTBOX_TRANSACTION).is_some();
        let markers = self.with_deadline_at_most(if is_from_relay { RELAY_DEADLINE } else { Duration::MAX });
        let response = markers.shared_check(id, owner, theirs.is_none()).await;
        if response.verdict() == Verdict::Unknown
            && let Some(theirs) = theirs
        {
            tracing::error!(
                %id, group, theirs, ours,
                "checkback verdict is unknown: the transaction belongs to another database, or this database got a new name. \
                 Give all instances of a producer group the same databases, and another service a group of its own"
            );
            // "Unknown" would use up the checks. This way the message waits for an instance that has its database.
            return CheckResponse::Unavailable;
        }
        response
    }
}

impl HasChecker for CustomChecker {
    type Checker = Self;
}

impl Checker for CustomChecker {
    async fn check(&self, _group: &str, request: CheckRequest) -> CheckResponse {
        self.call(request).await
    }
}

impl TxnProducer<CustomChecker> {
    /// Starts a producer. `name_servers` lists the name servers of Checkback or Apache RocketMQ in the form of
    /// `NAMESRV_ADDR`.
    pub fn builder(name_servers: impl Into<String>) -> TxnProducerBuilder<NoChecker> {
        TxnProducerBuilder::new(name_servers.into())
    }
}

impl<D: Database> TxnProducer<D> {
    /// Starts a producer of this [group](TxnProducerBuilder::group) with the default options, which
    /// [`TxnProducer::builder`] can change. `topics` are all topics that it sends to. You can publish at once. With its default
    /// settings, the broker creates a missing topic.
    ///
    /// # Errors
    ///
    /// Fails as [`TxnProducerBuilder::build`] does. An unreachable broker is not an error.
    pub async fn connect<T: Into<String>>(
        name_servers: &str,
        database: &D,
        group: &str,
        topics: impl IntoIterator<Item = T>,
    ) -> Result<Self, BuildError> {
        TxnProducer::builder(name_servers).group(group).database(database.clone()).topics(topics).build().await
    }

    pub(crate) fn pool(&self) -> &SdkPool {
        self.checker().pool()
    }
}

impl<S: VerdictSource> TxnProducer<S> {
    /// Returns the plain producer underneath, for messages without a transaction.
    #[must_use]
    pub fn producer(&self) -> &mq_client::Producer {
        &self.shared().producer
    }

    /// Says whether brokers know this instance and can ask it about half messages. Use it for a readiness check, unless the
    /// producer uses the [outbox](TxnProducerBuilder::outbox), which needs no broker.
    #[must_use]
    pub fn is_registered(&self) -> bool {
        self.shared().producer.is_registered()
    }

    /// Waits until brokers can ask this instance about half messages.
    ///
    /// # Errors
    ///
    /// Fails if a background task has panicked. The producer then never registers again.
    pub async fn registered(&self) -> Result<(), TaskPanicError> {
        const POLL_INTERVAL: Duration = Duration::from_millis(50);
        while !self.is_registered() {
            self.shared().supervisor.check()?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns `txn_outcome_total`, `txn_check_total`, `txn_in_doubt`, `txn_oldest_due_row_seconds` and, with the outbox, the
    /// metrics `outbox_*`.
    #[must_use]
    pub fn counters(&self) -> Vec<MetricSample> {
        samples(&self.shards.iter().map(|shard| shard.shared.clone()).collect::<Vec<_>>())
    }

    /// Adds the [counters](Self::counters) to a registry, with the label `group`. It needs the feature `prometheus`.
    ///
    /// # Errors
    ///
    /// Fails if the registry already contains the counters of this group, or other metrics with these names.
    #[cfg(feature = "prometheus")]
    pub fn register_metrics(&self, registry: &prometheus::Registry) -> prometheus::Result<()> {
        // The registry must not keep a dropped producer running.
        let shards: Vec<_> = self.shards.iter().map(|shard| Arc::downgrade(&shard.shared)).collect();
        let read = move || samples(&shards.iter().filter_map(std::sync::Weak::upgrade).collect::<Vec<_>>());
        crate::metrics::register(registry, self.shared().producer.group(), read)
    }

    /// Rejects new messages, waits for the transactions that have published, and sends the pending verdicts. It responds
    /// to checkbacks until then. It waits less than two seconds for a broker that does not respond. That broker's checkbacks
    /// ask later how the transactions ended. The same holds for a transaction that you began yourself and that stays
    /// open for another second. With the outbox, its relay publishes the waiting rows for up to a second. It stops all
    /// shards.
    pub async fn shutdown(&self) {
        self.shards.iter().for_each(|shard| shard.shared.stopped.cancel());
        self.shared().running.close();
        self.shared().running.wait().await;
        self.shared().producer.close().await;
    }
}

fn samples(shards: &[Arc<ProducerState>]) -> Vec<MetricSample> {
    let Some(first) = shards.first() else { return Vec::new() };
    let mut samples = first.counters.producer_samples();
    let group = first.producer.group();
    let backlogs = shards.iter().filter_map(|shard| Some(shard.relay.as_ref()?.status().of_group(group)));
    if let Some(backlog) = backlogs.reduce(OutboxBacklog::combine) {
        samples.extend(backlog.samples());
        samples.push(first.counters.relayed_sample());
    }
    samples
}
