//! A connection while the SDK uses it. Only a working connection without a transaction returns to its pool.

use std::{any::Any, io::ErrorKind};

use futures_util::future::BoxFuture;
use tokio::{runtime::Handle, sync::OwnedSemaphorePermit};

use super::{
    DatabaseError, Engine, OpenTransaction, SdkPool, Session, SqlCommitError, SqlExecutor, SqlFuture, SqlOutput,
    SqlRequest, SqlTransactionPurpose,
    driver::{DriverConnection, with_driver},
    endpoint::{AcquiredConnection, RESERVED_CONNECTIONS},
};

/// Dropping the lease rolls its transaction back in the background.
pub struct ConnectionLease {
    /// `None`: the lease has ended.
    connection: Option<Box<AcquiredConnection>>,
    session: Session,
    is_broken: bool,
    /// The background rollback owns this lease. If that is dropped too, the runtime is shutting down.
    is_abandoned: bool,
}

impl ConnectionLease {
    /// Acquires a connection, and runs its first request. If an idle connection turns out to be broken, it tries the next one.
    pub(super) async fn acquire<T>(
        SdkPool { endpoint, priority, .. }: &SdkPool,
        purpose: SqlTransactionPurpose,
        first: impl for<'l> Fn(&'l mut Self) -> SqlFuture<'l, T>,
    ) -> Result<(Self, T), DatabaseError> {
        let mut retries = endpoint.pool.limits().connections.max(RESERVED_CONNECTIONS);
        loop {
            let connection = Box::new(endpoint.acquire(purpose, *priority).await?);
            let may_be_stale = connection.may_be_stale;
            let session = Session::new(endpoint.clone());
            let mut lease = Self { connection: Some(connection), session, is_broken: false, is_abandoned: false };
            let error = match first(&mut lease).await {
                Ok(output) => return Ok((lease, output)),
                Err(error) => error,
            };
            let _ = lease.roll_back().await;
            if !may_be_stale || !error.is_connection_error() || retries == 0 {
                return Err(error);
            }
            retries -= 1;
        }
    }

    fn acquired(&self) -> &AcquiredConnection {
        self.connection.as_ref().expect("the lease has not ended")
    }

    /// Keeps the permits until the connection is released, which may be long after a drop.
    pub(super) fn holding(mut self, permits: Vec<OwnedSemaphorePermit>) -> Self {
        self.connection.as_mut().expect("the lease has not ended").permits.extend(permits);
        self
    }

    pub(super) fn driver(&mut self) -> &mut DriverConnection {
        &mut self.connection.as_mut().expect("the lease has not ended").driver
    }

    /// Calls the driver, and gives up if the connection falls silent.
    pub(super) async fn call<'c, T>(
        &'c mut self,
        call: impl FnOnce(&'c mut DriverConnection) -> BoxFuture<'c, sqlx::Result<T>>,
    ) -> Result<T, DatabaseError> {
        if self.is_broken {
            return Err(DatabaseError::ConnectionLost);
        }
        let connection = self.connection.as_mut().expect("the lease has not ended");
        let is_reserved = connection.reserved_since.is_some();
        let result = tokio::select! {
            biased;
            result = call(&mut connection.driver) => result.map_err(DatabaseError::from),
            () = self.session.lost_in_statement() => Err(DatabaseError::ConnectionLost),
        };
        if let Err(error) = &result {
            self.is_broken = error.is_connection_error();
            if matches!(error, DatabaseError::ConnectionLost) || (is_reserved && is_reset(error)) {
                self.session.distrust_connections(error);
            } else if error.needs_new_connections() {
                self.session.discard_connections(error);
            }
        }
        result
    }

    /// Fails if the connection is lost or the server is read-only. It needs a connection without a transaction.
    pub(super) async fn require_writable(&mut self) -> Result<(), DatabaseError> {
        let statements = self.engine().read_only_check();
        let result = run_all(self, &statements).await;
        if result?.rows.is_empty() { Ok(()) } else { Err(self.session.discard_as_read_only()) }
    }

    async fn depth(&mut self) -> Result<usize, DatabaseError> {
        if self.engine() == Engine::Sqlite && self.driver().as_dyn().depth() != 1 {
            // SQLite's driver counts a queued rollback only when it has run.
            self.call(|driver| driver.as_dyn().finish_queued()).await?;
        }
        Ok(self.driver().as_dyn().depth())
    }

    async fn try_commit(&mut self) -> Result<(), SqlCommitError> {
        match self.depth().await.map_err(SqlCommitError::Rejected)? {
            0 => Err(SqlCommitError::Ended(DatabaseError::TransactionEnded)),
            1 => self.call(|driver| driver.as_dyn().commit_level()).await.map_err(SqlCommitError::classify),
            _ => Err(SqlCommitError::Rejected(DatabaseError::NestedTransactionOpen)),
        }
    }

    async fn try_rollback(&mut self) -> Result<(), DatabaseError> {
        let depth = self.depth().await?;
        let is_sqlite = self.engine() == Engine::Sqlite;
        let has_seen_all_errors = self.acquired().reserved_since.is_some() && !self.is_abandoned;
        if has_seen_all_errors && depth == 1 && !is_sqlite {
            return self.call(|driver| driver.as_dyn().rollback_level()).await;
        }
        self.driver().as_dyn().queue_rollback();
        if depth != 1 {
            // A begin that has failed halfway is not counted. SQLite's ROLLBACK fails unless a transaction is open.
            self.run_script(if is_sqlite { "SAVEPOINT checkback; ROLLBACK" } else { "ROLLBACK" }.to_owned()).await?;
        }
        if is_sqlite || has_seen_all_errors {
            return self.call(|driver| driver.as_dyn().finish_queued()).await;
        }
        // The SDK does not see the errors of a user's statement or of a cancelled one. So it asks whether the server has
        // become read-only, for example in a failover.
        self.require_writable().await
    }

    async fn roll_back(&mut self) -> Result<(), DatabaseError> {
        let result = self.try_rollback().await;
        // The server has rolled back before it reports that it is read-only.
        self.is_broken = result.as_ref().is_err_and(|error| !error.is_read_only());
        self.release();
        if self.is_broken { result } else { Ok(()) }
    }

    /// Ends the lease. Unless the connection is broken, its transaction must have ended.
    pub(super) fn release(&mut self) {
        let Some(mut connection) = self.connection.take() else { return };
        if Handle::try_current().is_err() {
            connection.driver.abort();
        } else if self.is_broken {
            connection.driver.abort();
            self.session.clone().terminate();
        } else if connection.driver.as_dyn().depth() > 0 || self.session.is_discarded() {
            connection.close();
        } else {
            // After the cancelled end of a savepoint, SQLite's driver ignores the next rollback. That must not be the user's.
            connection.driver.as_dyn().queue_rollback();
            self.session.endpoint.release(*connection);
        }
    }
}

