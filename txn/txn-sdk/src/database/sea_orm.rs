//! Transactions on a `sea_orm::DatabaseConnection`, whichever database it is connected to.

use std::{convert::Infallible, future::ready};

use futures_util::future::BoxFuture;
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DatabaseConnectionType, DatabaseTransaction, DbBackend, DbErr, IsolationLevel,
    SqliteTransactionMode, Statement, TransactionOptions, TransactionTrait,
};
use sqlx::pool::PoolOptions;
use sqlx_core::transaction::TransactionManager;

#[cfg(feature = "mysql")]
use super::mysql::MYSQL;
#[cfg(feature = "sqlite")]
use super::sqlite::{self, SQLITE};
#[cfg(any(feature = "mysql", feature = "postgres"))]
use super::sqlx::same_options;
use super::{
    Database, DatabaseError, Dialect, NumberColumns, RowColumns, SdkPoolSize, SqlCommitError, SqlTransactionPurpose,
    SqlValue,
};
#[cfg(feature = "postgres")]
use super::{pooler, postgres::POSTGRES};

impl Database for DatabaseConnection {
    type Tx = DatabaseTransaction;
    /// sea-orm does not hand out connections between transactions.
    type Idle = Infallible;
    type Connection = DatabaseTransaction;
    type Handle<'t> = &'t DatabaseTransaction;

    fn with_own_pool(&self, size: SdkPoolSize) -> Self {
        match &self.inner {
            #[cfg(feature = "sqlite")]
            DatabaseConnectionType::SqlxSqlitePoolConnection(_) => {
                let pool = sqlite::pool(self.get_sqlite_connection_pool(), size, with_health_check);
                sea_orm::SqlxSqliteConnector::from_sqlx_sqlite_pool(pool)
            }
            #[cfg(feature = "mysql")]
            DatabaseConnectionType::SqlxMySqlPoolConnection(_) => {
                let pool = same_options(self.get_mysql_connection_pool(), size, with_health_check);
                sea_orm::SqlxMySqlConnector::from_sqlx_mysql_pool(pool)
            }
            #[cfg(feature = "postgres")]
            DatabaseConnectionType::SqlxPostgresPoolConnection(_) => {
                let pool = same_options(self.get_postgres_connection_pool(), size, with_health_check);
                sea_orm::SqlxPostgresConnector::from_sqlx_postgres_pool(pool)
            }
            // `dialect` rejects this backend.
            _ => self.clone(),
        }
    }

