//! Begins transactions: the user's on her pool, and the SDK's own on the reserved connections.

use std::{fmt, sync::Arc, time::Duration};

use tokio::sync::OwnedSemaphorePermit;

use super::{
    ConnectionLease, ConnectionLimit, Database, DatabaseAdapter, DatabaseError, Engine, IsolationLevel,
    OpenTransaction, SqlExecutor, SqlFuture, SqlOutput, SqlRequest, SqlTransaction, SqlTransactionPurpose,
    endpoint::DatabaseEndpoint, priority::Priority, require_primary, session::SessionLabel,
    user_transaction::writer_permit,
};

const DEFAULT_LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// The server ends the session of a relay that stays silent in a transaction for this long.
const RELAY_SILENCE_TIMEOUT: Duration = Duration::from_secs(15);

/// The user's pool together with its reserved connections. It connects on demand, and is cheap to clone.
#[derive(Clone)]
pub(crate) struct SdkPool {
    pub(super) adapter: Arc<dyn DatabaseAdapter>,
    pub(super) endpoint: Arc<DatabaseEndpoint>,
    /// The level of the user's transactions. `None`: the default of the connections.
    pub(crate) isolation: Option<IsolationLevel>,
    /// How long the SDK's own transactions wait for a lock.
    pub(crate) lock_timeout: Duration,
    pub(super) priority: Priority,
}

impl SdkPool {
    pub(crate) fn new(database: &impl Database) -> Result<Self, DatabaseError> {
        let endpoint = DatabaseEndpoint::of(database.driver_pool().ok_or(DatabaseError::Unsupported)?);
        Ok(Self {
            adapter: Arc::new(database.clone()),
            endpoint,
            isolation: None,
            lock_timeout: DEFAULT_LOCK_TIMEOUT,
            priority: Priority::Normal,
        })
    }

    pub(crate) fn with_lock_timeout(&self, lock_timeout: Duration) -> Self {
        Self { lock_timeout, ..self.clone() }
    }

    pub(crate) fn with_high_priority(&self) -> Self {
        Self { priority: Priority::High, ..self.clone() }
    }

    /// Returns a pool with reserved connections of its own, which count toward `limit`.
    pub(crate) fn under_limit(&self, limit: &Arc<ConnectionLimit>) -> Self {
        Self { endpoint: DatabaseEndpoint::under_limit(self.endpoint.pool.clone(), limit), ..self.clone() }
    }

    /// Replaces all connections, because new ones may reach another server.
    pub(crate) fn discard_connections(&self, cause: &DatabaseError) {
        self.endpoint.discard_connections(cause);
    }

    pub(crate) fn engine(&self) -> Engine {
        self.endpoint.pool.engine()
    }

    /// Begins a transaction on a reserved connection.
    pub(crate) async fn begin(&self, purpose: SqlTransactionPurpose) -> Result<SqlTransaction, DatabaseError> {
        self.begin_holding(purpose, &[], Vec::new()).await
    }

    /// Begins a write of the relay. Other relays wait for its locks, so the server releases them if this machine dies. On SQLite a
    /// producer's relay queues with the user's transactions, so that they cannot starve it.
    pub(crate) async fn begin_for_relay(&self) -> Result<SqlTransaction, DatabaseError> {
        let first = self.engine().limit_silence(RELAY_SILENCE_TIMEOUT);
        let permits = Vec::from_iter(writer_permit(self).await);
        self.begin_holding(SqlTransactionPurpose::Write, first.as_slice(), permits).await
    }

    async fn begin_holding(
        &self,
        purpose: SqlTransactionPurpose,
        first: &[String],
        permits: Vec<OwnedSemaphorePermit>,
    ) -> Result<SqlTransaction, DatabaseError> {
        use SqlTransactionPurpose::{Cleanup, Write};
        // A binary log of statements rejects writes at the isolation level of a clean-up.
        let logs_statements = self.endpoint.features.get().is_some_and(|features| features.logs_statements);
        let purpose = if purpose == Cleanup && logs_statements { Write } else { purpose };
        let mut tx = self.begin_with(purpose, first, permits).await?;
        // MySQL lets an administrator write on a replica. A tombstone there would not wait for the primary's open transaction.
        if self.engine() == Engine::MySql && matches!(purpose, Write | Cleanup) {
            require_primary(&mut tx).await?;
        }
        Ok(tx)
    }

