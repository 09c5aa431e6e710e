//! Transactions for users of sea-orm. They run on its sqlx pool, because a `DatabaseTransaction` can neither begin with a
//! script nor close its connection.

use std::{
    any::Any,
    fmt::{self, Debug, Display},
    sync::Arc,
};

use futures_util::{
    TryFutureExt, TryStreamExt,
    future::BoxFuture,
    lock::{MappedMutexGuard, Mutex, MutexGuard},
};
use sea_orm::{
    AccessMode, ConnectionTrait, DatabaseConnection, DatabaseConnectionType, DatabaseTransaction, DbBackend, DbErr,
    ExecResult, IsolationLevel, QueryResult, RuntimeErr, Statement, TransactionError, TransactionOptions,
    TransactionSession, TransactionTrait, Values, prelude::async_trait::async_trait,
};
use sea_query_sqlx::SqlxValues;
use sqlx::{AssertSqlSafe, Executor};

use super::{
    ConnectionGuard, Database, DatabaseAdapter, DatabaseError, DriverPool, Engine, OpenTransaction, Query, Session,
    SqlCommitError, SqlExecutor, SqlFuture, SqlOutput, SqlRow, SqlTransaction, SqlTransactionPurpose,
    driver::{DriverConnection, with_driver},
    query::{SqlRequest, SqlValue},
    sealed,
};

/// What a [`Transaction`](crate::Transaction) dereferences to with sea-orm.
///
/// It implements `ConnectionTrait`, as `Transaction` itself does, so functions for all kinds of transaction take
/// `&impl ConnectionTrait`. `TransactionTrait::begin` returns a savepoint of this type, which `TransactionSession` ends. It
/// does not implement `StreamTrait`.
///
/// This service publishes in commit order, and consumes in batches on a task of its own:
///
/// ```no_run
/// # use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr};
/// # use txn_sdk::{Consumer, Inbox, Message, Msg, TxnProducer};
/// # async fn mark_paid(tx: &impl ConnectionTrait, order: i64) -> Result<(), DbErr> { Ok(()) }
/// # async fn add_points(tx: &impl ConnectionTrait, order: i64) -> Result<(), DbErr> { Ok(()) }
/// # async fn example(db: DatabaseConnection, order: i64) -> anyhow::Result<()> {
/// # let shutdown = async {};
/// let txn = TxnProducer::connect("127.0.0.1:9876", &db, "orders", ["ORDERS"]).await?;
/// let mut tx = txn.begin().await?;
/// mark_paid(&tx, order).await?;
/// tx.publish(Message::json("ORDERS", &order).in_commit_order(format!("order-{order}")))?;
/// tx.commit().await?;
///
/// let points = Consumer::builder("127.0.0.1:9876").group("points").inbox(Inbox::new(db)).in_order();
/// let points = points.on_batch("ORDERS", async |tx, batch: Vec<Msg<i64>>| {
///     for paid in batch {
///         add_points(tx, paid.body).await?;
///     }
///     Ok(())
/// });
/// tokio::spawn(points.run_until(shutdown)).await??;
/// # Ok(()) }
/// ```
pub struct SeaOrmTransaction {
    /// Savepoints share it. `None`: the transaction has ended. With a fair lock like tokio's, a joined future could end the
    /// transaction between the probe of `publish_in` and its marker.
    guard: Arc<Mutex<Option<ConnectionGuard>>>,
    session: Session,
    backend: DbBackend,
    /// The driver's nesting depth while this savepoint is the innermost. `None`: this is no savepoint, or it has ended.
    savepoint_depth: Option<usize>,
    is_outermost: bool,
}

