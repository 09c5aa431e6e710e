//! The SQL that begins and guards a transaction on each engine. Knows no table's queries.
//!
//! On every engine, an insert waits for another transaction that is inserting the same key. So a tombstone never passes a
//! marker that may still commit. Between several primaries, the later commit fails instead.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use super::{DatabaseError, Query, SqlErrorCode, SqlExecutor};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    /// It has one writer at a time, which holds the lock from its `BEGIN IMMEDIATE`.
    Sqlite,
    /// MySQL or MariaDB, with InnoDB.
    MySql,
    Postgres,
}

/// What a transaction is for. All but the first run on the reserved connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SqlTransactionPurpose {
    /// The user's work, with the isolation that the user has set.
    User,
    Read,
    /// It may wait for a lock, so it leaves a connection to the others.
    Write,
    /// A user's transaction or a readiness probe waits for it, so it may take the last connection. The caller checks that the
    /// server is a primary before it writes.
    UrgentWrite,
    /// A write that locks no gaps on MySQL. Other groups insert into the gap before the oldest row of an inbox.
    Cleanup,
}

pub(super) const FSYNC_IS_OFF: &str = "this server runs with fsync=off: set fsync=on";
pub(super) const SYNCHRONOUS_IS_LOW: &str = "the connections of this pool set PRAGMA synchronous below FULL: use FULL";
pub(super) const LOG_IS_NOT_SYNCED: &str = "innodb_flush_log_at_trx_commit is not 1: set it to 1";
pub(super) const BINARY_LOG_IS_NOT_SYNCED: &str =
    "the binary log is on and sync_binlog is not 1, so a power cut rolls back what was committed: set it to 1";

/// Servers report the setting as a number or as a word.
pub(super) const MYSQL_IS_WRITABLE: &str = "(CONCAT(@@read_only) IN ('0', 'OFF'))";