    /// Begins a transaction, and runs the statements `first` in the same round trip.
    pub(super) fn begin_with<'a>(
        &'a self,
        purpose: SqlTransactionPurpose,
        first: &'a [String],
        permits: Vec<OwnedSemaphorePermit>,
    ) -> SqlFuture<'a, SqlTransaction> {
        let begin = ConnectionLease::acquire(self, purpose, move |lease| {
            let mut script = vec![self.begin_statement(purpose)];
            script.extend(lease.session().label.map(SessionLabel::lock));
            script.extend_from_slice(first);
            Box::pin(lease.call(move |driver| driver.as_dyn().begin_level(Some(script.join("; ")))))
        });
        self.adapter.wrap(purpose, Box::pin(async move { Ok(begin.await?.0.holding(permits)) }))
    }

    fn begin_statement(&self, purpose: SqlTransactionPurpose) -> String {
        let engine = self.engine();
        if purpose != SqlTransactionPurpose::User {
            return engine.begin_reserved(purpose, self.lock_timeout);
        }
        match self.isolation {
            // With one writer, every transaction is serializable.
            Some(level) if engine != Engine::Sqlite => format!("{}; {}", level.statement(), engine.begin_guarded()),
            _ => engine.begin_guarded().to_owned(),
        }
    }

    pub(crate) fn reader(&self) -> AutocommitExecutor<'_> {
        AutocommitExecutor { pool: self, purpose: SqlTransactionPurpose::Read }
    }

    pub(crate) fn writer(&self) -> AutocommitExecutor<'_> {
        AutocommitExecutor { pool: self, purpose: SqlTransactionPurpose::Write }
    }

    /// Runs queries in a transaction of their own, with one round trip to a server.
    pub(crate) fn read_in_one_round_trip(&self, queries: String) -> SqlFuture<'_, SqlOutput> {
        let (begin, end) = match self.engine() {
            Engine::Sqlite => return Box::pin(async move { self.reader().run_script(queries).await }),
            Engine::MySql => (self.begin_statement(SqlTransactionPurpose::Read), "; COMMIT"),
            // The statements of one message share a transaction. Their rows come as text, in which sqlx reads only hexadecimal bytes.
            Engine::Postgres => {
                let millis = self.lock_timeout.as_millis();
                let settings = format!("SET LOCAL lock_timeout = {millis}; SET LOCAL bytea_output = 'hex'");
                (format!("SET TRANSACTION ISOLATION LEVEL READ COMMITTED; {settings}"), "")
            }
        };
        Box::pin(self.with_reserved(move |lease| {
            let label = lease.session().label.map(|label| label.lock() + ";").unwrap_or_default();
            lease.run_script(format!("{begin}; {label} {queries}{end}"))
        }))
    }

    /// Runs a short script that may be repeated, and leaves no transaction open. It has no label, so it counts as lost after
    /// two lookups.
    pub(super) fn run_without_transaction(&self, sql: String) -> SqlFuture<'_, SqlOutput> {
        Box::pin(self.with_reserved(move |lease| lease.run_script(sql.clone())))
    }

    /// Fails with [`DatabaseError::ReadOnly`] unless the server is a primary.
    pub(crate) async fn require_primary(&self) -> Result<(), DatabaseError> {
        let mut tx = self.begin(SqlTransactionPurpose::Read).await?;
        require_primary(&mut tx).await?;
        tx.rollback().await
    }

    /// Checks that the server responds and accepts writes. It uses an open connection, so that a failover which breaks the
    /// handlers' connections breaks this one too.
    pub(crate) async fn check_health(&self, tests_new_connection: bool) -> Result<(), DatabaseError> {
        let check = || Box::pin(self.with_reserved(|lease| Box::pin(lease.require_writable())));
        check().await?;
        if tests_new_connection {
            self.endpoint.close_idle_reserved();
            check().await?;
        }
        Ok(())
    }

    async fn with_reserved<T>(
        &self,
        request: impl for<'l> Fn(&'l mut ConnectionLease) -> SqlFuture<'l, T>,
    ) -> Result<T, DatabaseError> {
        let (mut lease, output) = ConnectionLease::acquire(self, SqlTransactionPurpose::Read, request).await?;
        lease.release();
        Ok(output)
    }
}

/// Runs each request in a transaction of its own, on a reserved connection.
pub(crate) struct AutocommitExecutor<'p> {
    pool: &'p SdkPool,
    purpose: SqlTransactionPurpose,
}

impl SqlExecutor for AutocommitExecutor<'_> {
    fn engine(&self) -> Engine {
        self.pool.engine()
    }

    fn run<'r>(&'r mut self, request: SqlRequest<'r>) -> SqlFuture<'r, SqlOutput> {
        Box::pin(async move {
            let mut tx = self.pool.begin(self.purpose).await?;
            let output = tx.run(request).await?;
            tx.commit().await?;
            Ok(output)
        })
    }
}

impl fmt::Debug for SdkPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SdkPool").field("engine", &self.engine()).finish_non_exhaustive()
    }
}
