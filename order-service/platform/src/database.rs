//! Opens a service's database: durable settings, tables, and transactions that take the write lock at their start.

use std::io::{self, ErrorKind};
use std::time::Duration;

use database_url::{DatabaseUrl, UrlError};
pub use mq_http::DatabaseFault;
use sea_orm::sea_query::{CaseStatement, Expr, ExprTrait, Func, OnConflict};
use sea_orm::{
    ActiveModelTrait, ColumnTrait, ConnectOptions, ConnectionTrait, Database, DatabaseConnection, DatabaseTransaction,
    DbBackend, DbErr, EntityTrait, IntoActiveModel, IsolationLevel, RuntimeErr, Schema, SqlErr, SqliteTransactionMode,
    SqlxError, TransactionOptions, TransactionTrait,
};

/// How long a writer waits for the lock before the request fails.
const BUSY_TIMEOUT: Duration = Duration::from_secs(10);

/// Requests, handlers and the SDK's transactions share the pool. The orders' four consumers take up to twelve connections, which
/// leaves eight for requests. Never use the pool while you hold a transaction: all holders could wait for each other.
const MAX_CONNECTIONS: u32 = 20;

/// How a connection fails whose server ends.
const CONNECTION_ERRORS: [ErrorKind; 4] =
    [ErrorKind::ConnectionRefused, ErrorKind::ConnectionReset, ErrorKind::BrokenPipe, ErrorKind::UnexpectedEof];

const UNUSABLE_URL: &str = "the database URL is malformed, or this program was built without its driver: check the scheme, and \
    percent-encode special characters in the password";

/// Returns the URL with only options that sqlx obeys. It rejects an option that sqlx would ignore, unless that is harmless.
pub fn driver_url(url: &str) -> Result<String, DbErr> {
    let reason = match DatabaseUrl::parse(url, None) {
        Ok(mut parsed) if parsed.hosts.len() == 1 => return Ok(parsed.hosts.remove(0)),
        Ok(_) => "the database URL has several hosts: give it one address that follows the primary".to_owned(),
        Err(UrlError::UnknownScheme) => UNUSABLE_URL.to_owned(),
        Err(error) => error.to_string(),
    };
    Err(DbErr::Conn(RuntimeErr::Internal(reason)))
}

/// Connects, and creates the file of an SQLite URL. A commit that returns is on disk.
pub async fn connect(url: &str) -> Result<DatabaseConnection, DbErr> {
    let url = driver_url(url)?;
    let mut options = ConnectOptions::new(url.as_str());
    options.max_connections(MAX_CONNECTIONS).sqlx_logging(false);
    if !url.starts_with("sqlite:") {
        options.test_before_acquire(false);
    }
    #[cfg(feature = "mysql")]
    options.map_sqlx_mysql_before_acquire(|connection, metadata| Box::pin(is_usable(connection, metadata)));
    #[cfg(feature = "postgres")]
    options.map_sqlx_postgres_before_acquire(|connection, metadata| Box::pin(is_usable(connection, metadata)));
    options.map_sqlx_sqlite_opts(|sqlite| {
        sqlite
            .create_if_missing(true)
            .pragma("journal_mode", "WAL")
            .pragma("synchronous", "FULL")
            // Without this, INSERT OR REPLACE deletes a row and fires no trigger, and the analytics feed would miss it.
            .pragma("recursive_triggers", "ON")
            .busy_timeout(BUSY_TIMEOUT)
    });
    Database::connect(options).await.map_err(|error| match error {
        // sea-orm quotes the whole URL, including its password.
        DbErr::Conn(RuntimeErr::Internal(text)) if text.contains(url.as_str()) => {
            DbErr::Conn(RuntimeErr::Internal(UNUSABLE_URL.to_owned()))
        }
        error => error,
    })
}

/// Decides whether the pool may reuse a connection. A reported `DatabaseFault` discards all older connections: after a
/// failover they still lead to the old server, and on MySQL they keep the privileges that they had at login.
#[cfg(any(feature = "mysql", feature = "postgres"))]
async fn is_usable(
    connection: &mut impl sea_orm::sqlx::Connection,
    metadata: sea_orm::sqlx::pool::PoolConnectionMetadata,
) -> Result<bool, SqlxError> {
    /// Only a connection that was idle for this long is tested, because the test costs a round trip.
    const PING_AFTER_IDLE: Duration = Duration::from_millis(100);
    const PING_TIMEOUT: Duration = Duration::from_secs(1);

    if DatabaseFault::last_reported().is_some_and(|reported| reported.elapsed() < metadata.age) {
        return Ok(false);
    }
    if metadata.idle_for >= PING_AFTER_IDLE {
        tokio::time::timeout(PING_TIMEOUT, connection.ping()).await.map_err(io::Error::from)??;
    }
    Ok(true)
}

pub fn sqlite_url(path: &std::path::Path) -> String {
    format!("sqlite://{}?mode=rwc", path.display())
}

