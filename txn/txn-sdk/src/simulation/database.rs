//! Wraps a real database for simulations. The SDK's own statements, locks and commits run unchanged. An observer sees
//! each step of the user's and the relay's transactions, and may fail it or lose its response. Each call to the database
//! blocks until it is done, so the simulation never sees one half-way. The exception is a begin: see
//! [`is_beginning_transaction`].
//!
//! The database outlives simulated processes. The open transactions of a crashed process are rolled back.

use std::any::Any;
use std::cell::Cell;
use std::io;
use std::marker::PhantomData;
use std::sync::{Arc, Weak};

use futures_executor::block_on;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::task::{unconstrained, yield_now};

use super::StepFuture;
use crate::database::{
    ConnectionGuard, Database, DatabaseAdapter, DatabaseError, DriverPool, Engine, OpenTransaction, Query, Session,
    SqlCommitError, SqlExecutor, SqlFuture, SqlOutput, SqlTransaction, SqlTransactionPurpose, Statement,
};

/// What a service's transaction is about to do, or has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionStep {
    /// The transaction begins.
    Begin,
    /// A relay deletes the rows of its batch. This is the first step of its transaction that an observer sees.
    OutboxDelete,
    /// The markers are inserted, or the rows of the outbox.
    Marker,
    /// The inbox row is inserted.
    InboxRow,
    /// What the user does.
    Effect,
    /// The transaction commits.
    Commit,
}

/// Fails a step. If the step is done already, its response is lost.
#[derive(Clone, Copy, Debug)]
pub struct InjectedFailure;

/// Observes each step. If the process crashes there, the future never completes.
pub trait StepObserver: Send + Sync + 'static {
    /// Runs before a step. With [`InjectedFailure`] the step is not done.
    fn before(&self, step: TransactionStep) -> StepFuture<Result<(), InjectedFailure>>;
    /// Runs after a step. With [`InjectedFailure`] the step is done, but the SDK gets an I/O error.
    fn after(&self, step: TransactionStep) -> StepFuture<Result<(), InjectedFailure>>;
}

/// A database transaction, until it ends or its process dies.
type OpenDbTransactionCell = Mutex<Option<SqlTransaction>>;

/// A database as one process uses it.
#[derive(Clone)]
pub struct ObservedDatabase<D: Database> {
    database: D,
    observer: Arc<dyn StepObserver>,
    open: Arc<Mutex<Vec<Weak<OpenDbTransactionCell>>>>,
}

/// A transaction of an [`ObservedDatabase`].
pub struct ObservedTx<D: Database> {
    slot: Arc<OpenDbTransactionCell>,
    session: Session,
    observer: Arc<dyn StepObserver>,
    /// The transaction is the user's, or a relay's batch.
    is_observed: bool,
    database: PhantomData<D>,
}

impl<D: Database> ObservedDatabase<D> {
    /// Wraps a database, so that `observer` sees each step of the user's and the relay's transactions.
    pub fn new(database: D, observer: Arc<dyn StepObserver>) -> Self {
        Self { database, observer, open: Arc::default() }
    }

    fn register(&self, slot: &Arc<OpenDbTransactionCell>) {
        let mut open = self.open.lock();
        open.retain(|slot| slot.strong_count() > 0);
        open.push(Arc::downgrade(slot));
    }

    /// Simulates a crash of the process: its open transactions are rolled back.
    pub fn crash(&self) {
        for slot in self.open.lock().drain(..) {
            roll_back(slot.upgrade().and_then(|slot| slot.lock().take()));
        }
    }
}

/// Blocks until the future is done.
pub fn run_to_completion<T>(work: impl Future<Output = T>) -> T {
    block_on(unconstrained(work))
}

thread_local! {
    static RUNNING_BEGINS: Cell<u32> = const { Cell::new(0) };
}

/// Says whether a task of this thread waits for a transaction to begin. That call cannot block, because a pool needs the
/// runtime to get its connections back. It takes real time, so a deterministic simulation does nothing else meanwhile.
#[must_use]
pub fn is_beginning_transaction() -> bool {
    RUNNING_BEGINS.get() > 0
}

/// Counts a begin as running, until it is dropped.
struct RunningBegin;

impl RunningBegin {
    fn start() -> Self {
        RUNNING_BEGINS.set(RUNNING_BEGINS.get() + 1);
        Self
    }
}

impl Drop for RunningBegin {
    fn drop(&mut self) {
        RUNNING_BEGINS.set(RUNNING_BEGINS.get() - 1);
    }
}

fn roll_back(tx: Option<SqlTransaction>) {
    if let Some(tx) = tx {
        let _ = run_to_completion(tx.rollback());
    }
}

fn injected_error() -> DatabaseError {
    DatabaseError::Sqlx(sqlx::Error::Io(io::Error::other("injected by the simulation")))
}

