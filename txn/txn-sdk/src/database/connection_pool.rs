//! Keeps the SDK's connections between transactions. The pool of sqlx only opens them: it would ping after each use, wait
//! for that ping without a limit, and has no way to discard its connections.
//!
//! The SDK sends BEGIN and COMMIT together with other statements, without the driver's knowledge. The driver counts one open
//! transaction for the whole life of a connection, so it begins the user's nested transactions as savepoints.

use std::{
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{sleep, timeout},
};

use super::{
    DatabaseError, IsolationLevel, SdkPoolSize, SdkWrite, SqlCommitError, SqlTransactionPurpose,
    driver::{DriverConnection, DriverPool, SqlOutput, SqlRequest, with_driver},
    join_statements,
    session::{DatabaseEndpoint, Session},
    with_timeout,
};

/// How often expired connections are closed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct ConnectionPool {
    pub(super) endpoint: Arc<DatabaseEndpoint>,
    runs_user_statements: bool,
    lock_timeout: Option<Duration>,
    acquire_timeout: Duration,
    idle_timeout: Duration,
    max_lifetime: Duration,
    permits: Arc<Semaphore>,
    /// The connection that was used last is at the end.
    idle: Mutex<Vec<OpenConnection>>,
}

struct OpenConnection {
    driver: DriverConnection,
    session: Session,
    /// `None`: the connection is new.
    released: Option<Instant>,
}

impl ConnectionPool {
    pub(super) fn new(endpoint: Arc<DatabaseEndpoint>, size: SdkPoolSize) -> Arc<Self> {
        let pool = with_driver!(&endpoint.driver, DriverPool(pool) => {
            let options = pool.options();
            let (connections, lock_timeout) = match size {
                SdkPoolSize::Same => (options.get_max_connections(), None),
                SdkPoolSize::Fixed { connections, lock_timeout } => (connections, Some(lock_timeout)),
            };
            Arc::new(Self {
                endpoint: endpoint.clone(),
                runs_user_statements: matches!(size, SdkPoolSize::Same),
                lock_timeout,
                acquire_timeout: options.get_acquire_timeout(),
                idle_timeout: options.get_idle_timeout().unwrap_or(Duration::MAX),
                max_lifetime: options.get_max_lifetime().unwrap_or(Duration::MAX),
                permits: Arc::new(Semaphore::new((connections as usize).min(Semaphore::MAX_PERMITS))),
                idle: Mutex::default(),
            })
        });
        tokio::spawn(sweep(Arc::downgrade(&pool)));
        pool
    }