/// Runs statements. If the number of results differs, a cancelled call has left the driver out of sync with the server.
pub(super) async fn run_all(tx: &mut dyn OpenTransaction, statements: &[String]) -> Result<SqlOutput, DatabaseError> {
    let output = tx.session().batching().run(tx, statements).await?;
    if output.statements != statements.len() {
        let text = format!("the database completed {} of {} statements", output.statements, statements.len());
        return Err(sqlx::Error::Protocol(text).into());
    }
    Ok(output)
}

/// After a failover, the new host resets a connection that sends a request, but one that waits for a response hangs. A clean
/// close is harmless, because the server would also close any other affected connection.
fn is_reset(error: &DatabaseError) -> bool {
    let DatabaseError::Sqlx(sqlx::Error::Io(error)) = error else { return false };
    !matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe)
}

impl SqlExecutor for ConnectionLease {
    fn engine(&self) -> Engine {
        self.session.engine()
    }

    fn run<'r>(&'r mut self, request: SqlRequest<'r>) -> SqlFuture<'r, SqlOutput> {
        Box::pin(self.call(|driver| driver.as_dyn().send(request)))
    }
}

impl OpenTransaction for ConnectionLease {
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
                Ok(()) => self.release(),
                Err(_) => drop(self.roll_back().await),
            }
            committed
        })
    }

    /// If the caller stops waiting, the drop of the lease continues the rollback.
    fn rollback(mut self: Box<Self>) -> SqlFuture<'static, ()> {
        Box::pin(async move { self.roll_back().await })
    }
}

impl Drop for ConnectionLease {
    fn drop(&mut self) {
        let Some(connection) = self.connection.take() else { return };
        if !self.is_abandoned
            && let Ok(runtime) = Handle::try_current()
        {
            let session = self.session.clone();
            let lease = Self { connection: Some(connection), session, is_broken: self.is_broken, is_abandoned: true };
            runtime.spawn(Box::new(lease).rollback());
        } else {
            connection.driver.abort();
        }
    }
}