    fn dialect(&self) -> Result<&'static Dialect, DatabaseError> {
        match &self.inner {
            #[cfg(feature = "sqlite")]
            DatabaseConnectionType::SqlxSqlitePoolConnection(_) => Ok(&SQLITE),
            #[cfg(feature = "mysql")]
            DatabaseConnectionType::SqlxMySqlPoolConnection(_) => Ok(&MYSQL),
            #[cfg(feature = "postgres")]
            DatabaseConnectionType::SqlxPostgresPoolConnection(_) => Ok(&POSTGRES),
            _ => Err(DatabaseError::Unsupported("this connection, or a disconnected or mocked one,".into())),
        }
    }

    fn dialect_of(tx: &Self::Tx) -> &'static Dialect {
        dialect(tx.get_database_backend()).expect("only a known database has begun a transaction")
    }

    async fn set_up(&self) -> Result<(), DatabaseError> {
        match &self.inner {
            #[cfg(feature = "sqlite")]
            DatabaseConnectionType::SqlxSqlitePoolConnection(_) => {
                sqlite::switch_to_wal(self.get_sqlite_connection_pool()).await
            }
            #[cfg(feature = "postgres")]
            DatabaseConnectionType::SqlxPostgresPoolConnection(_) => {
                pooler::require_safe(self.get_postgres_connection_pool()).await
            }
            _ => Ok(()),
        }
    }

    async fn begin_as(&self, begin: SqlTransactionPurpose) -> Result<Self::Tx, DatabaseError> {
        let dialect = self.dialect()?;
        let backend = self.get_database_backend();
        let database = self.clone();
        let beginning = async move { database.begin_with_options(options(backend, begin)).await };
        let tx = if backend == DbBackend::Sqlite {
            beginning.await?
        } else {
            // A task goes on when its caller is dropped. The driver would not roll back a BEGIN whose response nobody
            // waited for, and the pool would hand out the connection with its open transaction.
            tokio::spawn(beginning)
                .await
                .map_err(|error| DbErr::Custom(format!("the transaction did not begin: {error}")))??
        };
        if begin == SqlTransactionPurpose::User {
            tx.execute_unprepared(dialect.guard).await?;
        }
        Ok(tx)
    }

    async fn begin_with_sql(idle: Self::Idle, _first: &[String]) -> Result<Self::Tx, DatabaseError> {
        match idle {}
    }

    fn connection(tx: &Self::Tx) -> &DatabaseTransaction {
        tx
    }

    fn connection_mut(tx: &mut Self::Tx) -> &mut DatabaseTransaction {
        tx
    }

    fn handle(tx: &mut Self::Tx) -> Self::Handle<'_> {
        tx
    }

    fn has_begun(_: &Self::Handle<'_>) -> bool {
        true
    }

    fn run_sql_in<'h>(tx: &'h mut Self::Handle<'_>, sql: String) -> BoxFuture<'h, Result<(), DatabaseError>> {
        let tx: &DatabaseTransaction = tx;
        Box::pin(async move { Ok(tx.execute_unprepared(&sql).await.map(drop)?) })
    }

    async fn execute(tx: &mut Self::Tx, sql: &'static str, values: &[SqlValue<'_>]) -> Result<u64, DatabaseError> {
        let statement = statement(tx.get_database_backend(), sql, values);
        Ok(tx.execute_raw(statement).await?.rows_affected())
    }

    async fn row<const N: usize>(
        tx: &mut Self::Tx,
        sql: &'static str,
        values: &[SqlValue<'_>],
    ) -> Result<Option<NumberColumns<N>>, DatabaseError> {
        let statement = statement(tx.get_database_backend(), sql, values);
        let Some(row) = tx.query_one_raw(statement).await? else { return Ok(None) };
        let mut numbers = [None; N];
        for (column, number) in numbers.iter_mut().enumerate() {
            *number = row.try_get_by_index(column)?;
        }
        Ok(Some(numbers))
    }

    fn rows_in<'h, const B: usize, const N: usize>(
        tx: &'h mut Self::Handle<'_>,
        sql: &'static str,
        values: &'h [SqlValue<'h>],
    ) -> BoxFuture<'h, Result<Vec<RowColumns<B, N>>, DatabaseError>> {
        let tx: &DatabaseTransaction = tx;
        let statement = statement(tx.get_database_backend(), sql, values);
        Box::pin(async move {
            let rows = tx.query_all_raw(statement).await?;
            let read = rows.iter().map(|row| {
                RowColumns::read(|column| row.try_get_by_index(column), |column| row.try_get_by_index(column))
            });
            Ok(read.collect::<Result<_, sea_orm::DbErr>>()?)
        })
    }

    async fn run_sql(tx: &mut Self::Tx, sql: &str) -> Result<(), DatabaseError> {
        tx.execute_unprepared(sql).await?;
        Ok(())
    }

    async fn commit(tx: Self::Tx) -> Result<(), SqlCommitError> {
        let dialect = Self::dialect_of(&tx);
        tx.commit().await.map_err(|error| SqlCommitError::classify(dialect, error.into()))
    }

    async fn rollback(tx: Self::Tx) -> Result<(), DatabaseError> {
        Ok(tx.rollback().await?)
    }

    async fn close(&self) {
        let _ = self.close_by_ref().await;
    }
}

fn dialect(backend: DbBackend) -> Result<&'static Dialect, DatabaseError> {
    match backend {
        #[cfg(feature = "sqlite")]
        DbBackend::Sqlite => Ok(&SQLITE),
        #[cfg(feature = "mysql")]
        DbBackend::MySql => Ok(&MYSQL),
        #[cfg(feature = "postgres")]
        DbBackend::Postgres => Ok(&POSTGRES),
        other => Err(DatabaseError::Unsupported(format!("{other:?}"))),
    }
}

/// Makes the pool drop connections on which a commit or rollback failed. The driver still counts a transaction there, would
/// begin the next one as a savepoint, and might report a commit that never reached the disk. This replaces the user's own
/// hook.
fn with_health_check<DB: sqlx::Database>(options: PoolOptions<DB>) -> PoolOptions<DB> {
    options.test_before_acquire(true).before_acquire(|connection, _| {
        Box::pin(ready(Ok(DB::TransactionManager::get_transaction_depth(connection) == 0)))
    })
}

/// Returns the options of sea-orm that correspond to `Dialect::begin`.
fn options(backend: DbBackend, begin: SqlTransactionPurpose) -> TransactionOptions {
    let own = begin != SqlTransactionPurpose::User;
    TransactionOptions {
        isolation_level: match backend {
            DbBackend::MySql if own => Some(IsolationLevel::RepeatableRead),
            DbBackend::Postgres if own => Some(IsolationLevel::ReadCommitted),
            _ => None,
        },
        sqlite_transaction_mode: (backend == DbBackend::Sqlite && begin != SqlTransactionPurpose::Read)
            .then_some(SqliteTransactionMode::Immediate),
        ..TransactionOptions::default()
    }
}

fn statement(backend: DbBackend, sql: &'static str, values: &[SqlValue<'_>]) -> Statement {
    let values = values.iter().map(|value| match *value {
        SqlValue::Bytes(bytes) => sea_orm::Value::from(bytes.to_vec()),
        SqlValue::Text(text) => text.into(),
        SqlValue::Number(number) => number.into(),
    });
    Statement::from_sql_and_values(backend, sql, values)
}