impl Engine {
    /// Returns the directory in `migrations/` that has this engine's files.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Sqlite => "sqlite",
            Self::MySql => "mysql",
            Self::Postgres => "postgres",
        }
    }

    /// Begins the user's work with a guard: a savepoint or cursor that disappears when the transaction ends. On PostgreSQL a
    /// savepoint would take a second transaction id.
    ///
    /// PostgreSQL's BEGIN adopts the earlier statements of its message. Pgpool-II looks only at the first one, and after a BEGIN
    /// it would send the transaction's reads to a standby.
    pub(super) fn begin_guarded(self) -> &'static str {
        match self {
            Self::Sqlite => "BEGIN IMMEDIATE; SAVEPOINT checkback",
            Self::MySql => "BEGIN; SAVEPOINT checkback",
            Self::Postgres => "DECLARE checkback NO SCROLL CURSOR FOR SELECT; BEGIN",
        }
    }

    /// Fails if the transaction is not the one that was begun. COMMIT does not: PostgreSQL reports success after a failed
    /// statement, and MySQL after a deadlock.
    pub(super) fn verify_guard(self) -> &'static str {
        match self {
            Self::Sqlite | Self::MySql => "RELEASE SAVEPOINT checkback",
            Self::Postgres => "CLOSE checkback",
        }
    }

    /// Begins a transaction on a reserved connection. It sets the isolation, because READ UNCOMMITTED would show rows that may
    /// yet be rolled back. MySQL has separate timeouts for rows and tables, both in whole seconds.
    pub(super) fn begin_reserved(self, purpose: SqlTransactionPurpose, lock_timeout: Duration) -> String {
        let millis = lock_timeout.as_millis();
        let seconds = millis.div_ceil(1000).max(1);
        let level = if purpose == SqlTransactionPurpose::Cleanup { "READ COMMITTED" } else { "REPEATABLE READ" };
        match self {
            Self::Sqlite if purpose == SqlTransactionPurpose::Read => format!("PRAGMA busy_timeout = {millis}; BEGIN"),
            Self::Sqlite => format!("PRAGMA busy_timeout = {millis}; BEGIN IMMEDIATE"),
            Self::MySql => format!(
                "SET TRANSACTION ISOLATION LEVEL {level}; BEGIN;
                SET SESSION innodb_lock_wait_timeout = {seconds}, SESSION lock_wait_timeout = {seconds}"
            ),
            Self::Postgres => {
                format!("SET TRANSACTION ISOLATION LEVEL READ COMMITTED; BEGIN; SET LOCAL lock_timeout = {millis}")
            }
        }
    }

    /// Makes the server end the session, and so release its locks, if the client stays silent within this transaction. On MySQL
    /// the setting outlasts the transaction.
    pub(super) fn limit_silence(self, timeout: Duration) -> Option<String> {
        match self {
            Self::Sqlite => None,
            Self::MySql => Some(format!("SET SESSION wait_timeout = {}", timeout.as_secs())),
            Self::Postgres => Some(format!("SET LOCAL idle_in_transaction_session_timeout = {}", timeout.as_millis())),
        }
    }

    /// Returns statements that select a row, or fail, if the server is read-only. They need a connection without a transaction.
    pub(super) fn read_only_check(self) -> Vec<String> {
        match self {
            Self::Sqlite => Vec::new(),
            Self::MySql => vec![
                "START TRANSACTION READ WRITE".to_owned(),
                format!("SELECT 1 FROM DUAL WHERE NOT {MYSQL_IS_WRITABLE}"),
                "ROLLBACK".to_owned(),
            ],
            // Without the comment, Pgpool-II would ask a standby.
            Self::Postgres => {
                vec!["/*NO LOAD BALANCE*/ SELECT 1 WHERE current_setting('transaction_read_only') = 'on'".to_owned()]
            }
        }
    }

    /// Returns one or two conditions that hold if this transaction's commit will be durable.
    pub(crate) fn durability_conditions(self) -> &'static [&'static str] {
        match self {
            Self::Sqlite => &["(SELECT synchronous FROM pragma_synchronous) >= 2"],
            // MariaDB's 3 syncs once more than 1. Recovery reads in the binary log whether a transaction committed.
            Self::MySql => &["@@innodb_flush_log_at_trx_commit IN (1, 3)", "(@@log_bin = 0 OR @@sync_binlog = 1)"],
            // This also makes the commit wait for the disk, whatever the session's setting is.
            Self::Postgres => &["current_setting('fsync') = 'on' AND set_config('synchronous_commit',
                CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, true) <> 'off'"],
        }
    }

    pub(crate) fn is_durable(self) -> String {
        self.durability_conditions().join(" AND ")
    }

    /// Returns statements after which COMMIT fails. Where the database allows it, ROLLBACK still works, because the closures of
    /// sqlx and sea-orm return the error of their rollback instead of the caller's.
    pub(crate) fn prevent_commit(self) -> String {
        static CURSORS: AtomicU64 = AtomicU64::new(0);
        match self {
            // The row violates a deferred foreign key.
            Self::Sqlite => "
                CREATE TEMP TABLE IF NOT EXISTS checkback_failed_publish (
                    id INTEGER PRIMARY KEY,
                    missing_id INTEGER NOT NULL REFERENCES checkback_failed_publish DEFERRABLE INITIALLY DEFERRED);
                INSERT INTO checkback_failed_publish (missing_id) VALUES (-1)"
                .to_owned(),
            // MySQL has no deferred constraint, and a COMMIT after a rollback succeeds. So the server closes the connection.
            Self::MySql => "ROLLBACK AND NO CHAIN RELEASE".to_owned(),
            // COMMIT runs the cursor's query, which fails with the unknown setting's name. A statement that fails at once would
            // not do, because COMMIT then rolls back and reports success. For that reason, too, each cursor has its own name.
            Self::Postgres => format!(
                "DECLARE checkback_failed_{} CURSOR WITH HOLD FOR
                SELECT current_setting('a publish has failed, so this transaction cannot commit')",
                CURSORS.fetch_add(1, Ordering::Relaxed)
            ),
        }
    }

    pub(crate) fn bytes_literal(self, bytes: impl AsRef<[u8]>) -> String {
        match self {
            Self::Sqlite | Self::MySql => format!("x'{}'", hex::encode(bytes)),
            // The meaning of '\x…' would depend on `standard_conforming_strings`.
            Self::Postgres => format!(r"E'\\x{}'", hex::encode(bytes)),
        }
    }

    /// A text with unusual characters is hex-encoded to prevent injection.
    pub(crate) fn text_literal(self, text: &str) -> String {
        if text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-%|".contains(&byte)) {
            return format!("'{text}'");
        }
        let bytes = self.bytes_literal(text);
        match self {
            Self::Sqlite => format!("CAST({bytes} AS TEXT)"),
            Self::MySql => format!("CONVERT({bytes} USING utf8mb4)"),
            Self::Postgres => format!("convert_from({bytes}, 'UTF8')"),
        }
    }

    /// Converts a column of text, so that no collation or character set applies to it.
    pub(crate) fn to_bytes(self, column: &str) -> String {
        match self {
            Self::Sqlite => format!("CAST({column} AS BLOB)"),
            Self::MySql => format!("CAST({column} AS BINARY)"),
            Self::Postgres => format!("convert_to({column}, 'UTF8')"),
        }
    }

    /// Converts an expression to the 64 bits that [`SqlRow::number`](super::SqlRow::number) reads.
    pub(crate) fn to_number(self, expression: &str) -> String {
        format!("CAST({expression} AS {})", if self == Self::MySql { "SIGNED" } else { "BIGINT" })
    }

    /// Returns the server's time in Unix milliseconds.
    pub(crate) fn now_ms(self) -> &'static str {
        match self {
            Self::Sqlite => "CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER)",
            Self::MySql => "(TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(3)) DIV 1000)",
            Self::Postgres => "(extract(epoch FROM now()) * 1000)::bigint",
        }
    }

    /// Returns the name of the function that selects the largest of its arguments.
    pub(crate) fn greatest(self) -> &'static str {
        if self == Self::Sqlite { "max" } else { "greatest" }
    }

    /// Returns the clause of an insert that precedes the assignments for an existing row.
    pub(crate) fn on_conflict_update(self, key: &str) -> String {
        match self {
            Self::MySql => "ON DUPLICATE KEY UPDATE".to_owned(),
            Self::Sqlite | Self::Postgres => format!("ON CONFLICT ({key}) DO UPDATE SET"),
        }
    }

    /// Returns the clause of an insert that skips an existing row. On MySQL, [`Query::insert`] catches the error instead, because
    /// INSERT IGNORE would hide truncation as well.
    pub(crate) fn on_conflict_skip(self, key: &str) -> String {
        if self == Self::MySql { String::new() } else { format!("ON CONFLICT ({key}) DO NOTHING") }
    }
}

