//! Examines a database: its kind and settings once for each pool, its durability, and the schema of the SDK's tables.

use std::time::Duration;

use backon::{ConstantBuilder, Retryable};

use super::{DatabaseError, Engine, Query, SdkPool, SqlExecutor, SqlOutput, Statement};

#[derive(Clone, Copy)]
pub(crate) struct ServerFeatures {
    /// Other nodes take writes too, and share no locks with this one.
    pub(crate) is_multi_primary: bool,
}

impl SdkPool {
    /// Switches SQLite to WAL, and checks MySQL's storage engine and PostgreSQL's pooler.
    pub(crate) async fn set_up(&self) -> Result<ServerFeatures, DatabaseError> {
        self.endpoint.features.get_or_try_init(|| Box::pin(self.examine())).await.copied()
    }

    async fn examine(&self) -> Result<ServerFeatures, DatabaseError> {
        #[cfg(feature = "postgres")]
        #[allow(irrefutable_let_patterns, reason = "a build may have one driver only")]
        if let super::DriverPool::Postgres(pool) = &self.endpoint.pool {
            let _permit = self.endpoint.reserved_permit().await?;
            let limit = self.endpoint.pool.acquire_timeout().saturating_add(super::guard::STATEMENT_TIMEOUT);
            tokio::time::timeout(limit, super::pooler::require_safe(pool))
                .await
                .or(Err(DatabaseError::Timeout(limit)))??;
        }
        if self.engine() == Engine::Sqlite {
            self.switch_to_wal().await?;
        }
        // A server that only speaks MySQL's protocol returns its version, and no variable of InnoDB.
        if let [version] = self.run_alone(Statement::SelectInnodb).await?.rows.as_slice() {
            return Err(DatabaseError::UnsupportedServer(version.text("version")?));
        }
        let features = self.run_alone(Statement::SelectFeatures).await?;
        Ok(ServerFeatures { is_multi_primary: features.number("is_multi_primary")? == Some(1) })
    }

    /// Switches the file to write-ahead logging. The file keeps this mode.
    async fn switch_to_wal(&self) -> Result<(), DatabaseError> {
        // SQLite does not always wait for the lock that this pragma needs.
        let backoff = ConstantBuilder::default().with_delay(Duration::from_millis(50)).with_max_times(200);
        let output =
            (|| self.run_alone(Statement::SwitchToWal)).retry(backoff).when(DatabaseError::is_lock_timeout).await?;
        let mode = output.rows.last().ok_or(sqlx::Error::RowNotFound)?.text("journal_mode")?;
        if mode == "wal" { Ok(()) } else { Err(DatabaseError::NotWal(mode)) }
    }

    async fn run_alone(&self, statement: Statement) -> Result<SqlOutput, DatabaseError> {
        Box::pin(self.without_transaction(move |guard| Query::new(statement).run(guard))).await
    }

    /// Looks for the SDK's tables, and returns false if they do not exist. All later statements name the schema in which they were
    /// first found. `tx` must be on a reserved connection, whose settings no code of the user has changed.
    pub(crate) async fn find_tables(&self, tx: &mut dyn SqlExecutor) -> Result<bool, DatabaseError> {
        let Some(row) = Query::new(Statement::SelectSchema).run(tx).await?.rows.pop() else { return Ok(false) };
        let _ = self.endpoint.schema.set(row.text("name")?.into());
        Ok(true)
    }
}

/// Fails if a commit on this connection would not survive a power cut.
pub(crate) async fn require_durable(tx: &mut dyn SqlExecutor) -> Result<(), DatabaseError> {
    let row =
        Query::new(Statement::SelectDurabilityProblem).run(tx).await?.rows.pop().ok_or(sqlx::Error::RowNotFound)?;
    row.optional_text("problem")?.map_or(Ok(()), |problem| Err(DatabaseError::NotDurable(problem)))
}

/// Explains why a statement has found that its commit would not be durable.
pub(crate) async fn durability_error(tx: &mut dyn SqlExecutor) -> DatabaseError {
    let changed = || DatabaseError::NotDurable("a setting has just changed".to_owned());
    require_durable(tx).await.err().unwrap_or_else(changed)
}
