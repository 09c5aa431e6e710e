//! SQLite, in a file. One writer at a time, which holds the lock from its `BEGIN IMMEDIATE`; a commit is in the
//! write-ahead log before others see it.

use std::time::Duration;

use backon::{ConstantBuilder, Retryable};
use sqlx::{
    ConnectOptions, Connection, SqlitePool,
    error::DatabaseError as DriverError,
    sqlite::{SqliteConnectOptions, SqliteSynchronous},
};

use super::{
    DatabaseError, Dialect, InboxBatchSql, InboxBatchStatements, SqlErrorClass, SqlTransactionPurpose,
    dialect::{ON_ORDER_CONFLICT, SELECT_MARKER_STATES, SqlWriter, TransactionProbe},
};

static INSERT_INBOX_BATCH: InboxBatchStatements = InboxBatchStatements::new(|| {
    InboxBatchSql::conditional("(SELECT synchronous FROM pragma_synchronous) >= 2", "true", |_| "?".to_owned())
});

/// Makes the transaction's COMMIT fail, by inserting a row that violates a deferred foreign key.
const PREVENT_COMMIT: &str = "
    CREATE TEMP TABLE IF NOT EXISTS checkback_failed_publish (
        id INTEGER PRIMARY KEY,
        missing_id INTEGER NOT NULL REFERENCES checkback_failed_publish DEFERRABLE INITIALLY DEFERRED);
    INSERT INTO checkback_failed_publish (missing_id) VALUES (-1)";

