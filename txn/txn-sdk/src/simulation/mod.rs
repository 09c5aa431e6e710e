//! The SDK without sockets, for simulations (the feature `simulation` only): a simulated broker, a real database with
//! an observer, and manual time and ids. Everything between them is the unchanged SDK. Knows no faults: the simulation
//! observes each step and decides its result.

mod database;
mod transport;

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::{Poll, Waker};
use std::time::Duration;

use mq_client::{CheckResponse, TransactionCheck};
use mq_protocol::ids::UnixMillis;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::producer::{MarkerWatcher, TxnProducer};
use crate::{
    cleanup::RowCleaner,
    database::{Database, DatabaseError},
    id::TransactionId,
    marker::MarkerOptions,
    outbox::{OutboxOptions, Relay},
};
pub use database::{
    InjectedFailure, ObservedDatabase, ObservedTx, StepObserver, TransactionStep, is_beginning_transaction,
    run_to_completion,
};
pub(crate) use transport::Producer;
pub use transport::{SimulatedBroker, StepFuture};

thread_local! {
    static NOW: Cell<Option<SimulatedTime>> = const { Cell::new(None) };
    static IDS: Cell<u64> = const { Cell::new(0) };
    /// The tasks that wait with a [`timeout`].
    static SLEEPERS: RefCell<Vec<Waker>> = const { RefCell::new(Vec::new()) };
}

/// The simulated wall clock and monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct SimulatedTime {
    /// The time of the wall clock, which may jump.
    pub wall: UnixMillis,
    /// The time of the monotonic clock since the simulation began.
    pub uptime: Duration,
}

/// The time of this thread's SDK from now on. `None`: the system's.
pub fn set_time(now: Option<SimulatedTime>) {
    NOW.set(now);
    SLEEPERS.take().into_iter().for_each(Waker::wake);
    if now.is_none() {
        IDS.set(0);
    }
}

pub(crate) fn time() -> Option<UnixMillis> {
    Some(NOW.get()?.wall)
}

pub(crate) fn instant() -> Option<Instant> {
    static ZERO: OnceLock<Instant> = OnceLock::new();
    Some(*ZERO.get_or_init(Instant::now) + NOW.get()?.uptime)
}

/// The limit of a [`timeout`] has passed.
pub(crate) struct TimeoutError;

/// Works like tokio's timeout, on the simulated clock if this thread has one.
pub(crate) async fn timeout<F: Future>(limit: Duration, work: F) -> Result<F::Output, TimeoutError> {
    let Some(deadline) = instant().map(|now| now + limit) else {
        return tokio::time::timeout(limit, work).await.map_err(|_| TimeoutError);
    };
    let mut work = pin!(work);
    poll_fn(|context| match work.as_mut().poll(context) {
        Poll::Ready(done) => Poll::Ready(Ok(done)),
        Poll::Pending if instant().is_some_and(|now| now >= deadline) => Poll::Ready(Err(TimeoutError)),
        Poll::Pending => {
            SLEEPERS.with_borrow_mut(|sleepers| sleepers.push(context.waker().clone()));
            Poll::Pending
        }
    })
    .await
}

/// Ids in a row, so that two runs are equal.
pub(crate) fn next_id() -> Option<TransactionId> {
    let now = time()?;
    IDS.set(IDS.get() + 1);
    Some(TransactionId::numbered(now, IDS.get()))
}

impl<D: Database> TxnProducer<D> {
    /// A producer as the builder makes it, but for the network.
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
        outbox: Option<OutboxOptions>,
    ) -> Result<Self, DatabaseError> {
        let producer = Producer::Simulated { group: group.to_owned(), broker };
        Self::with_transport(producer, topics.iter().map(|topic| (*topic).to_owned()), database, options, outbox).await
    }

    /// Returns the producer's background tasks, which the simulation runs step by step.
    ///
    /// # Errors
    ///
    /// [`DatabaseError::Unsupported`] if a connection of sea-orm is of another kind than the enabled features.
    pub fn background_tasks(&self) -> Result<BackgroundTasks<D>, DatabaseError> {
        Ok(BackgroundTasks {
            cleaner: Arc::new(Mutex::new(self.cleaner())),
            relay: Arc::new(Mutex::new(self.new_relay()?)),
            watcher: self.new_watcher()?,
        })
    }

    /// Deletes old rows, as the periodic clean-up does.
    ///
    /// # Errors
    ///
    /// Fails as [`MarkerStore::clean`](crate::MarkerStore::clean) does.
    pub async fn run_cleanup(&self) -> Result<u64, DatabaseError> {
        self.clean(crate::clock::now()).await
    }

    /// Responds to a checkback.
    pub async fn on_check(&self, half: TransactionCheck) -> CheckResponse {
        self.respond(half).await
    }
}

/// A producer's cleaner, relay and marker watcher. Each does one thing at a time.
#[derive(Clone)]
pub struct BackgroundTasks<D: Database> {
    cleaner: Arc<Mutex<RowCleaner<D>>>,
    relay: Arc<Mutex<Relay<D>>>,
    watcher: MarkerWatcher<D>,
}

impl<D: Database> BackgroundTasks<D> {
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

    /// Runs one pass of the relay. True: there is more to do at once.
    ///
    /// # Errors
    ///
    /// Fails if the outbox or its lease cannot be read or written, or the synchronous standby is unavailable.
    pub async fn run_relay(&self) -> Result<bool, DatabaseError> {
        match self.relay.try_lock() {
            Ok(mut relay) => relay.run_once().await,
            Err(_) => Ok(false),
        }
    }
}
