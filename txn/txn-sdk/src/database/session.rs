//! Tells a silent connection from a slow statement, by asking the server about its session on a new connection.
//!
//! A timeout cannot tell them apart. It would also leave the session behind, whose locks then block the retry. So each
//! transaction takes an advisory lock with a random label, by which another session can find it and terminate it.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::time::{sleep, timeout};

use super::{DatabaseError, Engine, SqlRequest, SqlRow, endpoint::DatabaseEndpoint, query::StatementBatching};

/// The pause before each lookup of a session, and the timeout of the lookup.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);
/// A connection counts as lost once no lookup has confirmed its statement for this long, for example on a busy server.
const UNCONFIRMED_TIMEOUT: Duration = Duration::from_secs(300);
/// After this time, the server's default TCP keepalive has ended a lost session.
const TERMINATION_TIMEOUT: Duration = Duration::from_secs(3 * 3600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LookupResult {
    Running,
    NotRunning,
    /// The statement failed.
    Failed,
    /// The server has too many connections, or a pooler has no free session.
    Busy,
    Unreachable,
}

/// The random name of a session's advisory lock.
#[derive(Clone, Copy)]
pub(super) enum SessionLabel {
    MySql(u64),
    Postgres(u64),
}

impl SessionLabel {
    pub(super) fn generate(engine: Engine) -> Option<Self> {
        let random = || uuid::Uuid::new_v4().as_u64_pair().1 >> 1;
        match engine {
            Engine::Sqlite => None,
            Engine::MySql => Some(Self::MySql(random())),
            Engine::Postgres => Some(Self::Postgres(random())),
        }
    }

    /// Takes the lock, and selects no row.
    pub(super) fn lock(self) -> String {
        match self {
            // MySQL's lock outlasts the transaction, so the next one releases it.
            Self::MySql(label) => format!(
                "SET @checkback_released = RELEASE_LOCK(coalesce(@checkback_label, 'checkback')),
                @checkback_label = IF(GET_LOCK('checkback.{label}', 0), 'checkback.{label}', NULL)"
            ),
            Self::Postgres(label) => format!("SELECT pg_advisory_xact_lock({label}) OFFSET 1"),
        }
    }

    fn select_activity(self) -> String {
        match self {
            // On MySQL 9, `information_schema.processlist` fails with error 3854 while any session writes a binary parameter.
            Self::MySql(label) => format!("SELECT IS_USED_LOCK('checkback.{label}') AS Id; SHOW PROCESSLIST"),
            Self::Postgres(label) => {
                format!("SELECT 1 {} AND wait_event IS DISTINCT FROM 'ClientRead'", from_session(label))
            }
        }
    }

    /// Says from the rows of [`Self::select_activity`] whether the session runs a statement.
    fn is_running(self, rows: &[SqlRow]) -> bool {
        let (Self::MySql(_), [holder, sessions @ ..]) = (self, rows) else { return !rows.is_empty() };
        let session = sessions.iter().find(|session| session.session_id("Id") == holder.session_id("Id"));
        session.is_some_and(|session| !session.bytes("Command").is_ok_and(|command| command == b"Sleep"))
    }

    fn terminate(self) -> String {
        match self {
            Self::MySql(label) => {
                format!("SET @session_id = coalesce(IS_USED_LOCK('checkback.{label}'), 0); KILL @session_id")
            }
            Self::Postgres(label) => format!("SELECT pg_terminate_backend(pid) {}", from_session(label)),
        }
    }
}

fn from_session(label: u64) -> String {
    format!(
        "FROM pg_locks JOIN pg_stat_activity USING (pid)
        WHERE locktype = 'advisory' AND ((classid::bigint << 32) | objid::bigint) = {label}"
    )
}

impl DatabaseEndpoint {
    async fn look_up(&self, label: SessionLabel, sql: String) -> LookupResult {
        let requested = Instant::now();
        let mut last_failure = self.last_failed_lookup.lock().await;
        if last_failure.is_some_and(|failed| failed > requested) {
            return LookupResult::Unreachable;
        }
        let Ok(Ok(_permit)) = timeout(LOOKUP_INTERVAL, self.limit_permit()).await else { return LookupResult::Busy };
        let mut connection = match timeout(LOOKUP_INTERVAL, self.pool.connect_once()).await {
            Ok(Ok(connection)) => connection,
            Ok(Err(sqlx::Error::Database(_))) => return LookupResult::Busy,
            Ok(Err(_)) | Err(_) => {
                *last_failure = Some(Instant::now());
                return LookupResult::Unreachable;
            }
        };
        let output = timeout(LOOKUP_INTERVAL, connection.send(SqlRequest::Script(sql))).await;
        let _ = connection.disconnect().await;
        match output {
            Ok(Ok(output)) if !label.is_running(&output.rows) => LookupResult::NotRunning,
            Ok(Ok(_)) => LookupResult::Running,
            Ok(Err(sqlx::Error::Database(_))) => LookupResult::Failed,
            Ok(Err(_)) | Err(_) => LookupResult::Busy,
        }
    }
}

/// The server's side of a connection, while the SDK uses it.
#[derive(Clone)]
pub struct Session {
    pub(super) endpoint: Arc<DatabaseEndpoint>,
    acquired: Instant,
    /// `None`: the database has no server, or no advisory locks.
    pub(super) label: Option<SessionLabel>,
}

impl Session {
    pub(super) fn new(endpoint: Arc<DatabaseEndpoint>) -> Self {
        let has_locks = endpoint.features.get().is_some_and(|features| features.has_advisory_locks);
        let label = if has_locks { SessionLabel::generate(endpoint.pool.engine()) } else { None };
        Self { endpoint, acquired: Instant::now(), label }
    }

    pub(crate) fn engine(&self) -> Engine {
        self.endpoint.pool.engine()
    }

    pub(crate) fn batching(&self) -> StatementBatching {
        self.endpoint.batching()
    }

    pub(crate) fn is_discarded(&self) -> bool {
        self.acquired < *self.endpoint.discarded_at.lock()
    }

    /// Replaces all connections, unless that has happened since this one was acquired.
    pub(crate) fn discard_connections(&self, cause: &DatabaseError) {
        if !self.is_discarded() {
            self.endpoint.discard_connections(cause);
        }
    }

    /// Replaces all connections, because new ones may reach the primary. Returns the error for the caller.
    pub(super) fn discard_as_read_only(&self) -> DatabaseError {
        self.discard_connections(&DatabaseError::ReadOnly);
        DatabaseError::ReadOnly
    }

    /// Replaces all connections, and lets [`Self::lost_in_handler`] give up on the old ones.
    pub(super) fn distrust_connections(&self, cause: &DatabaseError) {
        self.discard_connections(cause);
        *self.endpoint.distrusted_at.lock() = *self.endpoint.discarded_at.lock();
    }

    /// Completes when two lookups in a row have not found the statement that the caller waits for. One proves nothing, because
    /// the response may be on its way.
    pub(super) async fn lost_in_statement(&self) {
        let Some(label) = self.label else { return std::future::pending().await };
        let mut misses = 0;
        let mut confirmed = Instant::now();
        while misses < 2 && confirmed.elapsed() < UNCONFIRMED_TIMEOUT {
            sleep(LOOKUP_INTERVAL).await;
            match Box::pin(self.endpoint.look_up(label, label.select_activity())).await {
                LookupResult::Running => {
                    misses = 0;
                    confirmed = Instant::now();
                }
                LookupResult::NotRunning | LookupResult::Unreachable => misses += 1,
                LookupResult::Failed | LookupResult::Busy => {}
            }
        }
    }

    /// Completes when a handler has probably lost this connection. sqlx does not show whether the handler waits for a statement, so
    /// an idle session counts only if another connection was lost, too.
    pub(crate) async fn lost_in_handler(&self) {
        let Some(label) = self.label else { return std::future::pending().await };
        loop {
            sleep(LOOKUP_INTERVAL).await;
            let is_distrusted = self.acquired < *self.endpoint.distrusted_at.lock();
            if is_distrusted
                && Box::pin(self.endpoint.look_up(label, label.select_activity())).await == LookupResult::NotRunning
            {
                return;
            }
        }
    }

    /// Ends the session of a closed connection in the background, in case the server has not noticed the close.
    pub(super) fn terminate(self) {
        let Some(label) = self.label else { return };
        let deadline = Instant::now() + TERMINATION_TIMEOUT;
        tokio::spawn(async move {
            while Instant::now() < deadline {
                sleep(LOOKUP_INTERVAL).await;
                // MySQL's KILL fails if the session is gone.
                let result = self.endpoint.look_up(label, label.terminate()).await;
                if !matches!(result, LookupResult::Unreachable | LookupResult::Busy) {
                    return;
                }
            }
        });
    }
}