pub(super) static SQLITE: Dialect = Dialect {
    one_writer: true,
    begin: |begin| match begin {
        SqlTransactionPurpose::User => "BEGIN IMMEDIATE; SAVEPOINT checkback",
        SqlTransactionPurpose::Write => "BEGIN IMMEDIATE",
        SqlTransactionPurpose::Read => "BEGIN",
    },
    lock_timeout: None,
    insert_marker: "
        INSERT INTO checkback_marker (tx_id, producer_group, topic, state, mode, created_ms)
        SELECT ?1, ?2, ?3, ?4, ?5, ?6
        WHERE (SELECT synchronous FROM pragma_synchronous) >= 2
        ON CONFLICT (tx_id) DO NOTHING",
    sql_writer: SQL_WRITER,
    session: None,
    verify_guard: "RELEASE checkback",
    select_marker: "
        SELECT c.horizon_ms, m.state, m.mode
        FROM checkback_cleaned c LEFT JOIN checkback_marker m ON m.tx_id = ?2
        WHERE c.producer_group = ?1",
    select_marker_states: SELECT_MARKER_STATES,
    marker_states_script: None,
    list_markers: "
        SELECT tx_id, CAST(topic AS BLOB), message_keys FROM checkback_marker
        WHERE CAST(producer_group AS BLOB) = ?1 AND state = ?2 AND mode = ?3 AND tx_id > ?4 AND tx_id < ?5
        ORDER BY tx_id LIMIT ?6",
    transaction_probe: TransactionProbe {
        sql: "BEGIN; ROLLBACK",
        is_expected: |error| error.message().contains("within a transaction"),
        fails_inside: true,
    },
    prevent_commit: || PREVENT_COMMIT.to_owned(),
    foreign_keys: Some("PRAGMA foreign_keys"),
    lock_order,
    select_order: None,
    expired_order: "
        SELECT topic, order_key, updated_hour FROM checkback_order
        WHERE updated_hour >= ?1 AND producer_group = ?2 AND updated_hour < ?3 ORDER BY updated_hour LIMIT ?4",
    insert_inbox: "
        INSERT INTO checkback_inbox (consumer_group, topic, tag, message_key, message_id, fingerprint, born_ms, created_ms)
        SELECT ?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8
        WHERE (SELECT synchronous FROM pragma_synchronous) >= 2
        ON CONFLICT (consumer_group, topic, tag, message_key) DO NOTHING",
    insert_inbox_batch: &INSERT_INBOX_BATCH,
    has_predicate_locks: false,
    select_inbox: "
        SELECT message_key, message_id, fingerprint, created_ms, born_ms FROM checkback_inbox
        WHERE consumer_group = ?1 AND topic = ?2 AND tag = ?3 AND message_key IN (?4, ?5)",
    raise_inbox_born: "
        UPDATE checkback_inbox SET born_ms = max(born_ms, ?1)
        WHERE consumer_group = ?2 AND topic = ?3 AND tag = ?4 AND message_key = ?5",
    select_inbox_horizon: "
        SELECT horizon_ms, allow_until_ms FROM checkback_inbox_horizon WHERE consumer_group = ?1 AND topic = ?2",
    next_inbox_horizons: "
        SELECT topic, max(min(born_ms, created_ms)) + 1 FROM checkback_inbox
        WHERE consumer_group = ?1 AND created_ms < ?2 GROUP BY topic",
    raise_inbox_horizon: "
        INSERT INTO checkback_inbox_horizon (consumer_group, topic, horizon_ms) VALUES (?1, ?2, ?3)
        ON CONFLICT (consumer_group, topic) DO UPDATE SET horizon_ms = max(horizon_ms, ?3)",
    next_inbox_group: "
        SELECT consumer_group FROM checkback_inbox WHERE consumer_group > ?1 ORDER BY consumer_group LIMIT 1",
    select_inbox_retention: "SELECT retention_ms FROM checkback_inbox_group WHERE consumer_group = ?1",
    set_inbox_retention: "
        INSERT INTO checkback_inbox_group (consumer_group, retention_ms) VALUES (?1, ?2)
        ON CONFLICT (consumer_group) DO UPDATE SET retention_ms = ?2",
    read_only_check: None,
    barrier: None,
    is_multi_primary: None,
    replication: None,
    init_database_id: "INSERT INTO checkback_database (one, id) VALUES (1, ?1) ON CONFLICT (one) DO NOTHING",
    database_id: "SELECT id FROM checkback_database",
    init_horizon: "
        INSERT INTO checkback_cleaned (producer_group, horizon_ms) VALUES (?1, 0)
        ON CONFLICT (producer_group) DO NOTHING",
    raise_horizon: "
        INSERT INTO checkback_cleaned (producer_group, horizon_ms) VALUES (?1, ?2)
        ON CONFLICT (producer_group) DO UPDATE SET horizon_ms = max(horizon_ms, ?2)",
    newest_marker: "SELECT created_ms FROM checkback_marker ORDER BY tx_id DESC LIMIT 1",
    newest_inbox: "
        SELECT created_ms FROM checkback_inbox WHERE consumer_group = ?1 AND created_ms <= ?2
        ORDER BY created_ms DESC LIMIT 1",
    expired_markers: "
        SELECT tx_id FROM checkback_marker
        WHERE tx_id >= ?1 AND CAST(producer_group AS BLOB) = ?2 AND state = ?3 AND tx_id < ?4 ORDER BY tx_id LIMIT ?5",
    nth_newest: "
        SELECT tx_id FROM checkback_marker
        WHERE CAST(producer_group AS BLOB) = ?1 AND state = ?2 AND tx_id < ?3
        ORDER BY tx_id DESC LIMIT 1 OFFSET ?4",
    expired_inbox: "
        SELECT tag, message_key, created_ms FROM checkback_inbox INDEXED BY checkback_inbox_age
        WHERE created_ms >= ?1 AND created_ms < ?2 AND consumer_group = ?3 AND topic = ?4 AND born_ms < ?5
        ORDER BY created_ms LIMIT ?6",
    outbox_batch: "
        SELECT tx_id, properties, body, flag, attempts FROM checkback_outbox
        WHERE producer_group = ?1 AND topic = ?2 AND due_ms <= ?3 ORDER BY tx_id LIMIT ?4",
    postpone_outbox: "UPDATE checkback_outbox SET due_ms = ?1, attempts = attempts + 1 WHERE tx_id = ?2",
    delete_outbox: "DELETE FROM checkback_outbox WHERE tx_id = ?1",
    count_outbox: "SELECT topic, count(*) FROM checkback_outbox WHERE producer_group = ?1 GROUP BY topic",
    init_lease: "
        INSERT INTO checkback_lease (producer_group, topic, holder, until_ms) VALUES (?1, ?2, x'', 0)
        ON CONFLICT (producer_group, topic) DO NOTHING",
    acquire_lease: "
        UPDATE checkback_lease SET holder = ?1, until_ms = ?2
        WHERE producer_group = ?3 AND topic = ?4 AND (until_ms < ?5 OR until_ms > ?6 OR holder = ?7)",
    durability_check: "SELECT synchronous < 2 FROM pragma_synchronous",
    durability_errors: &["the connections of this pool set PRAGMA synchronous below FULL: use FULL"],
    lock_schema: None,
    has_schema: "SELECT count(*) FROM sqlite_master WHERE name = 'checkback_schema'",
    migration_directory: "sqlite",
    migration_sql: |migration| migration.sqlite,
    classify_error,
    closes_connection: |_| false,
    is_outage: |_| false,
    is_read_only: |_| false,
    is_stale_session: |_| false,
    // Transactions cannot conflict, because a writer holds the only write lock from its BEGIN IMMEDIATE.
    is_conflict: |_| false,
    is_lock_timeout: |error| primary_code(error) == BUSY,
};

