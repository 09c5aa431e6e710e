//! A few connections for the SDK's own work: checks, migrations, clean-up. A service whose pool is exhausted must still
//! respond to checks, and nothing here may wait long for a lock.

use std::time::Duration;

use super::{
    Database, DatabaseError, Dialect, RowColumns, SdkPoolSize, SqlCommitError, SqlTransactionPurpose, SqlValue,
};

#[derive(Clone, Debug)]
pub(crate) struct MaintenancePool<D> {
    database: D,
    dialect: &'static Dialect,
    lock_timeout: Duration,
}

impl<D: Database> MaintenancePool<D> {
    pub(crate) fn new(database: &D, connections: u32, lock_timeout: Duration) -> Result<Self, DatabaseError> {
        let dialect = database.dialect()?;
        let database = database.with_own_pool(SdkPoolSize::Fixed { connections, lock_timeout });
        Ok(Self { database, dialect, lock_timeout })
    }

    pub(crate) fn dialect(&self) -> &'static Dialect {
        self.dialect
    }

    pub(crate) async fn begin(&self, begin: SqlTransactionPurpose) -> Result<D::Tx, DatabaseError> {
        let mut tx = self.database.begin_as(begin).await?;
        if let Some(set) = self.dialect.lock_timeout {
            D::run_sql(&mut tx, &set(self.lock_timeout)).await?;
        }
        Ok(tx)
    }

    /// Runs one statement, commits it, and returns how many rows it changed.
    pub(crate) async fn execute(&self, sql: &'static str, values: &[SqlValue<'_>]) -> Result<u64, DatabaseError> {
        let mut tx = self.begin(SqlTransactionPurpose::Write).await?;
        let rows = D::execute(&mut tx, sql, values).await?;
        commit::<D>(tx).await?;
        Ok(rows)
    }

    /// Runs one query and returns its rows.
    pub(crate) async fn rows<const B: usize, const N: usize>(
        &self,
        sql: &'static str,
        values: &[SqlValue<'_>],
    ) -> Result<Vec<RowColumns<B, N>>, DatabaseError> {
        let mut tx = self.begin(SqlTransactionPurpose::Read).await?;
        let rows = D::rows(&mut tx, sql, values).await?;
        D::rollback(tx).await?;
        Ok(rows)
    }

    /// Runs [`Database::script_rows`]. The script has to set its own lock timeout.
    pub(crate) async fn script_rows<const B: usize, const N: usize>(
        &self,
        sql: String,
    ) -> Result<Option<Vec<RowColumns<B, N>>>, DatabaseError> {
        self.database.script_rows::<B, N>(sql).await
    }

    pub(crate) async fn close(&self) {
        self.database.close().await;
    }
}

/// Commits, for callers that treat all failures alike.
pub(crate) async fn commit<D: Database>(tx: D::Tx) -> Result<(), DatabaseError> {
    D::commit(tx).await.map_err(SqlCommitError::into_error)
}
