//! Wraps a real database for simulations. The SDK's own statements, locks and commits run unchanged. An observer sees
//! each step of the user's transactions, and may fail it or lose its response. Each call to the database blocks until
//! it is done, so the simulation never sees one half-way. The exception is a begin: see [`is_beginning_transaction`].
//!
//! The database outlives simulated processes. The open transactions of a crashed process are rolled back.

use std::cell::Cell;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_executor::block_on;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::task::{unconstrained, yield_now};

use super::StepFuture;
use crate::database::{
    ConnectionLease, Database, DatabaseError, DriverPool, RowColumns, Session, SqlCommitError, SqlOutput, SqlRequest,
    SqlTransactionPurpose, SqlValue, sealed,
};

/// What a service's transaction is about to do, or has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionStep {
    /// The transaction begins.
    Begin,
    /// The marker row is inserted.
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
type OpenDbTransactionCell<D> = Mutex<Option<<D as Database>::Tx>>;

/// A database as one process uses it.
pub struct ObservedDatabase<D: Database> {
    database: D,
    observer: Arc<dyn StepObserver>,
    open: Arc<Mutex<Vec<Weak<OpenDbTransactionCell<D>>>>>,
}

/// A transaction of an [`ObservedDatabase`].
pub struct ObservedTx<D: Database> {
    slot: Arc<OpenDbTransactionCell<D>>,
    session: Session,
    /// Watches the steps of the user's transactions. `None` for the SDK's own.
    observer: Option<Arc<dyn StepObserver>>,
}

impl<D: Database> Clone for ObservedDatabase<D> {
    fn clone(&self) -> Self {
        Self { database: self.database.clone(), observer: self.observer.clone(), open: self.open.clone() }
    }
}

impl<D: Database> ObservedDatabase<D> {
    /// Wraps a database, so that `observer` sees each step of the user's transactions.
    pub fn new(database: D, observer: Arc<dyn StepObserver>) -> Self {
        Self { database, observer, open: Arc::default() }
    }

    fn register(&self, slot: &Arc<OpenDbTransactionCell<D>>) {
        let mut open = self.open.lock();
        open.retain(|slot| slot.strong_count() > 0);
        open.push(Arc::downgrade(slot));
    }

    /// Simulates a crash of the process: its open transactions are rolled back.
    pub fn crash(&self) {
        for slot in self.open.lock().drain(..) {
            roll_back::<D>(slot.upgrade().and_then(|slot| slot.lock().take()));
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

fn roll_back<D: Database>(tx: Option<D::Tx>) {
    let Some(mut tx) = tx else { return };
    // If SQLite has ended the transaction already, the savepoint opens one. After a failed rollback the pool would close
    // the connection in the background, and the file's locks would depend on real time.
    let _ = run_to_completion(D::run_sql(&mut tx, "SAVEPOINT simulation"));
    let _ = run_to_completion(D::rollback(tx));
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
            Some(tx) => run_to_completion(work(D::connection_mut(tx))).map_err(|error| error.to_string())?,
            None => return Err(injected_error().to_string()),
        }
        self.after(TransactionStep::Effect).await.map_err(|error| error.to_string())
    }

    async fn before(&self, step: TransactionStep) -> Result<(), DatabaseError> {
        match &self.observer {
            Some(observer) => observer.before(step).await.map_err(|InjectedFailure| injected_error()),
            None => Ok(()),
        }
    }

    async fn after(&self, step: TransactionStep) -> Result<(), DatabaseError> {
        match &self.observer {
            Some(observer) => observer.after(step).await.map_err(|InjectedFailure| injected_error()),
            None => Ok(()),
        }
    }
}

impl<D: Database> Drop for ObservedTx<D> {
    fn drop(&mut self) {
        roll_back::<D>(self.slot.lock().take());
    }
}

impl<D: Database> sealed::Sealed for ObservedDatabase<D> {}

impl<D: Database> Database for ObservedDatabase<D> {
    type Tx = ObservedTx<D>;
    type Connection = ObservedTx<D>;
    type Handle<'t> = &'t mut ObservedTx<D>;
    /// Zero, because the holder of the writer's permit makes no progress while the simulation runs another task.
    const WRITER_TIMEOUT: Duration = Duration::ZERO;
    const COMBINES_STATEMENTS: bool = false;