fn lock_order(keys: usize) -> String {
    format!(
        "INSERT INTO checkback_order (producer_group, topic, order_key, updated_hour) VALUES {}
        ON CONFLICT (producer_group, topic, order_key) DO UPDATE SET pending_tx_id = NULL,
            last_tx_id = coalesce((SELECT tx_id FROM checkback_marker WHERE tx_id = pending_tx_id AND state = 1), last_tx_id)
        RETURNING topic, order_key, last_tx_id, home",
        vec!["(?, ?, ?, ?)"; keys].join(", ")
    )
}

const SQL_WRITER: SqlWriter = SqlWriter {
    is_prepared: false,
    on_order_conflict: ON_ORDER_CONFLICT,
    order_prefix: "",
    bytes: |hex| format!("x'{hex}'"),
    text: |hex| format!("CAST(x'{hex}' AS TEXT)"),
    first_if: None,
    second_if: Some("(SELECT synchronous FROM pragma_synchronous) >= 2"),
    ids_per_statement: usize::MAX,
    stops_when_cancelled: true,
};

/// SQLite's primary result codes.
const ERROR: u32 = 1;
const BUSY: u32 = 5;
const CONSTRAINT: u32 = 19;

fn primary_code(error: &dyn DriverError) -> u32 {
    error.code().and_then(|code| code.parse::<u32>().ok()).unwrap_or_default() & 0xff
}

/// Only a broken constraint (deferred until the commit) or a missing table means that the commit was rejected.
fn classify_error(error: &dyn DriverError) -> SqlErrorClass {
    match (primary_code(error), error.message()) {
        (ERROR, message) if message.starts_with("no such savepoint") => SqlErrorClass::Ended,
        (ERROR, message) if message.starts_with("no such table") => SqlErrorClass::Rejected,
        (CONSTRAINT, "NOT NULL constraint failed: checkback_marker.created_ms") => SqlErrorClass::OtherDatabase,
        (CONSTRAINT, "NOT NULL constraint failed: checkback_marker.topic") => SqlErrorClass::OrderKeyChanged,
        (CONSTRAINT, "UNIQUE constraint failed: checkback_marker.tx_id") => SqlErrorClass::Fenced,
        (
            CONSTRAINT,
            "NOT NULL constraint failed: checkback_marker.mode"
            | "NOT NULL constraint failed: checkback_outbox.attempts",
        ) => SqlErrorClass::NotDurable(0),
        (CONSTRAINT, _) => SqlErrorClass::Rejected,
        _ => SqlErrorClass::Unknown,
    }
}

pub(super) fn connect_options(pool: &SqlitePool, lock_timeout: Option<Duration>) -> SqliteConnectOptions {
    let options = (*pool.connect_options()).clone().synchronous(SqliteSynchronous::Full);
    match lock_timeout {
        Some(lock_timeout) => options.busy_timeout(lock_timeout),
        None => options,
    }
}

/// How long the start may wait for writers of the same file.
const WAL_LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// Switches the file to write-ahead logging. The file keeps this mode.
pub(super) async fn switch_to_wal(pool: &SqlitePool) -> Result<(), DatabaseError> {
    let options = (*pool.connect_options()).clone().busy_timeout(WAL_LOCK_TIMEOUT);
    // SQLite does not always wait for the lock that this pragma needs.
    let backoff = ConstantBuilder::default().with_delay(Duration::from_millis(50)).with_max_times(100);
    let mode = (|| try_wal(&options)).retry(backoff).await?;
    if mode == "wal" { Ok(()) } else { Err(DatabaseError::NotWal(mode)) }
}

async fn try_wal(options: &SqliteConnectOptions) -> Result<String, sqlx::Error> {
    let mut connection = options.connect().await?;
    let mode = sqlx::query_scalar("PRAGMA journal_mode = WAL").fetch_one(&mut connection).await?;
    connection.close().await?;
    Ok(mode)
}
