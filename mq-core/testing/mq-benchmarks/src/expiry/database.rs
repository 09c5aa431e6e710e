//! The statements with which `expiry` prepares and inspects an inbox.

use anyhow::{Context, Result};
use sqlx::{AssertSqlSafe, Connection, MySqlConnection, PgConnection};

use super::RETENTION_MS;
use crate::txn::case::DatabaseEngine;
use crate::txn::deployment::DeployedDatabase;

enum AdminConnection {
    Postgres(Box<PgConnection>),
    MariaDb(Box<MySqlConnection>),
}

/// The database of one new consumer group. The group's first consumer creates the tables.
pub(super) struct InboxDatabase {
    pub(super) group: String,
    pub(super) url: String,
    connection: AdminConnection,
}

impl InboxDatabase {
    pub(super) async fn create(server: &DeployedDatabase) -> Result<Self> {
        // A row may contain the name, so it has a usual length.
        let group = format!("app_{:08x}", rand::random::<u32>());
        let url = Box::pin(server.create_empty(&group)).await?;
        let connection = if server.engine == DatabaseEngine::Postgres {
            AdminConnection::Postgres(Box::new(Box::pin(PgConnection::connect(&url)).await?))
        } else {
            let mut connection = Box::pin(MySqlConnection::connect(&url)).await?;
            // `deletions` reads the statistics of a table, which MariaDB does not collect by default.
            sqlx::raw_sql("SET GLOBAL userstat = ON").execute(&mut connection).await?;
            AdminConnection::MariaDb(Box::new(connection))
        };
        Ok(Self { group, url, connection })
    }

    pub(super) async fn count_rows(&mut self) -> Result<i64> {
        self.select("SELECT count(*) FROM checkback_inbox").await
    }

    pub(super) async fn count_effects(&mut self) -> Result<i64> {
        self.select("SELECT count(*) FROM effects").await
    }

    /// Reads the server's counter of deleted rows. Unlike a count of the rows, this always takes the same CPU time.
    /// MariaDB's counter includes inserts and updates, so compare only readings between which no consumer ran.
    pub(super) async fn deletions(&mut self) -> Result<i64> {
        let sql = if self.is_postgres() {
            "SELECT n_tup_del FROM pg_stat_user_tables WHERE relname = 'checkback_inbox'"
        } else {
            "SELECT CAST(coalesce(sum(rows_changed), 0) AS SIGNED) FROM information_schema.table_statistics
             WHERE table_schema = DATABASE() AND table_name = 'checkback_inbox'"
        };
        self.select(sql).await
    }

    /// Returns the size of the table with its indexes.
    pub(super) async fn bytes(&mut self) -> Result<i64> {
        if self.is_postgres() {
            return self.select("SELECT pg_total_relation_size('checkback_inbox')").await;
        }
        self.execute("ANALYZE TABLE checkback_inbox").await?;
        // The table's size would include the unused pages of InnoDB's extents.
        let sql = "SELECT CAST(sum(stat_value) * @@innodb_page_size AS SIGNED) FROM mysql.innodb_index_stats
                   WHERE database_name = DATABASE() AND table_name = 'checkback_inbox' AND stat_name = 'n_leaf_pages'";
        self.select(sql).await
    }

    /// Makes all but the newest rows due, and returns their number.
    pub(super) async fn expire_rows(&mut self) -> Result<i64> {
        let newest = self.select("SELECT max(created_ms) FROM checkback_inbox").await?;
        let due = self.select(&format!("SELECT count(*) FROM checkback_inbox WHERE created_ms < {newest}")).await?;
        // The cutoff is half the retention before the newest row that is itself half the retention old.
        for (comparison, age) in [("<", 2 * RETENTION_MS), ("=", RETENTION_MS)] {
            let update = format!(
                "UPDATE checkback_inbox SET created_ms = created_ms - {age}, born_ms = born_ms - {age}
                 WHERE created_ms {comparison} {newest}"
            );
            self.execute(&update).await?;
        }
        // The update's old row versions must not cost the clean-up anything. `reclaim` replaces autovacuum.
        let compact = if self.is_postgres() {
            "ALTER TABLE checkback_inbox SET (autovacuum_enabled = off); VACUUM FULL checkback_inbox"
        } else {
            "ALTER TABLE checkback_inbox FORCE"
        };
        self.execute(compact).await?;
        self.finish_background_work().await?;
        Ok(due)
    }