impl SeaOrmTransaction {
    async fn lock_guard(
        &self,
    ) -> Result<MappedMutexGuard<'_, Option<ConnectionGuard>, ConnectionGuard>, DatabaseError> {
        let guard = self.guard.lock().await;
        if guard.is_none() {
            return Err(DatabaseError::TransactionEnded);
        }
        Ok(MutexGuard::map(guard, |guard| guard.as_mut().expect("it was checked above")))
    }

    async fn into_guard(self) -> Result<ConnectionGuard, DatabaseError> {
        self.guard.lock().await.take().ok_or(DatabaseError::TransactionEnded)
    }

    async fn call<T>(
        &self,
        call: impl for<'c> FnOnce(&'c mut DriverConnection) -> BoxFuture<'c, sqlx::Result<T>>,
    ) -> Result<T, RuntimeErr> {
        let mut guard = self.lock_guard().await.map_err(|error| RuntimeErr::Internal(error.to_string()))?;
        call(guard.driver()).await.map_err(|error| RuntimeErr::SqlxError(error.into()))
    }

    async fn end_savepoint(mut self, commits: bool) -> Result<(), DbErr> {
        // If this is cancelled, the savepoint may stay open, and the transaction cannot commit then.
        let depth = self.savepoint_depth.take();
        let ended = self.call(|driver| {
            Box::pin(async move {
                if Some(driver.as_dyn().depth()) != depth {
                    // SQLite's driver counts a queued rollback only when it has run.
                    driver.as_dyn().finish_queued().await?;
                }
                if Some(driver.as_dyn().depth()) != depth {
                    return Err(sqlx::Error::InvalidArgument("end the inner savepoint first".to_owned()));
                }
                if commits {
                    let released = driver.as_dyn().commit_level().await;
                    return released.inspect_err(|_| driver.as_dyn().queue_rollback());
                }
                driver.as_dyn().queue_rollback();
                driver.as_dyn().finish_queued().await
            })
        });
        ended.await.map_err(DbErr::Query)
    }
}

fn query<DB: sqlx::Database>(statement: Statement) -> sqlx::query::Query<'static, DB, SqlxValues>
where
    SqlxValues: sqlx::IntoArguments<DB>,
{
    sqlx::query_with(AssertSqlSafe(statement.sql), SqlxValues(statement.values.unwrap_or(Values(Vec::new()))))
}

#[async_trait]
impl ConnectionTrait for SeaOrmTransaction {
    fn get_database_backend(&self) -> DbBackend {
        self.backend
    }

    async fn execute_raw(&self, statement: Statement) -> Result<ExecResult, DbErr> {
        let result = self.call(|driver| {
            with_driver!(driver, DriverConnection(connection) => {
                Box::pin(connection.execute(query(statement)).map_ok(ExecResult::from))
            })
        });
        result.await.map_err(DbErr::Exec)
    }

    async fn execute_unprepared(&self, sql: &str) -> Result<ExecResult, DbErr> {
        let script = sqlx::raw_sql(AssertSqlSafe(sql));
        let result = self.call(|driver| {
            with_driver!(driver, DriverConnection(connection) => {
                Box::pin(connection.execute(script).map_ok(ExecResult::from))
            })
        });
        result.await.map_err(DbErr::Exec)
    }

    async fn query_one_raw(&self, statement: Statement) -> Result<Option<QueryResult>, DbErr> {
        let result = self.call(|driver| {
            with_driver!(driver, DriverConnection(connection) => {
                Box::pin(connection.fetch_optional(query(statement)).map_ok(|row| row.map(QueryResult::from)))
            })
        });
        result.await.map_err(DbErr::Query)
    }

    async fn query_all_raw(&self, statement: Statement) -> Result<Vec<QueryResult>, DbErr> {
        let result = self.call(|driver| {
            with_driver!(driver, DriverConnection(connection) => {
                Box::pin(connection.fetch(query(statement)).map_ok(QueryResult::from).try_collect::<Vec<_>>())
            })
        });
        result.await.map_err(DbErr::Query)
    }
}

#[async_trait]
impl TransactionTrait for SeaOrmTransaction {
    type Transaction = Self;