    /// Begins a transaction, and writes the rows `first` in the same round trip.
    pub(super) fn begin<'a>(
        self: &'a Arc<Self>,
        purpose: SqlTransactionPurpose,
        isolation: Option<IsolationLevel>,
        first: &'a [SdkWrite<'a>],
    ) -> BoxFuture<'a, Result<ConnectionLease, DatabaseError>> {
        // On a replica, a tombstone would not wait for the primary's open transaction, and any write could stop the replication.
        let read_only_check = match purpose {
            SqlTransactionPurpose::Write => self.endpoint.driver.dialect().read_only_check,
            SqlTransactionPurpose::User | SqlTransactionPurpose::Read => None,
        };
        let script = move |session: &Session| {
            let dialect = session.dialect();
            let mut statements = Vec::from_iter(session.transaction_label());
            statements.extend(dialect.lock_timeout.zip(self.lock_timeout).map(|(set, timeout)| set(timeout)));
            statements.extend(read_only_check.map(str::to_owned));
            statements.extend(session.sql_writer().statements(first));
            let begin = join_statements((dialect.begin)(purpose), &statements);
            match isolation {
                Some(level) => join_statements(level.statement(), &[begin]),
                None => begin,
            }
        };
        Box::pin(async move {
            let (lease, output) = self.acquire_and_run(&script).await?;
            if read_only_check.is_some() && !output.rows.is_empty() {
                let error = lease.session().discard_as_read_only();
                lease.rollback().await?;
                return Err(error);
            }
            Ok(lease)
        })
    }

    /// Runs a script that may be repeated and leaves no transaction open.
    pub(super) async fn run_script(self: &Arc<Self>, sql: &str) -> Result<SqlOutput, DatabaseError> {
        let (mut lease, output) = self.acquire_and_run(&|_| sql.to_owned()).await?;
        lease.take().release();
        Ok(output)
    }

    /// Runs the script on a pooled connection without a ping. If a reused connection is broken, it tries the next one.
    async fn acquire_and_run(
        self: &Arc<Self>,
        script: &(dyn Fn(&Session) -> String + Sync),
    ) -> Result<(ConnectionLease, SqlOutput), DatabaseError> {
        loop {
            let mut lease = self.acquire().await?;
            let sql = script(lease.session());
            match lease.run(SqlRequest::Script(sql)).await {
                Ok(output) => return Ok((lease, output)),
                Err(error) => {
                    let was_stale = lease.get().is_broken && lease.get().connection.released.is_some();
                    let _ = lease.rollback().await;
                    if !was_stale {
                        return Err(error);
                    }
                }
            }
        }
    }

    pub(super) async fn acquire(self: &Arc<Self>) -> Result<ConnectionLease, DatabaseError> {
        let permit = timeout(self.acquire_timeout, self.permits.clone().acquire_owned()).await;
        let permit = permit.ok().and_then(Result::ok).ok_or(sqlx::Error::PoolTimedOut)?;
        let connection = loop {
            let idle = self.idle.lock().pop();
            match idle {
                Some(expired) if self.is_expired(&expired) => drop(expired.driver.close().await),
                Some(connection) => break connection,
                None => break Box::pin(self.connect()).await?,
            }
        };
        let leased = LeasedConnection { connection, is_broken: false, pool: self.clone(), _permit: permit };
        Ok(ConnectionLease(Some(Box::new(leased))))
    }

    async fn connect(&self) -> Result<OpenConnection, DatabaseError> {
        let mut driver = self.endpoint.driver.connect(self.lock_timeout).await?;
        let mut session = Session::new(self.endpoint.clone());
        with_timeout(async {
            driver.as_dyn().begin_nested().await?;
            driver.as_dyn().run(SqlRequest::Script("ROLLBACK".to_owned())).await?;
            Ok(session.set_up(&mut driver, self.runs_user_statements).await?)
        })
        .await?;
        Ok(OpenConnection { driver, session, released: None })
    }

    fn is_expired(&self, connection: &OpenConnection) -> bool {
        connection.session.is_discarded()
            || connection.session.opened.elapsed() >= self.max_lifetime
            || connection.released.is_some_and(|released| released.elapsed() >= self.idle_timeout)
    }

    pub(super) async fn close_idle(&self) {
        let idle = std::mem::take(&mut *self.idle.lock());
        close_all(idle).await;
    }
}

async fn sweep(pool: Weak<ConnectionPool>) {
    loop {
        sleep(SWEEP_INTERVAL).await;
        let Some(pool) = pool.upgrade() else { return };
        let expired = pool.idle.lock().extract_if(.., |connection| pool.is_expired(connection)).collect();
        close_all(expired).await;
    }
}

async fn close_all(connections: Vec<OpenConnection>) {
    for connection in connections {
        let _ = connection.driver.close().await;
    }
}

/// A connection that is borrowed from its pool. Dropping the lease rolls its transaction back in the background.
pub struct ConnectionLease(Option<Box<LeasedConnection>>);

/// Dropping this value closes the connection. Only `release` returns it to the pool.
struct LeasedConnection {
    connection: OpenConnection,
    is_broken: bool,
    pool: Arc<ConnectionPool>,
    _permit: OwnedSemaphorePermit,
}

impl ConnectionLease {
    fn get(&self) -> &LeasedConnection {
        self.0.as_ref().expect("the lease has not ended")
    }

    fn get_mut(&mut self) -> &mut LeasedConnection {
        self.0.as_mut().expect("the lease has not ended")
    }

    fn take(&mut self) -> LeasedConnection {
        *self.0.take().expect("the lease has not ended")
    }

    pub(super) fn session(&self) -> &Session {
        &self.get().connection.session
    }

    pub(super) fn driver(&self) -> &DriverConnection {
        &self.get().connection.driver
    }

    pub(super) fn driver_mut(&mut self) -> &mut DriverConnection {
        &mut self.get_mut().connection.driver
    }

    /// Calls the driver, and gives up if the connection falls silent.
    pub(super) async fn call<'c, T>(
        &'c mut self,
        call: impl FnOnce(&'c mut DriverConnection) -> BoxFuture<'c, sqlx::Result<T>>,
    ) -> Result<T, DatabaseError> {
        self.get_mut().call(call).await
    }

    pub(super) fn run<'c>(&'c mut self, request: SqlRequest<'c>) -> BoxFuture<'c, Result<SqlOutput, DatabaseError>> {
        Box::pin(self.call(|driver| driver.as_dyn().run(request)))
    }

    /// Runs the statements `last` and COMMIT in one round trip.
    pub(super) async fn commit(mut self, last: &[&str]) -> Result<(), SqlCommitError> {
        let committed = self.try_commit(last).await;
        match committed {
            Ok(()) => self.take().release(),
            Err(_) => drop(self.rollback().await),
        }
        committed
    }

