//! Prepares the user's database at a start: runs the [migrations](crate::migrations) that it lacks, and rejects a database
//! that the SDK cannot rely on. The queries of the migrated tables are in `tables`.

use std::time::Duration;

use crate::database::{
    DatabaseError, Engine, Query, SdkPool, SqlExecutor, SqlTransaction, SqlTransactionPurpose, Statement,
    require_durable,
};
use crate::migrations::{self, Migration};

/// How long a start waits for an instance that migrates. On SQLite it waits for any writer.
pub(crate) const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates or migrates the tables. Rejects a database whose commits would not survive a power cut. If no migration is pending it
/// only reads, so it needs no lock and no right to create tables.
pub(crate) async fn prepare(pool: &SdkPool) -> Result<(), DatabaseError> {
    let pool = pool.with_lock_timeout(LOCK_TIMEOUT);
    if !is_current(&pool).await? {
        // As a task, it releases its lock even if the caller gives up.
        let migration = tokio::spawn(migrate(pool.clone(), pool.begin(SqlTransactionPurpose::Write).await?));
        migration.await.map_err(|_| sqlx::Error::WorkerCrashed)??;
        pool.find_tables(&mut pool.reader()).await?;
    }
    require_durable(&mut pool.reader()).await
}

pub(crate) async fn is_current(pool: &SdkPool) -> Result<bool, DatabaseError> {
    pool.set_up().await?;
    require_no_subscription(&mut pool.reader()).await?;
    Ok(pending_migrations(pool, &mut pool.reader()).await?.is_empty())
}

/// Fails on a logical subscriber of PostgreSQL that receives the SDK's tables. It accepts writes, but is no primary for them.
pub(crate) async fn require_no_subscription(tx: &mut dyn SqlExecutor) -> Result<(), DatabaseError> {
    let Some(row) = Query::new(Statement::SelectSubscription).run(tx).await?.rows.pop() else { return Ok(()) };
    Err(DatabaseError::Subscriber(row.text("name")?))
}

/// Fails if a policy of PostgreSQL may hide rows of the SDK's tables from this user.
pub(crate) async fn require_no_row_security(tx: &mut dyn SqlExecutor) -> Result<(), DatabaseError> {
    let Some(row) = Query::new(Statement::SelectRowSecurity).run(tx).await?.rows.pop() else { return Ok(()) };
    Err(DatabaseError::RowSecurity(row.text("name")?))
}

async fn migrate(pool: SdkPool, mut tx: SqlTransaction) -> Result<(), DatabaseError> {
    let lock = Query::new(Statement::LockMigrations).bind("seconds", LOCK_TIMEOUT.as_secs() as i64);
    if lock.run(&mut tx).await?.number("is_locked")? != Some(1) {
        return Err(DatabaseError::SchemaLocked(LOCK_TIMEOUT));
    }
    let applied = apply_pending(&pool, &mut tx).await;
    // MySQL's lock outlasts the transaction.
    Query::new(Statement::UnlockMigrations).run(&mut tx).await?;
    applied?;
    Ok(tx.commit().await?)
}

async fn apply_pending(pool: &SdkPool, tx: &mut dyn SqlExecutor) -> Result<(), DatabaseError> {
    // Another instance may have migrated while this one waited for the lock.
    let pending = pending_migrations(pool, tx).await?;
    for migration in pending {
        let sql = match tx.engine() {
            Engine::Sqlite => migration.sqlite,
            Engine::MySql => migration.mysql,
            Engine::Postgres => migration.postgres,
        };
        if let Err(cause) = Query::migration(sql).run(tx).await {
            let path =
                |migration: &Migration| format!("txn-sdk/migrations/{}/{}", tx.engine().name(), migration.file_name);
            return Err(DatabaseError::MigrationRequired {
                files: pending.iter().map(path).collect(),
                cause: Box::new(cause),
            });
        }
    }
    Ok(())
}

/// Returns the migrations that have not run. A database that a later release has migrated has none.
async fn pending_migrations(pool: &SdkPool, tx: &mut dyn SqlExecutor) -> Result<&'static [Migration], DatabaseError> {
    if !pool.find_tables(tx).await? {
        return Ok(migrations::ALL);
    }
    let version = Query::new(Statement::SelectVersion).run(tx).await?.number("version")?;
    let version = version.and_then(|version| usize::try_from(version).ok()).unwrap_or_default();
    Ok(migrations::ALL.get(version..).unwrap_or_default())
}