impl<D: Database> ObservedTx<D> {
    /// What the user does.
    ///
    /// # Errors
    ///
    /// Returns the text of the error of `work`, or that of an I/O error if the observer fails the step or the process
    /// is dead.
    pub async fn effect<E>(
        &mut self,
        work: impl for<'t> AsyncFnOnce(&'t mut D::Connection) -> Result<(), E>,
    ) -> Result<(), String>
    where
        E: ToString,
    {
        self.before(TransactionStep::Effect).await.map_err(|error| error.to_string())?;
        match self.slot.lock().as_mut() {
            Some(tx) => run_to_completion(work(tx.downcast_mut::<D>())).map_err(|error| error.to_string())?,
            None => return Err(injected_error().to_string()),
        }
        self.after(TransactionStep::Effect).await.map_err(|error| error.to_string())
    }

    async fn before(&self, step: TransactionStep) -> Result<(), DatabaseError> {
        if self.is_observed {
            self.observer.before(step).await.map_err(|InjectedFailure| injected_error())?;
        }
        Ok(())
    }

    async fn after(&self, step: TransactionStep) -> Result<(), DatabaseError> {
        if self.is_observed {
            self.observer.after(step).await.map_err(|InjectedFailure| injected_error())?;
        }
        Ok(())
    }
}

impl<D: Database> Drop for ObservedTx<D> {
    fn drop(&mut self) {
        roll_back(self.slot.lock().take());
    }
}

impl<D: Database> Database for ObservedDatabase<D> {
    type Connection = ObservedTx<D>;
    type Handle<'t> = &'t mut ObservedTx<D>;
}

impl<D: Database> DatabaseAdapter for ObservedDatabase<D> {
    fn driver_pool(&self) -> Option<DriverPool> {
        self.database.driver_pool()
    }

    fn wrap<'a>(
        &'a self,
        purpose: SqlTransactionPurpose,
        begin: SqlFuture<'a, ConnectionGuard>,
    ) -> SqlFuture<'a, SqlTransaction> {
        Box::pin(async move {
            let is_observed = purpose == SqlTransactionPurpose::User;
            if is_observed {
                self.observer.before(TransactionStep::Begin).await.map_err(|InjectedFailure| injected_error())?;
            }
            let running = RunningBegin::start();
            // The other tasks run first, however fast the database is.
            yield_now().await;
            let begun = self.database.wrap(purpose, begin).await?;
            drop(running);
            let tx = ObservedTx {
                session: begun.session().clone(),
                slot: Arc::new(Mutex::new(Some(begun))),
                observer: self.observer.clone(),
                is_observed,
                database: PhantomData::<D>,
            };
            self.register(&tx.slot);
            tx.after(TransactionStep::Begin).await?;
            Ok(Box::new(tx) as SqlTransaction)
        })
    }

    fn is_simulated(&self) -> bool {
        true
    }
}

impl<D: Database> SqlExecutor for &mut ObservedTx<D> {
    fn engine(&self) -> Engine {
        self.session.engine()
    }

    fn run<'r>(&'r mut self, query: Query<'r>) -> SqlFuture<'r, SqlOutput> {
        (**self).run(query)
    }
}

impl<D: Database> SqlExecutor for ObservedTx<D> {
    fn engine(&self) -> Engine {
        self.session.engine()
    }

    fn run<'r>(&'r mut self, query: Query<'r>) -> SqlFuture<'r, SqlOutput> {
        let step = match query.statement() {
            Some(Statement::DeleteOutboxRows) => Some(TransactionStep::OutboxDelete),
            Some(
                Statement::InsertMarker
                | Statement::InsertMarkers
                | Statement::InsertOrderedMarkers
                | Statement::InsertOutboxRow,
            ) => Some(TransactionStep::Marker),
            Some(Statement::InsertInboxRows) => Some(TransactionStep::InboxRow),
            _ => None,
        };
        self.is_observed |= step == Some(TransactionStep::OutboxDelete);
        Box::pin(async move {
            if let Some(step) = step {
                self.before(step).await?;
            }
            let output = run_to_completion(self.slot.lock().as_mut().ok_or_else(injected_error)?.run(query))?;
            if let Some(step) = step {
                self.after(step).await?;
            }
            Ok(output)
        })
    }
}

impl<D: Database> OpenTransaction for ObservedTx<D> {
    fn session(&self) -> &Session {
        &self.session
    }

    fn connection(&self) -> &dyn Any {
        self
    }

    fn connection_mut(&mut self) -> &mut dyn Any {
        self
    }

    fn commit(self: Box<Self>) -> BoxFuture<'static, Result<(), SqlCommitError>> {
        Box::pin(async move {
            self.before(TransactionStep::Commit).await.map_err(SqlCommitError::Unknown)?;
            let inner = self.slot.lock().take();
            let committed = match inner {
                Some(tx) => run_to_completion(tx.commit()),
                None => Err(SqlCommitError::Unknown(injected_error())),
            };
            self.after(TransactionStep::Commit).await.map_err(SqlCommitError::Unknown)?;
            committed
        })
    }

    fn rollback(self: Box<Self>) -> SqlFuture<'static, ()> {
        let inner = self.slot.lock().take();
        Box::pin(std::future::ready(inner.map_or(Ok(()), |tx| run_to_completion(tx.rollback()))))
    }
}
