//! Begins transactions: the user's on her pool, and the SDK's own on the reserved connections.

use std::{fmt, sync::Arc, time::Duration};

use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, sleep},
};

use super::{
    ConnectionGuard, ConnectionLimit, Database, DatabaseAdapter, DatabaseError, Engine, IsolationLevel, Query,
    SqlExecutor, SqlFuture, SqlOutput, SqlTransaction, Statement,
    endpoint::{DatabaseEndpoint, Priority, RESERVED_CONNECTIONS},
    require_primary,
    user_transaction::writer_permit,
};

/// The server ends a write of the SDK whose client stays silent for this long. Other instances may wait for its locks.
/// PostgreSQL's `begin_batch` repeats the value.
pub(crate) const WRITE_SERVER_TIMEOUT: Duration = Duration::from_secs(15);
/// The pause between two attempts to get SQLite's write lock.
const SQLITE_LOCK_INTERVAL: Duration = Duration::from_millis(2);

/// What a transaction is for. All but the first run on the reserved connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SqlTransactionPurpose {
    /// The user's work, with the isolation that the user has set.
    User,
    Read,
    Write,
    /// A user's transaction waits for it, and it usually only reads. The caller checks that the server is a primary before it
    /// writes.
    UrgentWrite,
    /// A write that locks no gaps on MySQL.
    Cleanup,
    /// A relay's batch on PostgreSQL. Its BEGIN also sets the server's timeouts.
    Batch,
}

/// The user's pool together with its reserved connections. It connects on demand, and is cheap to clone.
#[derive(Clone)]
pub(crate) struct SdkPool {
    pub(super) adapter: Arc<dyn DatabaseAdapter>,
    pub(super) endpoint: Arc<DatabaseEndpoint>,
    /// The level of the user's transactions. `None`: the default of the connections.
    pub(crate) isolation: Option<IsolationLevel>,
    /// The server ends a user's transaction whose client stays silent for this long.
    pub(super) server_timeout: Option<Duration>,
    /// How long the SDK's own transactions wait for a lock.
    lock_timeout: Duration,
    priority: Priority,
}

impl SdkPool {
    /// The statements that begin a transaction set this one. Any other takes a further round trip.
    pub(crate) const DEFAULT_LOCK_TIMEOUT: Duration = Duration::from_secs(5);

    pub(crate) fn new(database: &impl Database) -> Result<Self, DatabaseError> {
        Ok(Self {
            adapter: Arc::new(database.clone()),
            endpoint: DatabaseEndpoint::of(database.driver_pool().ok_or(DatabaseError::Unsupported)?),
            isolation: None,
            server_timeout: None,
            lock_timeout: Self::DEFAULT_LOCK_TIMEOUT,
            priority: Priority::Normal,
        })
    }

    pub(crate) fn with_lock_timeout(&self, lock_timeout: Duration) -> Self {
        Self { lock_timeout, ..self.clone() }
    }

    /// Returns a pool that may take the last reserved connection.
    pub(crate) fn with_high_priority(&self) -> Self {
        Self { priority: Priority::High, ..self.clone() }
    }

    /// Returns a pool with reserved connections of its own, which count toward `limit`.
    pub(crate) fn under_limit(&self, limit: &ConnectionLimit) -> Self {
        Self { endpoint: Arc::new(DatabaseEndpoint::new(self.endpoint.pool.clone(), limit)), ..self.clone() }
    }

    /// Replaces all connections, because new ones may reach another server.
    pub(crate) fn discard_connections(&self) {
        self.endpoint.discard_connections();
    }

    /// Replaces the SDK's own connections, and leaves those of the user's pool open.
    pub(crate) fn discard_reserved(&self) {
        self.endpoint.discard_reserved();
    }

    pub(crate) fn engine(&self) -> Engine {
        self.endpoint.pool.engine()
    }

