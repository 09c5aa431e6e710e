//! Transactions for users of sqlx.

use futures_util::future::BoxFuture;

use super::{
    ConnectionLease, Database, DatabaseError, DriverPool, RowColumns, Session, SqlCommitError, SqlOutput, SqlRequest,
    SqlTransactionPurpose, SqlValue,
    driver::{DriverConnection, SqlxConnection},
    sealed,
};

macro_rules! database {
    ($driver:ident, $connection:ident) => {
        impl sealed::Sealed for sqlx::Pool<sqlx::$driver> {}

        #[allow(irrefutable_let_patterns, reason = "a build may have one driver only")]
        impl Database for sqlx::Pool<sqlx::$driver> {
            type Tx = ConnectionLease;
            type Connection = sqlx::$connection;
            type Handle<'t> = &'t mut sqlx::$connection;

            fn driver_pool(&self) -> Option<DriverPool> {
                Some(DriverPool::$driver(self.clone()))
            }

            async fn wrap(
                &self,
                _: SqlTransactionPurpose,
                begin: BoxFuture<'_, Result<ConnectionLease, DatabaseError>>,
            ) -> Result<Self::Tx, DatabaseError> {
                begin.await
            }

            fn session(tx: &Self::Tx) -> &Session {
                tx.session()
            }

            fn connection(tx: &Self::Tx) -> &Self::Connection {
                let DriverConnection::$driver(connection) = tx.driver() else { unreachable!("a pool has one driver") };
                connection
            }

            fn connection_mut(tx: &mut Self::Tx) -> &mut Self::Connection {
                let DriverConnection::$driver(connection) = tx.driver_mut() else {
                    unreachable!("a pool has one driver")
                };
                connection
            }

            fn run_request<'r>(
                tx: &'r mut Self::Tx,
                request: SqlRequest<'r>,
            ) -> BoxFuture<'r, Result<SqlOutput, DatabaseError>> {
                tx.run(request)
            }

            async fn commit_with(tx: Self::Tx, last: &[&str]) -> Result<(), SqlCommitError> {
                tx.commit(last).await
            }

            async fn rollback(tx: Self::Tx) -> Result<(), DatabaseError> {
                tx.rollback().await
            }

            fn has_begun(tx: &Self::Handle<'_>) -> bool {
                tx.depth() > 0
            }

            fn run_sql_in<'h>(tx: &'h mut Self::Handle<'_>, sql: String) -> BoxFuture<'h, Result<(), DatabaseError>> {
                let output = tx.run(SqlRequest::Script(sql));
                Box::pin(async move { Ok(output.await.map(drop)?) })
            }

            fn rows_in<'h, const B: usize, const N: usize>(
                tx: &'h mut Self::Handle<'_>,
                sql: &'h str,
                values: &'h [SqlValue<'h>],
            ) -> BoxFuture<'h, Result<Vec<RowColumns<B, N>>, DatabaseError>> {
                let output = tx.run(SqlRequest::Statement(sql, values));
                Box::pin(async move { RowColumns::read_all(&output.await?) })
            }
        }
    };
}

#[cfg(feature = "sqlite")]
database!(Sqlite, SqliteConnection);
#[cfg(feature = "mysql")]
database!(MySql, MySqlConnection);
#[cfg(feature = "postgres")]
database!(Postgres, PgConnection);
