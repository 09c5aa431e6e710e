//! The SDK without sockets, for simulations (the feature `simulation` only): a simulated broker, a real database with
//! an observer, and manual time and ids. Everything between them is the unchanged SDK. The simulation injects
//! the faults: it observes each step and decides its result.

mod database;

use std::sync::Arc;

use mq_client::{CheckResponse, Supervisor, TransactionCheck};
use tokio::sync::Mutex;

pub use crate::cleanup::RowCleaner;
pub use crate::clock::simulated::{SimulatedTime, set_time};
use crate::database::{Database, DatabaseError, SdkPool, UserTransaction};
use crate::error::TxnError;
use crate::half::simulated_transport::Producer;
pub use crate::half::simulated_transport::{SimulatedBroker, StepFuture};
use crate::half::{DEFAULT_SEND_TIMEOUT, SenderParts, checkback};
use crate::id::TransactionId;
use crate::marker::{MarkerOptions, MarkerStore};
use crate::outbox::PublishMode;
use crate::producer::{
    MarkerWatcher, Mode, ProducerParts, ProducerState, Shard, Transaction, TxnProducer, WatchedChecker, new_relay,
};
use crate::relay::OutboxRelay;
use crate::tables::{
    identity,
    marker::MarkerGroupAndTopic,
    writes::{MarkerInsert, SdkWrites},
};
pub use database::{
    InjectedFailure, ObservedDatabase, ObservedTx, StepObserver, TransactionStep, is_beginning_transaction,
    run_to_completion,
};

/// Begins a transaction without a producer, and writes a marker in it if one is given.
///
/// # Errors
///
/// [`TxnError::Fenced`] if a checkback has written the tombstone of this id, or [`TxnError::Database`].
pub async fn begin<D: Database>(
    database: &D,
    marker: Option<(TransactionId, MarkerGroupAndTopic<'_>)>,
) -> Result<Transaction<D>, TxnError> {
    let pool = SdkPool::new(database).map_err(TxnError::Database)?;
    let mut work = Box::pin(UserTransaction::begin(&pool)).await.map_err(TxnError::Database)?;
    if let Some((id, owner)) = marker {
        let database = identity::select(&mut pool.reader()).await.map_err(TxnError::Database)?;
        let markers = vec![MarkerInsert { id, topic: owner.topic.to_owned(), keys: Vec::new(), links: Vec::new() }];
        let writes = SdkWrites { group: owner.group, database, markers, ..SdkWrites::default() };
        if let Err(error) = writes.run(&mut work.tx).await {
            let _ = work.rollback().await;
            return Err(error.into());
        }
    }
    Ok(Transaction::for_handler(work, None))
}

/// Returns the cleaner of these markers, whose rounds the caller runs.
#[must_use]
pub fn cleaner(markers: &MarkerStore) -> RowCleaner {
    markers.cleaner(Arc::default())
}

impl<D: Database> TxnProducer<D> {
    /// A producer as the builder makes it, but without the network and without running background tasks.
    ///
    /// # Errors
    ///
    /// Fails as [`MarkerStore::open`](crate::MarkerStore::open) does.
    pub async fn simulated(
        broker: Arc<dyn SimulatedBroker>,
        group: &str,
        topics: &[&str],
        database: D,
        options: MarkerOptions,
        mode: PublishMode,
    ) -> Result<Self, DatabaseError> {
        let checker = MarkerStore::open(database, group, options).await?;
        let parts = ProducerParts {
            sender: SenderParts {
                database_id: Some(checker.database_id()),
                send_timeout: DEFAULT_SEND_TIMEOUT,
                ..SenderParts::default()
            },
            mode: Mode::new(mode),
            topics: topics.iter().map(|topic| (*topic).to_owned()).collect(),
            watched: Arc::default(),
            supervisor: Supervisor::default(),
        };
        let client = Producer::Simulated { group: group.to_owned(), broker };
        Ok(Self::from_shards(vec![Shard { shared: Arc::new(ProducerState::new(client, parts)), checker }]))
    }

    /// Returns the producer's background tasks, which the simulation runs step by step.
    pub fn background_tasks(&self) -> BackgroundTasks {
        BackgroundTasks {
            cleaner: Arc::new(Mutex::new(cleaner(self.checker()))),
            relay: new_relay(self.shared(), self.checker()).map(|relay| Arc::new(Mutex::new(relay))),
            watcher: MarkerWatcher::new(self.shared().watched.clone(), self.checker()),
        }
    }

    /// Deletes old rows, as the periodic clean-up does.
    ///
    /// # Errors
    ///
    /// Fails as [`MarkerStore::clean`](crate::MarkerStore::clean) does.
    pub async fn run_cleanup(&self) -> Result<u64, DatabaseError> {
        self.checker().clean(crate::clock::now()).await
    }

    /// Responds to a checkback.
    pub async fn on_check(&self, half: TransactionCheck) -> CheckResponse {
        let checker = WatchedChecker::new(self.checker().clone(), self.shared().watched.clone());
        checkback::respond(checker, self.sender().counters.clone(), half).await
    }
}

/// A producer's cleaner, relay and marker watcher. Each does one thing at a time.
#[derive(Clone)]
pub struct BackgroundTasks {
    cleaner: Arc<Mutex<RowCleaner>>,
    relay: Option<Arc<Mutex<OutboxRelay>>>,
    watcher: MarkerWatcher,
}

impl BackgroundTasks {
    /// Runs one clean-up, which does not trust the wall clock. Returns the number of deleted rows.
    ///
    /// # Errors
    ///
    /// Returns the driver's error if the newest row cannot be read, or a batch cannot be deleted.
    pub async fn run_cleanup(&self) -> Result<u64, DatabaseError> {
        match self.cleaner.try_lock() {
            Ok(mut cleaner) => cleaner.round(crate::clock::now(), crate::clock::instant()).await,
            Err(_) => Ok(0),
        }
    }

    /// Looks for the markers of transactions that the service began itself, and sends their verdicts.
    ///
    /// # Errors
    ///
    /// Fails if the markers cannot be read, or the synchronous standby is unavailable.
    pub async fn run_watcher(&self) -> Result<(), DatabaseError> {
        self.watcher.look().await.map(drop)
    }

    /// Tries to insert a tombstone for each of those transactions.
    pub async fn run_watcher_fence(&self) {
        self.watcher.fence_all().await;
    }

    /// Runs one round of the relay, without a lease. Returns true if it handled a row. A producer without the outbox runs no relay.
    ///
    /// # Errors
    ///
    /// Fails if the outbox cannot be read or written, or the synchronous standby is unavailable.
    pub async fn run_relay(&self) -> Result<bool, DatabaseError> {
        match self.relay.as_ref().map(|relay| relay.try_lock()) {
            Some(Ok(relay)) => relay.run_once().await,
            _ => Ok(false),
        }
    }
}
