//! Rejects a connection pooler in front of PostgreSQL behind which a statement could run with another one's parameters.
//!
//! sqlx prepares a statement in one round trip and runs it in the next. A pooler in transaction mode may lend the server's
//! session to another client in between, and all clients use the same names: `sqlx_s_1` and so on, or the empty name without a
//! statement cache. That is safe only if the pooler tracks the statements, and PgBouncer does not track the empty name.

use sqlx::{AssertSqlSafe, Connection, Executor, PgConnection, PgPool, Row, postgres::PgPoolOptions};
use uuid::Uuid;

use super::DatabaseError;

/// How many clients must find a session of their own. Two expose a single idle pooler. The others are for replicas of a
/// pooler behind a load balancer, and for a busy one.
const PROBING_CLIENTS: usize = 16;

/// sqlx sends this setting when it connects. A pooler that shares sessions opens them without it.
const IS_POOLED: &str = "SELECT 1 FROM pg_settings WHERE name = 'extra_float_digits' AND source <> 'client'";

/// Returns how often it has run in this session of the server.
const COUNT_RUNS: &str = "
    SELECT set_config('checkback.probes',
        (coalesce(nullif(current_setting('checkback.probes', true), ''), '0')::bigint + 1)::text, false)::bigint";

/// A pooler that tracks a statement prepares it under a name of its own. The view does not list the empty name.
const IS_RENAMED: &str =
    "SELECT EXISTS (SELECT FROM pg_prepared_statements WHERE statement = current_query() AND name NOT LIKE 'sqlx%')";

const DUPLICATE_PREPARED_STATEMENT: &str = "42P05";

/// Fails with [`DatabaseError::UnsafePooler`] if clients share sessions, and the pooler does not track their statements.
pub(super) async fn require_safe(pool: &PgPool) -> Result<(), DatabaseError> {
    let is_safe = is_direct(pool).await? || clients_have_own_sessions(pool).await? || tracks_statements(pool).await?;
    if is_safe { Ok(()) } else { Err(DatabaseError::UnsafePooler) }
}

async fn is_direct(pool: &PgPool) -> sqlx::Result<bool> {
    let mut client = connect(pool).await?;
    let row = client.fetch_optional(IS_POOLED).await?;
    let _ = client.close().await;
    Ok(row.is_none())
}

/// Lets one client after the other count to two in its session. A client that inherits a session begins higher, and one that
/// loses its session begins again. Sessions stay marked, so no order in which a pooler lends them hides that they are shared,
/// unless it has a fresh one for every client and gives each the same one twice.
async fn clients_have_own_sessions(pool: &PgPool) -> sqlx::Result<bool> {
    for _ in 0..PROBING_CLIENTS {
        let mut client = connect(pool).await?;
        let first: i64 = client.fetch_one(COUNT_RUNS).await?.try_get(0)?;
        let second: i64 = client.fetch_one(COUNT_RUNS).await?.try_get(0)?;
        let _ = client.close().await;
        if (first, second) != (1, 2) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Prepares a statement as the user's code would, but within a transaction, where the session cannot change.
async fn tracks_statements(pool: &PgPool) -> sqlx::Result<bool> {
    // The comment tells it from the statements of earlier starts, which the session may still have.
    let sql = format!("{IS_RENAMED} /* {} */", Uuid::new_v4());
    let mut client = connect(pool).await?;
    client.execute("BEGIN").await?;
    let row = client.fetch_one(sqlx::query(AssertSqlSafe(sql))).await;
    client.clear_cached_statements().await?;
    client.execute("ROLLBACK").await?;
    let _ = client.close().await;
    match row {
        Err(sqlx::Error::Database(error)) if error.code().as_deref() == Some(DUPLICATE_PREPARED_STATEMENT) => Ok(false),
        row => row?.try_get(0),
    }
}

/// Opens a new connection. It waits for the server as the user's pool does, but runs none of its hooks, because their
/// statements are not known to be safe yet.
async fn connect(pool: &PgPool) -> sqlx::Result<PgConnection> {
    let without_hooks = PgPoolOptions::new()
        .acquire_timeout(pool.options().get_acquire_timeout())
        .idle_timeout(None)
        .max_lifetime(None)
        .connect_lazy_with((*pool.connect_options()).clone());
    let connection = Box::pin(without_hooks.acquire()).await?;
    Ok(connection.detach())
}