    /// Begins a transaction on a reserved connection.
    pub(crate) fn begin(&self, purpose: SqlTransactionPurpose) -> SqlFuture<'_, SqlTransaction> {
        self.begin_holding(purpose, Vec::new())
    }

    /// Begins a write of the relay. On SQLite a producer's relay queues with the user's transactions, so that they cannot starve it.
    pub(crate) async fn begin_for_relay(&self) -> Result<SqlTransaction, DatabaseError> {
        self.begin_holding(SqlTransactionPurpose::Write, Vec::from_iter(writer_permit(self).await)).await
    }

    /// Works like [`Self::begin_for_relay`], for the transaction that replaces rows with markers.
    pub(crate) async fn begin_for_batch(&self) -> Result<SqlTransaction, DatabaseError> {
        match self.engine() {
            Engine::Postgres => self.begin(SqlTransactionPurpose::Batch).await,
            _ => self.begin_for_relay().await,
        }
    }

    pub(super) fn begin_holding(
        &self,
        purpose: SqlTransactionPurpose,
        permits: Vec<OwnedSemaphorePermit>,
    ) -> SqlFuture<'_, SqlTransaction> {
        let begin = self.check_out(purpose, move |guard| match purpose {
            SqlTransactionPurpose::User => Box::pin(self.clone().begin_for_user(guard)),
            _ => Box::pin(self.clone().begin_reserved(guard, purpose)),
        });
        self.adapter.wrap(purpose, Box::pin(async move { Ok(begin.await?.0.holding(permits)) }))
    }

    async fn begin_for_user(self, guard: &mut ConnectionGuard) -> Result<(), DatabaseError> {
        // After BEGIN, this query would fix the transaction's snapshot and isolation level.
        self.refresh_sample(guard).await?;
        // With one writer, every transaction is serializable.
        let isolation = if self.engine() == Engine::Sqlite { None } else { self.isolation };
        guard.begin(isolation.map_or(Statement::BeginUser, IsolationLevel::begin_statement)).await?;
        if let Some(limit) = self.server_timeout {
            guard.set_server_timeout(Statement::Begin, limit).await?;
        }
        Ok(())
    }

    async fn begin_reserved(
        self,
        guard: &mut ConnectionGuard,
        purpose: SqlTransactionPurpose,
    ) -> Result<(), DatabaseError> {
        use SqlTransactionPurpose::{Batch, Cleanup, Read, Write};
        let is_mysql = self.engine() == Engine::MySql;
        let statement = match purpose {
            Read => Statement::BeginRead,
            Batch => Statement::BeginBatch,
            Cleanup if is_mysql => Statement::BeginCleanup,
            _ => Statement::BeginWrite,
        };
        let began = Instant::now();
        while let Err(error) = guard.begin(statement).await {
            if !error.is_lock_timeout() || began.elapsed() >= self.lock_timeout {
                return Err(error);
            }
            sleep(SQLITE_LOCK_INTERVAL).await;
        }
        if self.lock_timeout != Self::DEFAULT_LOCK_TIMEOUT {
            let millis = self.lock_timeout.as_millis().clamp(1, i32::MAX as u128) as i64;
            Query::new(Statement::SetLockTimeout)
                .bind("millis", millis)
                .bind("seconds", (millis + 999) / 1000)
                .run(guard)
                .await?;
        }
        if matches!(purpose, Write | Cleanup) {
            let limit = if is_mysql { Statement::Begin } else { Statement::LimitTransaction };
            guard.set_server_timeout(limit, WRITE_SERVER_TIMEOUT).await?;
            // MySQL lets an administrator write on a replica. A tombstone there would not wait for the primary's open transaction.
            if is_mysql {
                require_primary(guard).await?;
            }
        }
        Ok(())
    }

    /// Acquires a connection, and runs its first request. If an idle connection turns out to be broken, it tries the next one.
    async fn check_out<T>(
        &self,
        purpose: SqlTransactionPurpose,
        first: impl for<'l> Fn(&'l mut ConnectionGuard) -> SqlFuture<'l, T>,
    ) -> Result<(ConnectionGuard, T), DatabaseError> {
        let mut retries = self.endpoint.pool.max_connections().max(RESERVED_CONNECTIONS);
        loop {
            let connection = match purpose {
                SqlTransactionPurpose::User => self.endpoint.acquire_for_user().await?,
                SqlTransactionPurpose::UrgentWrite => self.endpoint.acquire_reserved(Priority::High).await?,
                _ => self.endpoint.acquire_reserved(self.priority).await?,
            };
            let may_be_stale = connection.may_be_stale;
            let mut guard = ConnectionGuard::new(self.endpoint.clone(), connection);
            let error = match first(&mut guard).await {
                Ok(output) => return Ok((guard, output)),
                Err(error) => error,
            };
            let _ = guard.roll_back().await;
            if !may_be_stale || !error.is_connection_error() || retries == 0 {
                return Err(error);
            }
            retries -= 1;
        }
    }

    pub(crate) fn reader(&self) -> AutocommitExecutor<'_> {
        AutocommitExecutor { pool: self, purpose: SqlTransactionPurpose::Read }
    }

    pub(crate) fn writer(&self) -> AutocommitExecutor<'_> {
        AutocommitExecutor { pool: self, purpose: SqlTransactionPurpose::Write }
    }

    /// Fails with [`DatabaseError::ReadOnly`] unless the server is a primary.
    pub(crate) async fn require_primary(&self) -> Result<(), DatabaseError> {
        let mut tx = self.begin(SqlTransactionPurpose::Read).await?;
        require_primary(&mut *tx).await?;
        tx.rollback().await
    }

    /// Checks that the server responds and accepts writes. It uses an open connection, so that a failover which breaks the
    /// handlers' connections breaks this one too.
    pub(crate) async fn check_health(&self, tests_new_connection: bool) -> Result<(), DatabaseError> {
        let pool = self.with_high_priority();
        let check = || Box::pin(pool.without_transaction(|guard| Box::pin(guard.require_writable())));
        check().await?;
        if tests_new_connection {
            self.endpoint.discard_reserved();
            check().await?;
        }
        Ok(())
    }

    /// Runs a request that may be repeated on a reserved connection.
    pub(super) async fn without_transaction<T>(
        &self,
        request: impl for<'l> Fn(&'l mut ConnectionGuard) -> SqlFuture<'l, T>,
    ) -> Result<T, DatabaseError> {
        let (mut guard, output) = self.check_out(SqlTransactionPurpose::Read, request).await?;
        guard.release().await;
        Ok(output)
    }
}

/// Runs each query in a transaction of its own, on a reserved connection.
pub(crate) struct AutocommitExecutor<'p> {
    pool: &'p SdkPool,
    purpose: SqlTransactionPurpose,
}

impl SqlExecutor for AutocommitExecutor<'_> {
    fn engine(&self) -> Engine {
        self.pool.engine()
    }

    fn run<'r>(&'r mut self, query: Query<'r>) -> SqlFuture<'r, SqlOutput> {
        Box::pin(async move {
            if query.is_empty_on(self.engine()) {
                return Ok(SqlOutput::default());
            }
            let mut tx = self.pool.begin(self.purpose).await?;
            let output = tx.run(query).await?;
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