/// Creates the table and the indexes of an entity if they are missing. It is for simulators and experiments: a service has a
/// [`Schema`](crate::schema::Schema) with migrations.
pub async fn create_table<E: EntityTrait + Copy>(db: &DatabaseConnection, entity: E) -> Result<(), DbErr> {
    let schema = Schema::new(db.get_database_backend());
    let mut table = schema.create_table_from_entity(entity);
    table.if_not_exists();
    let indexes = schema.create_index_from_entity(entity);
    if db.get_database_backend() == DbBackend::MySql {
        // MySQL cannot skip an index that exists, so the indexes are part of the table. By default it takes `Ann` and `ann` for
        // the same id, and this collation does not.
        table.character_set("utf8mb4").collate("utf8mb4_bin");
        for mut index in indexes {
            table.index(&mut index);
        }
        return db.execute(&table).await.map(drop);
    }
    db.execute(&table).await?;
    for mut index in indexes {
        db.execute(index.if_not_exists()).await?;
    }
    Ok(())
}

/// Begins a transaction that will write. On SQLite it takes the write lock now, because a reader cannot safely become a
/// writer later.
pub async fn begin(db: &DatabaseConnection) -> Result<DatabaseTransaction, DbErr> {
    let immediate = (db.get_database_backend() == DbBackend::Sqlite).then_some(SqliteTransactionMode::Immediate);
    let options = TransactionOptions { sqlite_transaction_mode: immediate, ..TransactionOptions::default() };
    begin_uncancellable(db, options).await
}

/// Begins a transaction whose statements all read the database as it was at one moment.
pub async fn snapshot(db: &DatabaseConnection) -> Result<DatabaseTransaction, DbErr> {
    // Every transaction of SQLite reads so.
    let isolation_level = (db.get_database_backend() != DbBackend::Sqlite).then_some(IsolationLevel::RepeatableRead);
    begin_uncancellable(db, TransactionOptions { isolation_level, ..TransactionOptions::default() }).await
}

/// Begins in a task, which continues when a client disconnects and its request is dropped. sqlx 0.9.1 does not roll back a
/// `BEGIN` of MySQL whose response nobody waited for. The next user of that connection would read old rows, and commit nothing.
async fn begin_uncancellable(
    db: &DatabaseConnection,
    options: TransactionOptions,
) -> Result<DatabaseTransaction, DbErr> {
    let db = db.clone();
    let beginning = tokio::spawn(async move { db.begin_with_options(options).await });
    beginning.await.map_err(|error| DbErr::Custom(format!("the transaction did not begin: {error}")))?
}

type Row<A> = <<A as ActiveModelTrait>::Entity as EntityTrait>::Model;

/// Inserts the rows with one statement, or with none if there are no rows.
pub async fn insert_all<A>(db: &impl ConnectionTrait, rows: Vec<Row<A>>) -> Result<(), DbErr>
where
    A: ActiveModelTrait + Send,
    Row<A>: IntoActiveModel<A>,
{
    let insert = A::Entity::insert_many(rows.into_iter().map(IntoActiveModel::into_active_model));
    insert.exec_without_returning(db).await.map(drop)
}

/// Inserts the rows whose unique `key` is free, with one statement.
pub async fn insert_missing<A>(
    db: &impl ConnectionTrait,
    rows: Vec<Row<A>>,
    key: <A::Entity as EntityTrait>::Column,
) -> Result<(), DbErr>
where
    A: ActiveModelTrait + Send,
    Row<A>: IntoActiveModel<A>,
{
    let insert = A::Entity::insert_many(rows.into_iter().map(IntoActiveModel::into_active_model));
    let insert = insert.on_conflict(OnConflict::column(key).do_nothing_on([key]).to_owned());
    insert.exec_without_returning(db).await.map(drop)
}

/// An expression that gives each row of an update its own value. It needs at least one `(key, value)`.
pub fn value_by_key<'v>(key: impl ColumnTrait, values: impl Iterator<Item = (&'v String, &'v String)>) -> Expr {
    values
        .fold(CaseStatement::new(), |cases, (id, value)| cases.case(ColumnTrait::eq(&key, id), Expr::value(value)))
        .into()
}

/// The sum of integers, or 0 if there are no rows. Without the cast, some databases return a decimal.
pub fn sum(db: &impl ConnectionTrait, integers: Expr) -> Expr {
    let integer = if db.get_database_backend() == DbBackend::MySql { "SIGNED" } else { "BIGINT" };
    Func::coalesce([Func::sum(integers).into(), Expr::value(0)]).cast_as(integer)
}

pub fn is_duplicate(error: &DbErr) -> bool {
    matches!(error.sql_err(), Some(SqlErr::UniqueConstraintViolation(_)))
}

/// Returns true if the database has rolled the transaction back because of a deadlock or a serialization failure.
pub fn is_deadlock(error: &DbErr) -> bool {
    let (DbErr::Exec(RuntimeErr::SqlxError(error)) | DbErr::Query(RuntimeErr::SqlxError(error))) = error else {
        return false;
    };
    let sql_state = error.as_database_error().and_then(|error| error.code());
    matches!(sql_state.as_deref(), Some("40001" | "40P01"))
}

/// Returns true if the connection to the database failed. Otherwise the database rejected something, or another part failed.
pub fn is_unavailable(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| match cause.downcast_ref() {
        Some(RuntimeErr::SqlxError(error)) => matches!(**error, SqlxError::Io(_) | SqlxError::PoolTimedOut),
        _ => cause.downcast_ref().map(io::Error::kind).is_some_and(|kind| CONNECTION_ERRORS.contains(&kind)),
    })
}

/// Returns true if the database rejected a write because it is read-only, as it is during a failover.
pub fn is_read_only(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| DatabaseFault::of(cause) == Some(DatabaseFault::ReadOnly))
}
