//! Examines a database once for each pool, before the first transaction.

use std::time::Duration;

use backon::{ConstantBuilder, Retryable};

use super::{DatabaseError, Engine, SdkPool, query::StatementBatching, session::SessionLabel};

pub(super) struct ServerFeatures {
    pub(super) has_advisory_locks: bool,
    pub(super) logs_statements: bool,
    pub(super) batching: StatementBatching,
}

impl SdkPool {
    /// Switches SQLite to WAL, and checks MySQL's storage engine and PostgreSQL's pooler.
    pub(crate) async fn set_up(&self) -> Result<(), DatabaseError> {
        self.endpoint.features.get_or_try_init(|| Box::pin(self.examine())).await.map(drop)
    }

    pub(crate) fn batching(&self) -> StatementBatching {
        self.endpoint.batching()
    }

    async fn examine(&self) -> Result<ServerFeatures, DatabaseError> {
        #[cfg(feature = "postgres")]
        #[allow(irrefutable_let_patterns, reason = "a build may have one driver only")]
        if let super::DriverPool::Postgres(pool) = &self.endpoint.pool {
            let _fourth_connection = self.endpoint.last_failed_lookup.lock().await;
            let _permit = self.endpoint.limit_permit().await?;
            super::pooler::require_safe(pool).await?;
        }
        match self.engine() {
            Engine::Sqlite => self.switch_to_wal().await?,
            Engine::MySql => self.require_innodb().await?,
            Engine::Postgres => {}
        }
        let logs_statements = self.has_mysql_setting("binlog_format", "STATEMENT").await?;
        let is_galera = self.has_mysql_setting("wsrep_on", "ON").await?;
        let batching = if is_galera { StatementBatching::SeparateRequests } else { StatementBatching::OneScript };
        Ok(ServerFeatures { has_advisory_locks: self.has_advisory_locks().await?, logs_statements, batching })
    }

    async fn has_mysql_setting(&self, name: &'static str, value: &'static str) -> Result<bool, DatabaseError> {
        let sql = format!("SHOW VARIABLES WHERE variable_name = '{name}' AND value = '{value}'");
        Ok(self.engine() == Engine::MySql && !self.run_without_transaction(sql).await?.rows.is_empty())
    }

    async fn has_advisory_locks(&self) -> Result<bool, DatabaseError> {
        let Some(label) = SessionLabel::generate(self.engine()) else { return Ok(false) };
        match self.run_without_transaction(label.lock()).await {
            Ok(_) => Ok(true),
            Err(error) if error.is_outage() || error.is_connection_error() => Err(error),
            Err(error) => {
                tracing::warn!(%error, "sessions cannot take advisory locks, so silent connections are not detected");
                Ok(false)
            }
        }
    }

    /// Rejects a server that only speaks MySQL's protocol. OceanBase's seekdb 1.4, for example, lists the engine InnoDB and
    /// accepts its settings, but ignores the lock timeout. It has none of InnoDB's status variables.
    async fn require_innodb(&self) -> Result<(), DatabaseError> {
        let sql = "SELECT version() AS version; SHOW GLOBAL STATUS LIKE 'Innodb_page_size'";
        match self.run_without_transaction(sql.to_owned()).await?.rows.as_slice() {
            [version] => Err(DatabaseError::UnsupportedServer(version.text("version")?)),
            _ => Ok(()),
        }
    }

    /// Switches the file to write-ahead logging. The file keeps this mode.
    async fn switch_to_wal(&self) -> Result<(), DatabaseError> {
        let switch = || self.run_without_transaction("PRAGMA busy_timeout = 100; PRAGMA journal_mode = WAL".to_owned());
        // SQLite does not always wait for the lock that this pragma needs.
        let backoff = ConstantBuilder::default().with_delay(Duration::from_millis(50)).with_max_times(200);
        let output = switch.retry(backoff).when(DatabaseError::is_lock_timeout).await?;
        let mode = output.rows.last().ok_or(sqlx::Error::RowNotFound)?.text("journal_mode")?;
        if mode == "wal" { Ok(()) } else { Err(DatabaseError::NotWal(mode)) }
    }
}