    fn driver_pool(&self) -> Option<DriverPool> {
        self.database.driver_pool()
    }

    async fn wrap(
        &self,
        purpose: SqlTransactionPurpose,
        begin: BoxFuture<'_, Result<ConnectionLease, DatabaseError>>,
    ) -> Result<ObservedTx<D>, DatabaseError> {
        let observer = (purpose == SqlTransactionPurpose::User).then(|| self.observer.clone());
        if let Some(observer) = &observer {
            observer.before(TransactionStep::Begin).await.map_err(|InjectedFailure| injected_error())?;
        }
        let running = RunningBegin::start();
        // The other tasks run first, however fast the database is.
        yield_now().await;
        let begun = self.database.wrap(purpose, begin).await?;
        drop(running);
        let tx = ObservedTx { session: D::session(&begun).clone(), slot: Arc::new(Mutex::new(Some(begun))), observer };
        self.register(&tx.slot);
        tx.after(TransactionStep::Begin).await?;
        Ok(tx)
    }

    fn session(tx: &ObservedTx<D>) -> &Session {
        &tx.session
    }

    fn connection(tx: &ObservedTx<D>) -> &ObservedTx<D> {
        tx
    }

    fn connection_mut(tx: &mut ObservedTx<D>) -> &mut ObservedTx<D> {
        tx
    }

    fn has_begun(_: &Self::Handle<'_>) -> bool {
        true
    }

    fn run_sql_in<'h>(tx: &'h mut Self::Handle<'_>, sql: String) -> BoxFuture<'h, Result<(), DatabaseError>> {
        let tx: &mut ObservedTx<D> = tx;
        Box::pin(async move { Self::run_sql(tx, &sql).await })
    }

    fn rows_in<'h, const B: usize, const N: usize>(
        tx: &'h mut Self::Handle<'_>,
        sql: &'h str,
        values: &'h [SqlValue<'h>],
    ) -> BoxFuture<'h, Result<Vec<RowColumns<B, N>>, DatabaseError>> {
        Box::pin(Self::rows(tx, sql, values))
    }

    fn run_request<'r>(
        tx: &'r mut Self::Tx,
        request: SqlRequest<'r>,
    ) -> BoxFuture<'r, Result<SqlOutput, DatabaseError>> {
        let step = match &request {
            SqlRequest::Script(sql) => sql.contains("checkback_marker").then_some(TransactionStep::Marker),
            SqlRequest::Statement(sql, _) => {
                sql.contains("INSERT INTO checkback_inbox (").then_some(TransactionStep::InboxRow)
            }
        };
        Box::pin(async move {
            if let Some(step) = step {
                tx.before(step).await?;
            }
            let output =
                run_to_completion(D::run_request(tx.slot.lock().as_mut().ok_or_else(injected_error)?, request))?;
            if let Some(step) = step {
                tx.after(step).await?;
            }
            Ok(output)
        })
    }

    async fn commit_with(tx: ObservedTx<D>, last: &[&str]) -> Result<(), SqlCommitError> {
        tx.before(TransactionStep::Commit).await.map_err(SqlCommitError::Unknown)?;
        let inner = tx.slot.lock().take();
        let committed = match inner {
            Some(tx) => run_to_completion(D::commit_with(tx, last)),
            None => Err(SqlCommitError::Unknown(injected_error())),
        };
        tx.after(TransactionStep::Commit).await.map_err(SqlCommitError::Unknown)?;
        committed
    }

    async fn rollback(tx: ObservedTx<D>) -> Result<(), DatabaseError> {
        let inner = tx.slot.lock().take();
        inner.map_or(Ok(()), |tx| run_to_completion(D::rollback(tx)))
    }
}