    async fn begin(&self) -> Result<Self, DbErr> {
        let depth = self.call(|driver| {
            Box::pin(async move {
                driver.as_dyn().begin_level(None).await?;
                Ok(driver.as_dyn().depth())
            })
        });
        Ok(Self {
            savepoint_depth: Some(depth.await.map_err(DbErr::Query)?),
            guard: self.guard.clone(),
            session: self.session.clone(),
            backend: self.backend,
            is_outermost: false,
        })
    }

    async fn begin_with_config(&self, level: Option<IsolationLevel>, mode: Option<AccessMode>) -> Result<Self, DbErr> {
        if level.is_some() || mode.is_some() {
            return Err(DbErr::Custom("a savepoint cannot change the isolation level or the access mode".to_owned()));
        }
        self.begin().await
    }

    async fn begin_with_options(&self, options: TransactionOptions) -> Result<Self, DbErr> {
        self.begin_with_config(options.isolation_level, options.access_mode).await
    }

    async fn transaction<F, T, E>(&self, work: F) -> Result<T, TransactionError<E>>
    where
        F: for<'c> FnOnce(&'c Self) -> BoxFuture<'c, Result<T, E>> + Send,
        T: Send,
        E: Display + Debug + Send,
    {
        self.transaction_with_config(work, None, None).await
    }

    async fn transaction_with_config<F, T, E>(
        &self,
        work: F,
        level: Option<IsolationLevel>,
        mode: Option<AccessMode>,
    ) -> Result<T, TransactionError<E>>
    where
        F: for<'c> FnOnce(&'c Self) -> BoxFuture<'c, Result<T, E>> + Send,
        T: Send,
        E: Display + Debug + Send,
    {
        let savepoint = self.begin_with_config(level, mode).await.map_err(TransactionError::Connection)?;
        let result = work(&savepoint).await;
        let ended = savepoint.end_savepoint(result.is_ok()).await;
        let value = result.map_err(TransactionError::Transaction)?;
        ended.map(|()| value).map_err(TransactionError::Connection)
    }
}

#[async_trait]
impl TransactionSession for SeaOrmTransaction {
    async fn commit(self) -> Result<(), DbErr> {
        self.end_savepoint(true).await
    }

    async fn rollback(self) -> Result<(), DbErr> {
        self.end_savepoint(false).await
    }
}

impl Drop for SeaOrmTransaction {
    fn drop(&mut self) {
        // If another future runs a statement, a savepoint stays open, and the transaction cannot commit.
        let Some(mut guard) = self.guard.try_lock() else { return };
        if self.is_outermost {
            *guard = None;
        } else if self.savepoint_depth.is_some()
            && let Some(guard) = guard.as_mut()
        {
            guard.driver().as_dyn().queue_rollback();
        }
    }
}

impl Debug for SeaOrmTransaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SeaOrmTransaction").field("backend", &self.backend).finish_non_exhaustive()
    }
}

/// A transaction for `publish_in`: sea-orm's or the SDK's. `ConnectionTrait` cannot be a trait object, and pools implement it, too.
pub trait SeaOrmHandle: Sync {
    fn backend(&self) -> DbBackend;
    /// Returns only the rows of a prepared statement, which is all that `publish_in` reads.
    fn fetch<'r>(&'r self, query: Query<'r>, engine: Engine) -> SqlFuture<'r, SqlOutput>;
}

impl sealed::Transaction for DatabaseTransaction {}
impl sealed::Transaction for SeaOrmTransaction {}

impl<T: ConnectionTrait + sealed::Transaction> SeaOrmHandle for T {
    fn backend(&self) -> DbBackend {
        self.get_database_backend()
    }

    fn fetch<'r>(&'r self, query: Query<'r>, engine: Engine) -> SqlFuture<'r, SqlOutput> {
        Box::pin(async move {
            let mut output = SqlOutput::default();
            for SqlRequest { sql, values } in query.requests(engine) {
                if let Some(values) = values {
                    let statement =
                        Statement::from_sql_and_values(self.backend(), sql, values.into_iter().map(to_value));
                    output.rows.extend(self.query_all_raw(statement).await?.into_iter().map(SqlRow::SeaOrm));
                } else {
                    self.execute_unprepared(&sql).await?;
                }
            }
            Ok(output)
        })
    }
}

