//! A few connections for the SDK's own work: checks, migrations, clean-up. A service whose pool is exhausted must still
//! respond to checks, and nothing here may wait long for a lock.

use std::time::Duration;

use super::{
    Database, DatabaseError, Dialect, RowColumns, SdkPool, SdkPoolSize, SqlCommitError, SqlTransactionPurpose, SqlValue,
};

#[derive(Clone, Debug)]
pub(crate) struct MaintenancePool<D> {
    database: SdkPool<D>,
}

impl<D: Database> MaintenancePool<D> {
    pub(crate) fn new(database: &SdkPool<D>, connections: u32, lock_timeout: Duration) -> Self {
        Self { database: database.sibling(SdkPoolSize::Fixed { connections, lock_timeout }) }
    }

    pub(crate) fn dialect(&self) -> &'static Dialect {
        self.database.dialect()
    }

    pub(crate) async fn begin(&self, purpose: SqlTransactionPurpose) -> Result<D::Tx, DatabaseError> {
        self.database.begin_as(purpose, &[]).await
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

    /// Runs statements without values in one round trip, and returns their rows. The script has to set its own lock timeout.
    pub(crate) async fn script_rows<const B: usize, const N: usize>(
        &self,
        sql: &str,
    ) -> Result<Vec<RowColumns<B, N>>, DatabaseError> {
        RowColumns::read_all(&self.database.connections.run_script(sql).await?)
    }

    pub(crate) async fn close(&self) {
        self.database.connections.close_idle().await;
    }
}

/// Commits, for callers that treat all failures alike.
pub(crate) async fn commit<D: Database>(tx: D::Tx) -> Result<(), DatabaseError> {
    D::commit(tx).await.map_err(SqlCommitError::into_error)
}
