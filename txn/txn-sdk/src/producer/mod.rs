//! The transactional producer: a half message, a marker row in the user's transaction, and an end that follows the commit.

mod builder;
mod caller_transaction;
mod connection;
mod custom_checker;
mod order_locks;
mod publication;
mod shards;
mod state;
mod tasks;
mod transaction;
mod watcher;

use std::{sync::Arc, time::Duration};

use mq_client::TaskPanicError;

use crate::database::{Database, SdkPool};
use crate::error::BuildError;
use crate::half::checkback::Checker;
use crate::marker::MarkerStore;
use crate::metrics::MetricSample;
use crate::tables::lease::OutboxBacklog;
pub(crate) use shards::Shard;
#[cfg(feature = "simulation")]
pub(crate) use state::ProducerParts;
pub(crate) use state::{Mode, ProducerState};
#[cfg(feature = "simulation")]
pub(crate) use tasks::new_relay;
#[cfg(feature = "simulation")]
pub(crate) use watcher::{MarkerWatcher, WatchedChecker};

pub use builder::{NoChecker, TxnProducerBuilder};
pub use custom_checker::{CustomChecker, PendingTransaction};
pub use publication::{MessageSet, PublishReceipt};
pub use transaction::Transaction;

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

impl<D: Database> HasChecker for D {
    type Checker = MarkerStore;
}

impl HasChecker for CustomChecker {
    type Checker = Self;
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
        &self.sender().client
    }

    /// Says whether brokers know this instance and can ask it about half messages. Use it for a readiness check, unless the
    /// producer uses the [outbox](TxnProducerBuilder::outbox), which needs no broker.
    #[must_use]
    pub fn is_registered(&self) -> bool {
        self.sender().client.is_registered()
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
        crate::metrics::register(registry, self.sender().client.group(), read)
    }

    /// Rejects new messages, waits for the transactions that have published, and sends the pending verdicts. It responds
    /// to checkbacks until then. It waits less than two seconds for a broker that does not respond. That broker's checkbacks
    /// ask later how the transactions ended. The same holds for a transaction that you began yourself and that stays
    /// open for another second. With the outbox, its relay publishes the waiting rows for up to a second. It stops all
    /// shards.
    pub async fn shutdown(&self) {
        self.shards.iter().for_each(|shard| shard.shared.sender.stopped.cancel());
        self.sender().running.close();
        self.sender().running.wait().await;
        self.sender().client.close().await;
    }
}

fn samples(shards: &[Arc<ProducerState>]) -> Vec<MetricSample> {
    let Some(first) = shards.first() else { return Vec::new() };
    let mut samples = first.sender.counters.producer_samples();
    let group = first.sender.client.group();
    let backlogs = shards.iter().filter_map(|shard| match &shard.mode {
        Mode::HalfMessages => None,
        Mode::Outbox(relay) => Some(relay.status().of_group(group)),
    });
    if let Some(backlog) = backlogs.reduce(OutboxBacklog::combine) {
        samples.extend(backlog.samples());
        samples.push(first.sender.counters.relayed_sample());
    }
    samples
}