fn to_value(value: SqlValue<'_>) -> sea_orm::Value {
    match value {
        SqlValue::Bytes(bytes) => bytes.map(<[u8]>::to_vec).into(),
        SqlValue::Text(text) => text.map(str::to_owned).into(),
        SqlValue::Number(number) => number.into(),
        #[cfg(feature = "postgres")]
        SqlValue::BytesList(items) => {
            let items = items.into_iter().map(|bytes| to_value(SqlValue::Bytes(bytes)));
            sea_orm::Value::Array(sea_orm::sea_query::ArrayType::Bytes, Some(Box::new(items.collect())))
        }
        #[cfg(feature = "postgres")]
        SqlValue::TextList(items) => Vec::from_iter(items.into_iter().map(str::to_owned)).into(),
        #[cfg(feature = "postgres")]
        SqlValue::NumberList(items) => items.into(),
        #[cfg(not(feature = "postgres"))]
        _ => unreachable!("only PostgreSQL gets arrays"),
    }
}

impl SqlExecutor for &(dyn SeaOrmHandle + '_) {
    fn engine(&self) -> Engine {
        match self.backend() {
            DbBackend::Postgres => Engine::Postgres,
            DbBackend::MySql => Engine::MySql,
            _ => Engine::Sqlite,
        }
    }

    fn run<'r>(&'r mut self, query: Query<'r>) -> SqlFuture<'r, SqlOutput> {
        self.fetch(query, self.engine())
    }

    fn is_shared(&self) -> bool {
        true
    }
}

impl Database for DatabaseConnection {
    type Connection = SeaOrmTransaction;
    type Handle<'t> = &'t (dyn SeaOrmHandle + 'static);
}

impl DatabaseAdapter for DatabaseConnection {
    fn driver_pool(&self) -> Option<DriverPool> {
        match &self.inner {
            #[cfg(feature = "sqlite")]
            DatabaseConnectionType::SqlxSqlitePoolConnection(_) => self.get_sqlite_connection_pool().driver_pool(),
            #[cfg(feature = "mysql")]
            DatabaseConnectionType::SqlxMySqlPoolConnection(_) => self.get_mysql_connection_pool().driver_pool(),
            #[cfg(feature = "postgres")]
            DatabaseConnectionType::SqlxPostgresPoolConnection(_) => self.get_postgres_connection_pool().driver_pool(),
            _ => None,
        }
    }

    fn wrap<'a>(
        &'a self,
        _: SqlTransactionPurpose,
        begin: SqlFuture<'a, ConnectionGuard>,
    ) -> SqlFuture<'a, SqlTransaction> {
        Box::pin(begin.map_ok(|guard| -> SqlTransaction {
            Box::new(SeaOrmTransaction {
                session: guard.session().clone(),
                guard: Arc::new(Mutex::new(Some(guard))),
                backend: self.get_database_backend(),
                savepoint_depth: None,
                is_outermost: true,
            })
        }))
    }
}

impl SqlExecutor for SeaOrmTransaction {
    fn engine(&self) -> Engine {
        self.session.engine()
    }

    fn run<'r>(&'r mut self, query: Query<'r>) -> SqlFuture<'r, SqlOutput> {
        Box::pin(async move { self.lock_guard().await?.run(query).await })
    }
}

impl OpenTransaction for SeaOrmTransaction {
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
        Box::pin(async move { Box::new(self.into_guard().await.map_err(SqlCommitError::Ended)?).commit().await })
    }

    fn rollback(self: Box<Self>) -> SqlFuture<'static, ()> {
        Box::pin(async move { Box::new(self.into_guard().await?).rollback().await })
    }
}