/// Says whether the caller's connection is inside a transaction, so that a statement does not commit by itself.
pub(crate) async fn is_in_transaction(tx: &mut dyn SqlExecutor) -> Result<bool, DatabaseError> {
    if !tx.has_begun() {
        return Ok(false);
    }
    // On SQLite, a savepoint would begin a transaction.
    let is_sqlite = tx.engine() == Engine::Sqlite;
    let probe =
        if is_sqlite { "BEGIN; ROLLBACK" } else { "SAVEPOINT checkback_probe; RELEASE SAVEPOINT checkback_probe" };
    let Err(error) = tx.run_script(probe.to_owned()).await else { return Ok(!is_sqlite) };
    match error.code() {
        SqlErrorCode::Sqlite(_, message) if message.contains("within a transaction") => Ok(true),
        SqlErrorCode::MySql(1305, _) | SqlErrorCode::Postgres { code: "25P01", .. } => Ok(false),
        _ => Err(error),
    }
}

/// Fails if a commit on this connection would not survive a power cut.
pub(crate) async fn require_durable(tx: &mut dyn SqlExecutor) -> Result<(), DatabaseError> {
    let conditions = tx.engine().durability_conditions();
    let requirements = match tx.engine() {
        Engine::Sqlite => vec![(conditions[0], SYNCHRONOUS_IS_LOW)],
        Engine::MySql => vec![
            (conditions[0], LOG_IS_NOT_SYNCED),
            (conditions[1], BINARY_LOG_IS_NOT_SYNCED),
            (
                "NOT EXISTS (
                    SELECT * FROM information_schema.tables WHERE table_schema = DATABASE() AND engine <> 'InnoDB'
                    AND table_name IN ('checkback_marker', 'checkback_cleaned', 'checkback_inbox', 'checkback_inbox_horizon',
                        'checkback_order', 'checkback_outbox', 'checkback_outbox_key'))",
                "a checkback_* table is not InnoDB: ALTER TABLE ... ENGINE=InnoDB",
            ),
        ],
        Engine::Postgres => vec![
            ("current_setting('fsync') = 'on'", FSYNC_IS_OFF),
            (
                "current_setting('synchronous_standby_names') = '' OR pg_has_role('pg_read_all_stats', 'USAGE')",
                "this server has a synchronous standby, and this role may not read its position: GRANT pg_read_all_stats to the role",
            ),
        ],
    };
    let cases = requirements.iter().enumerate().map(|(index, (holds, _))| format!("WHEN NOT ({holds}) THEN {index}"));
    let cast = if tx.engine() == Engine::Postgres { "::bigint" } else { "" };
    let sql = format!("SELECT CASE {} END{cast} AS violated", Vec::from_iter(cases).join(" "));
    match Query::new(sql).run(tx).await?.number("violated")? {
        Some(index) => Err(DatabaseError::NotDurable(requirements[index.unsigned_abs() as usize].1)),
        None => Ok(()),
    }
}
