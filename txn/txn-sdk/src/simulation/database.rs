//! Wraps a real database for simulations. The SDK's own statements, locks and commits run unchanged. An observer sees
//! each step of the user's transactions, and may fail it or lose its response. Each call to the database blocks until
//! it is done, so the simulation never sees one half-way. The exception is a begin: see [`is_beginning_transaction`].
//!
//! The database outlives simulated processes. The open transactions of a crashed process are rolled back.

use std::cell::Cell;
use std::convert::Infallible;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_executor::block_on;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::task::{unconstrained, yield_now};

use super::StepFuture;
use crate::database::{
    Database, DatabaseError, Dialect, NumberColumns, RowColumns, SdkPoolSize, SqlCommitError, SqlTransactionPurpose,
    SqlValue, sealed,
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
    dialect: &'static Dialect,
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

/// `$work` with the transaction in `$slot`.
macro_rules! with_tx {
    ($slot:expr, |$tx:ident| $work:expr) => {
        match $slot.lock().as_mut() {
            Some($tx) => run_to_completion($work),
            None => Err(injected_error()),
        }
    };
}

impl<D: Database> Drop for ObservedTx<D> {
    fn drop(&mut self) {
        roll_back::<D>(self.slot.lock().take());
    }
}

impl<D: Database> sealed::Sealed for ObservedDatabase<D> {}

impl<D: Database> Database for ObservedDatabase<D> {
    type Tx = ObservedTx<D>;
    type Idle = Infallible;
    type Connection = ObservedTx<D>;
    type Handle<'t> = &'t mut ObservedTx<D>;
    /// Zero, because the holder of the writer's permit makes no progress while the simulation runs another task.
    const WRITER_TIMEOUT: Duration = Duration::ZERO;

    fn with_own_pool(&self, size: SdkPoolSize) -> Self {
        Self { database: self.database.with_own_pool(size), ..self.clone() }
    }

    fn dialect(&self) -> Result<&'static Dialect, DatabaseError> {
        self.database.dialect()
    }

    fn dialect_of(tx: &ObservedTx<D>) -> &'static Dialect {
        tx.dialect
    }

    async fn set_up(&self) -> Result<(), DatabaseError> {
        self.database.set_up().await
    }

    async fn begin_as(&self, begin: SqlTransactionPurpose) -> Result<ObservedTx<D>, DatabaseError> {
        let mut tx = ObservedTx { slot: Arc::default(), dialect: self.database.dialect()?, observer: None };
        tx.observer = (begin == SqlTransactionPurpose::User).then(|| self.observer.clone());
        tx.before(TransactionStep::Begin).await?;
        let running = RunningBegin::start();
        // The other tasks run first, however fast the database is.
        yield_now().await;
        let begun = self.database.begin_as(begin).await?;
        drop(running);
        *tx.slot.lock() = Some(begun);
        self.register(&tx.slot);
        tx.after(TransactionStep::Begin).await?;
        Ok(tx)
    }

    async fn begin_with_sql(idle: Infallible, _first: &[String]) -> Result<ObservedTx<D>, DatabaseError> {
        match idle {}
    }

    fn connection(tx: &ObservedTx<D>) -> &ObservedTx<D> {
        tx
    }

    fn connection_mut(tx: &mut ObservedTx<D>) -> &mut ObservedTx<D> {
        tx
    }

    fn handle(tx: &mut Self::Tx) -> Self::Handle<'_> {
        tx
    }

    fn has_begun(_: &Self::Handle<'_>) -> bool {
        true
    }

    fn run_sql_in<'h>(tx: &'h mut Self::Handle<'_>, sql: String) -> BoxFuture<'h, Result<(), DatabaseError>> {
        let tx: &mut ObservedTx<D> = tx;
        Box::pin(async move { Self::run_sql(tx, &sql).await })
    }

    async fn execute(tx: &mut ObservedTx<D>, sql: &'static str, values: &[SqlValue<'_>]) -> Result<u64, DatabaseError> {
        let step = sql.contains("INSERT INTO checkback_inbox (").then_some(TransactionStep::InboxRow);
        if let Some(step) = step {
            tx.before(step).await?;
        }
        let rows = with_tx!(tx.slot, |tx| D::execute(tx, sql, values))?;
        if let Some(step) = step {
            tx.after(step).await?;
        }
        Ok(rows)
    }

    async fn row<const N: usize>(
        tx: &mut ObservedTx<D>,
        sql: &'static str,
        values: &[SqlValue<'_>],
    ) -> Result<Option<NumberColumns<N>>, DatabaseError> {
        with_tx!(tx.slot, |tx| D::row(tx, sql, values))
    }

    fn rows_in<'h, const B: usize, const N: usize>(
        tx: &'h mut Self::Handle<'_>,
        sql: &'static str,
        values: &'h [SqlValue<'h>],
    ) -> BoxFuture<'h, Result<Vec<RowColumns<B, N>>, DatabaseError>> {
        let rows = with_tx!(tx.slot, |tx| D::rows::<B, N>(tx, sql, values));
        Box::pin(std::future::ready(rows))
    }

    async fn run_sql(tx: &mut ObservedTx<D>, sql: &str) -> Result<(), DatabaseError> {
        let marks = sql.contains("checkback_marker");
        if marks {
            tx.before(TransactionStep::Marker).await?;
        }
        with_tx!(tx.slot, |tx| D::run_sql(tx, sql))?;
        if marks {
            tx.after(TransactionStep::Marker).await?;
        }
        Ok(())
    }

    async fn commit(tx: ObservedTx<D>) -> Result<(), SqlCommitError> {
        tx.before(TransactionStep::Commit).await.map_err(SqlCommitError::Unknown)?;
        let inner = tx.slot.lock().take();
        let committed = match inner {
            Some(tx) => run_to_completion(D::commit(tx)),
            None => Err(SqlCommitError::Unknown(injected_error())),
        };
        tx.after(TransactionStep::Commit).await.map_err(SqlCommitError::Unknown)?;
        committed
    }

    async fn rollback(tx: ObservedTx<D>) -> Result<(), DatabaseError> {
        let inner = tx.slot.lock().take();
        inner.map_or(Ok(()), |tx| run_to_completion(D::rollback(tx)))
    }

    async fn close(&self) {
        self.database.close().await;
    }
}
