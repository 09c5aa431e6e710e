//! A connection while the SDK uses it. Each statement has a timeout, and only a working connection without a transaction returns
//! to its pool.

use std::{
    any::Any,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::BoxFuture;
use tokio::{runtime::Handle, sync::OwnedSemaphorePermit, time::timeout};

use super::{
    DatabaseError, Engine, OpenTransaction, Query, Session, SqlCommitError, SqlExecutor, SqlFuture, SqlOutput,
    Statement,
    driver::{DriverConnection, with_driver},
    endpoint::{AcquiredConnection, DatabaseEndpoint},
};

/// The timeout of COMMIT, and of a statement on a reserved connection.
pub(super) const STATEMENT_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout of a statement in the user's transaction. The server's timeout for a lock comes first, which is 50 s by default.
const USER_STATEMENT_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of a request that waits for nothing, such as BEGIN or a ping.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection may take to close. Its socket is dropped then.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Dropping the guard rolls its transaction back in the background.
pub struct ConnectionGuard {
    /// `None`: the connection is released.
    connection: Option<Box<AcquiredConnection>>,
    session: Session,
    statement_timeout: Duration,
    is_broken: bool,
    has_begun: bool,
    /// The session has a timeout that outlasts its transaction on MySQL.
    has_server_timeout: bool,
    /// The background rollback owns this guard. If that is dropped too, the runtime is shutting down.
    is_abandoned: bool,
}

impl ConnectionGuard {
    pub(super) fn new(endpoint: Arc<DatabaseEndpoint>, connection: AcquiredConnection) -> Self {
        Self {
            statement_timeout: if connection.is_reserved { STATEMENT_TIMEOUT } else { USER_STATEMENT_TIMEOUT },
            connection: Some(Box::new(connection)),
            session: Session { endpoint, acquired: Instant::now() },
            is_broken: false,
            has_begun: false,
            has_server_timeout: false,
            is_abandoned: false,
        }
    }

    fn acquired(&self) -> &AcquiredConnection {
        self.connection.as_ref().expect("the connection is not released")
    }

    /// Keeps the permits until the connection is released, which may be long after a drop.
    pub(super) fn holding(mut self, permits: Vec<OwnedSemaphorePermit>) -> Self {
        self.connection.as_mut().expect("the connection is not released").permits.extend(permits);
        self
    }

    pub(super) fn driver(&mut self) -> &mut DriverConnection {
        &mut self.connection.as_mut().expect("the connection is not released").driver
    }

    /// Calls the driver. After a timeout or a cancellation the connection is broken, because its next response could be this one.
    async fn call<'c, T>(
        &'c mut self,
        limit: Duration,
        call: impl FnOnce(&'c mut DriverConnection) -> BoxFuture<'c, sqlx::Result<T>>,
    ) -> Result<T, DatabaseError> {
        if std::mem::replace(&mut self.is_broken, true) {
            return Err(DatabaseError::ConnectionLost);
        }
        let response = call(&mut self.connection.as_mut().expect("the connection is not released").driver);
        // SQLite has no network, and its busy timeout ends each wait.
        let result = match self.session.engine() {
            Engine::Sqlite => Ok(response.await),
            _ => timeout(limit, response).await.or(Err(DatabaseError::Timeout(limit))),
        };
        let result = result.and_then(|result| Ok(result?));
        self.is_broken = result.as_ref().is_err_and(DatabaseError::is_connection_error);
        if let Err(error) = &result
            && error.needs_new_connections()
        {
            self.session.discard_connections(error);
        }
        result
    }

    async fn run_within(&mut self, limit: Duration, mut query: Query<'_>) -> Result<SqlOutput, DatabaseError> {
        query.schema = query.schema.take().or_else(|| self.session.endpoint.schema.get().cloned());
        let requests = query.requests(self.engine());
        if requests.is_empty() {
            return Ok(SqlOutput::default());
        }
        self.call(limit, |driver| driver.as_dyn().send(requests)).await
    }

    pub(super) async fn begin(&mut self, statement: Statement) -> Result<(), DatabaseError> {
        let script = self.engine().sql(statement).expect("the caller has chosen a statement of this engine");
        self.call(RESPONSE_TIMEOUT, |driver| driver.as_dyn().begin_level(Some(script))).await?;
        self.has_begun = true;
        Ok(())
    }

    /// Runs the statement that makes the server end the transaction, and so release its locks, if this client stays silent for `limit`.
    pub(super) async fn set_server_timeout(
        &mut self,
        statement: Statement,
        limit: Duration,
    ) -> Result<(), DatabaseError> {
        self.has_server_timeout = true;
        self.statement_timeout = self.statement_timeout.max(limit + RESPONSE_TIMEOUT);
        let query = Query::new(statement).bind("timeout_ms", limit.as_millis() as i64);
        self.run_within(RESPONSE_TIMEOUT, query).await.map(drop)
    }

    /// Fails if the connection is lost or the server is read-only. It needs a connection without a transaction.
    pub(super) async fn require_writable(&mut self) -> Result<(), DatabaseError> {
        match self.run_within(RESPONSE_TIMEOUT, Query::new(Statement::SelectWritable)).await?.number("is_writable")? {
            Some(1) => Ok(()),
            Some(_) => Err(self.session.discard_as_read_only()),
            None => Err(DatabaseError::out_of_sync()),
        }
    }

    async fn depth(&mut self) -> Result<usize, DatabaseError> {
        if self.engine() == Engine::Sqlite && self.driver().as_dyn().depth() != 1 {
            // SQLite's driver counts a queued rollback only when it has run.
            self.call(RESPONSE_TIMEOUT, |driver| driver.as_dyn().finish_queued()).await?;
        }
        Ok(self.driver().as_dyn().depth())
    }

    async fn try_commit(&mut self) -> Result<(), SqlCommitError> {
        match self.depth().await.map_err(SqlCommitError::Rejected)? {
            0 => return Err(SqlCommitError::Ended(DatabaseError::TransactionEnded)),
            1 => {}
            _ => return Err(SqlCommitError::Rejected(DatabaseError::NestedTransactionOpen)),
        }
        self.call(STATEMENT_TIMEOUT, |driver| driver.as_dyn().commit_level()).await.map_err(SqlCommitError::of_commit)
    }

    async fn try_rollback(&mut self) -> Result<(), DatabaseError> {
        let depth = self.depth().await?;
        let is_sqlite = self.engine() == Engine::Sqlite;
        if self.acquired().is_reserved && depth == 1 && !is_sqlite {
            return self.call(RESPONSE_TIMEOUT, |driver| driver.as_dyn().rollback_level()).await;
        }
        self.driver().as_dyn().queue_rollback();
        if depth != 1 {
            // A begin that has failed halfway is not counted.
            self.run_within(RESPONSE_TIMEOUT, Query::new(Statement::Rollback)).await?;
        }
        if is_sqlite {
            return self.call(RESPONSE_TIMEOUT, |driver| driver.as_dyn().finish_queued()).await;
        }
        // The SDK does not see the errors of a user's statements. So it asks whether the server has become read-only, for
        // example in a failover.
        self.require_writable().await
    }

    pub(super) async fn roll_back(&mut self) -> Result<(), DatabaseError> {
        // The server has rolled back before it reports that it is read-only.
        let result = self.try_rollback().await.or_else(|error| if error.is_read_only() { Ok(()) } else { Err(error) });
        self.is_broken = result.is_err();
        self.release().await;
        result
    }

    /// Releases the connection. Unless it is broken, its transaction must have ended.
    pub(super) async fn release(&mut self) {
        if self.has_server_timeout && self.run_within(RESPONSE_TIMEOUT, Query::new(Statement::End)).await.is_err() {
            self.is_broken = true;
        }
        let Some(mut connection) = self.connection.take() else { return };
        let is_unwanted = self.session.is_discarded() || connection.is_spare;
        if self.is_broken || Handle::try_current().is_err() {
            connection.driver.abort();
        } else if is_unwanted || connection.driver.as_dyn().depth() > 0 {
            let AcquiredConnection { driver, permits, .. } = *connection;
            tokio::spawn(async move {
                let _ = timeout(CLOSE_TIMEOUT, driver.close_and_wait()).await;
                drop(permits);
            });
        } else {
            // After the cancelled end of a savepoint, SQLite's driver ignores the next rollback. That must not be the user's.
            connection.driver.as_dyn().queue_rollback();
        }
    }
}

impl SqlExecutor for ConnectionGuard {
    fn engine(&self) -> Engine {
        self.session.engine()
    }

    fn run<'r>(&'r mut self, query: Query<'r>) -> SqlFuture<'r, SqlOutput> {
        // sqlx 0.9.1 rolls the whole transaction back if the begin of a savepoint fails or is cancelled.
        // The statement would commit by itself.
        if self.has_begun && self.driver().as_dyn().depth() == 0 {
            return Box::pin(std::future::ready(Err(DatabaseError::TransactionEnded)));
        }
        Box::pin(self.run_within(self.statement_timeout, query))
    }
}

impl OpenTransaction for ConnectionGuard {
    fn session(&self) -> &Session {
        &self.session
    }

    fn connection(&self) -> &dyn Any {
        with_driver!(&self.acquired().driver, DriverConnection(connection) => &**connection)
    }

    fn connection_mut(&mut self) -> &mut dyn Any {
        self.driver().as_dyn()
    }

    fn commit(mut self: Box<Self>) -> BoxFuture<'static, Result<(), SqlCommitError>> {
        Box::pin(async move {
            let committed = self.try_commit().await;
            match committed {
                Ok(()) => self.release().await,
                Err(_) => drop(self.roll_back().await),
            }
            committed
        })
    }

    fn rollback(mut self: Box<Self>) -> SqlFuture<'static, ()> {
        Box::pin(async move { self.roll_back().await })
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        let Some(connection) = self.connection.take() else { return };
        if !self.is_abandoned
            && !self.is_broken
            && let Ok(runtime) = Handle::try_current()
        {
            let session = self.session.clone();
            let guard = Self { connection: Some(connection), session, is_abandoned: true, ..*self };
            runtime.spawn(Box::new(guard).rollback());
        } else {
            connection.driver.abort();
        }
    }
}