    /// Replaces what a consumer has written with `rows` rows of its subscription, evenly spread over the retention.
    /// Returns the time at which they begin to expire.
    pub(super) async fn fill(&mut self, rows: i64) -> Result<i64> {
        let subscription = self.select("SELECT min(subscription_id) FROM checkback_inbox").await?;
        let now_ms = self.select("SELECT min(born_ms) FROM checkback_inbox").await?;
        let time = format!("{} + seq * {}", now_ms - RETENTION_MS, RETENTION_MS / rows);
        let insert = format!(
            "INSERT INTO checkback_inbox (subscription_id, created_ms, born_ms, row_key)
             SELECT {subscription}, {time}, {time}"
        );
        // Like a real key, each one has six bytes that rise with the time, and nine of a hash.
        let insert = if self.is_postgres() {
            format!(
                "{insert}, decode(lpad(to_hex(seq), 12, '0') || left(md5(seq::text), 18), 'hex')
                 FROM generate_series(1, {rows}::bigint) seq"
            )
        } else {
            // Without these checks, InnoDB loads an empty table in bulk.
            format!(
                "SET unique_checks = 0, foreign_key_checks = 0;
                 {insert}, unhex(concat(lpad(hex(seq), 12, '0'), left(md5(seq), 18))) FROM seq_1_to_{rows}"
            )
        };
        self.execute(&format!("TRUNCATE checkback_inbox; TRUNCATE effects; {insert}")).await?;
        self.finish_background_work().await?;
        Ok(now_ms)
    }

    /// Returns when the server has freed the space of deleted rows.
    pub(super) async fn reclaim(&mut self) -> Result<()> {
        let sql =
            if self.is_postgres() { "VACUUM checkback_inbox" } else { "SET GLOBAL innodb_max_purge_lag_wait = 0" };
        self.execute(sql).await
    }

    /// Does the work now that the server would otherwise do during a measurement.
    async fn finish_background_work(&mut self) -> Result<()> {
        if self.is_postgres() {
            return self.execute("VACUUM ANALYZE; CHECKPOINT").await;
        }
        self.reclaim().await?;
        self.execute("ANALYZE TABLE checkback_inbox; FLUSH TABLES checkback_inbox FOR EXPORT; UNLOCK TABLES").await
    }

    fn is_postgres(&self) -> bool {
        matches!(self.connection, AdminConnection::Postgres(_))
    }

    /// Sends each statement on its own, as VACUUM requires.
    async fn execute(&mut self, statements: &str) -> Result<()> {
        for sql in statements.split(';') {
            let statement = sqlx::raw_sql(AssertSqlSafe(sql.to_owned()));
            let result = match &mut self.connection {
                AdminConnection::Postgres(connection) => statement.execute(&mut **connection).await.map(drop),
                AdminConnection::MariaDb(connection) => statement.execute(&mut **connection).await.map(drop),
            };
            result.with_context(|| sql.to_owned())?;
        }
        Ok(())
    }

    async fn select(&mut self, sql: &str) -> Result<i64> {
        let query = AssertSqlSafe(sql.to_owned());
        let number: sqlx::Result<i64> = match &mut self.connection {
            AdminConnection::Postgres(connection) => sqlx::query_scalar(query).fetch_one(&mut **connection).await,
            AdminConnection::MariaDb(connection) => sqlx::query_scalar(query).fetch_one(&mut **connection).await,
        };
        number.with_context(|| sql.to_owned())
    }
}
