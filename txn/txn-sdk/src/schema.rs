//! Prepares the user's database at a start: runs the [migrations](crate::migrations) that it lacks, and rejects a database
//! that the SDK cannot rely on. Knows no row's meaning.

use std::time::Duration;

use crate::database::{
    DatabaseError, Engine, Query, SdkPool, SqlExecutor, SqlTransaction, SqlTransactionPurpose, require_durable,
};
use crate::migrations::{self, Migration};

/// How long a start waits for an instance that migrates. On SQLite it waits for any writer.
pub(crate) const LOCK_TIMEOUT: Duration = Duration::from_secs(10);
const MYSQL_LOCK: &str = "CONCAT('checkback.', LEFT(SHA2(DATABASE(), 256), 32))";

/// Creates or migrates the tables. Rejects a database whose commits would not survive a power cut. If no migration is pending it
/// only reads, so it needs no lock and no right to create tables.
pub(crate) async fn prepare(pool: &SdkPool) -> Result<(), DatabaseError> {
    let pool = pool.with_lock_timeout(LOCK_TIMEOUT);
    if !is_current(&pool).await? {
        // As a task, it releases its lock even if the caller gives up.
        let migration = tokio::spawn(migrate(pool.begin(SqlTransactionPurpose::Write).await?));
        migration.await.map_err(|_| sqlx::Error::WorkerCrashed)??;
    }
    require_durable(&mut pool.reader()).await
}

pub(crate) async fn is_current(pool: &SdkPool) -> Result<bool, DatabaseError> {
    pool.set_up().await?;
    Ok(pending_migrations(&mut pool.reader()).await?.is_empty())
}

async fn migrate(mut tx: SqlTransaction) -> Result<(), DatabaseError> {
    let lock = match tx.engine() {
        // The transaction has the only write lock already.
        Engine::Sqlite => "SELECT 1 AS is_locked".to_owned(),
        Engine::MySql => format!("SELECT GET_LOCK({MYSQL_LOCK}, {}) AS is_locked", LOCK_TIMEOUT.as_secs()),
        Engine::Postgres => "SELECT 1::bigint AS is_locked FROM pg_advisory_xact_lock(7161662210043895108)".to_owned(),
    };
    if Query::new(lock).run(&mut tx).await?.number("is_locked")? != Some(1) {
        return Err(DatabaseError::SchemaLocked(LOCK_TIMEOUT));
    }
    let applied = apply_pending(&mut tx).await;
    if tx.engine() == Engine::MySql {
        // Its lock outlasts the transaction.
        tx.run_script(format!("DO RELEASE_LOCK({MYSQL_LOCK})")).await?;
    }
    applied?;
    Ok(tx.commit().await?)
}

async fn apply_pending(tx: &mut dyn SqlExecutor) -> Result<(), DatabaseError> {
    // Another instance may have migrated while this one waited for the lock.
    let pending = pending_migrations(tx).await?;
    for migration in pending {
        let sql = match tx.engine() {
            Engine::Sqlite => migration.sqlite,
            Engine::MySql => migration.mysql,
            Engine::Postgres => migration.postgres,
        };
        if let Err(cause) = tx.run_script(sql.to_owned()).await {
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
async fn pending_migrations(tx: &mut dyn SqlExecutor) -> Result<&'static [Migration], DatabaseError> {
    let find_table = match tx.engine() {
        Engine::Sqlite => "SELECT 1 FROM sqlite_master WHERE name = 'checkback_schema'",
        Engine::MySql => {
            "SELECT 1 FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = 'checkback_schema'"
        }
        Engine::Postgres => {
            "SELECT 1 FROM pg_tables WHERE tablename = 'checkback_schema' AND schemaname = ANY (current_schemas(false))"
        }
    };
    if Query::new(find_table).run(tx).await?.rows.is_empty() {
        return Ok(migrations::ALL);
    }
    let version = Query::new("SELECT version FROM checkback_schema").run(tx).await?.number("version")?;
    let version = version.and_then(|version| usize::try_from(version).ok()).unwrap_or_default();
    Ok(migrations::ALL.get(version..).unwrap_or_default())
}