    async fn try_commit(&mut self, last: &[&str]) -> Result<(), SqlCommitError> {
        let dialect = self.session().dialect();
        if self.get_mut().has_open_savepoint().await.map_err(SqlCommitError::Rejected)? {
            return Err(SqlCommitError::Rejected(DatabaseError::NestedTransactionOpen));
        }
        let committed = self.get_mut().run_all(&[last, &["COMMIT"]].concat()).await;
        committed.map(drop).map_err(|error| SqlCommitError::classify(dialect, error))
    }

    /// If the caller stops waiting, the drop of the lease continues the rollback.
    pub(super) fn rollback(mut self) -> BoxFuture<'static, Result<(), DatabaseError>> {
        Box::pin(async move {
            let result = self.get_mut().rollback(false).await;
            self.take().release();
            result
        })
    }

    /// Fails if the connection is lost or the server is read-only. It needs a connection without a transaction.
    pub(super) async fn require_writable(&mut self) -> Result<(), DatabaseError> {
        self.get_mut().run_and_require_writable(&[]).await
    }
}

impl LeasedConnection {
    async fn call<'c, T>(
        &'c mut self,
        call: impl FnOnce(&'c mut DriverConnection) -> BoxFuture<'c, sqlx::Result<T>>,
    ) -> Result<T, DatabaseError> {
        if self.is_broken {
            return Err(DatabaseError::ConnectionLost);
        }
        let OpenConnection { driver, session, .. } = &mut self.connection;
        let result = tokio::select! {
            biased;
            result = call(driver) => result.map_err(DatabaseError::from),
            () = session.lost_in_statement() => Err(DatabaseError::ConnectionLost),
        };
        if let Err(error) = &result {
            self.is_broken = error.is_connection_error(session.dialect());
            if error.needs_new_connections(session.dialect()) {
                session.discard_generation(error);
            }
        }
        result
    }

    /// Runs statements in one round trip. If the number of results differs from the number of statements, the driver is
    /// out of sync with the server, and the connection counts as broken.
    async fn run_all(&mut self, statements: &[&str]) -> Result<SqlOutput, DatabaseError> {
        let output = self.call(|driver| driver.as_dyn().run(SqlRequest::Script(statements.join("; ")))).await?;
        if output.statements != statements.len() {
            self.is_broken = true;
            let text = format!("the database completed {} of {} statements", output.statements, statements.len());
            return Err(sqlx::Error::Protocol(text).into());
        }
        Ok(output)
    }

    async fn has_open_savepoint(&mut self) -> Result<bool, DatabaseError> {
        if self.connection.driver.as_dyn().depth() > 1 {
            // SQLite's driver counts a queued rollback only when it has run.
            self.call(DriverConnection::flush).await?;
        }
        Ok(self.connection.driver.as_dyn().depth() > 1)
    }

    async fn rollback(&mut self, was_dropped: bool) -> Result<(), DatabaseError> {
        let result = if was_dropped || self.pool.runs_user_statements {
            // The SDK does not see the errors of a user's statement or of a cancelled one. So it asks whether the
            // server has become read-only, for example in a failover.
            self.run_and_require_writable(&["ROLLBACK"]).await
        } else {
            self.run_all(&["ROLLBACK"]).await.map(drop)
        };
        // The server has rolled back before it reports that it is read-only.
        let dialect = self.connection.session.dialect();
        self.is_broken = result.as_ref().is_err_and(|error| !error.is_read_only(dialect));
        if self.is_broken { result } else { Ok(()) }
    }

    async fn run_and_require_writable(&mut self, first: &[&str]) -> Result<(), DatabaseError> {
        let is_read_only =
            self.connection.session.dialect().session.as_ref().map(|sql| sql.is_read_only).unwrap_or_default();
        if self.run_all(&[first, is_read_only].concat()).await?.rows.is_empty() {
            return Ok(());
        }
        Err(self.connection.session.discard_as_read_only())
    }

    /// Keeps the connection for the next transaction, or closes it. Unless it is broken, its transaction has ended.
    fn release(mut self) {
        if self.is_broken {
            self.connection.session.terminate();
        } else if self.connection.driver.as_dyn().depth() == 1 && !self.connection.session.is_discarded() {
            self.connection.released = Some(Instant::now());
            self.pool.idle.lock().push(self.connection);
        }
    }
}

impl Drop for ConnectionLease {
    fn drop(&mut self) {
        if let Some(mut leased) = self.0.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(async move {
                let _ = leased.rollback(true).await;
                leased.release();
            });
        }
    }
}
