//! The errors of the databases, and what their codes mean.

use std::{sync::Arc, time::Duration};

use self::SqlErrorCode::{MySql, Postgres, Sqlite};

/// An error of the database, or a reason why the SDK cannot rely on it.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DatabaseError {
    /// An error of sqlx: of the connection, the pool or a statement.
    #[error(transparent)]
    Sqlx(#[from] sqlx::Error),
    /// An error of sea-orm: of the connection, the pool or a statement.
    #[cfg(feature = "sea-orm")]
    #[error(transparent)]
    SeaOrm(#[from] sea_orm::DbErr),
    /// The connection of sea-orm is disconnected, mocked, or to a database whose feature is off.
    #[error(
        "this connection is disconnected, mocked or not supported: use SQLite in a file, MySQL, MariaDB or PostgreSQL, and \
         turn on the feature of txn-sdk for it (`sqlite`, `mysql`, `postgres`)"
    )]
    Unsupported,
    /// The server speaks MySQL's protocol, but is neither MySQL nor MariaDB. The value is the version that it reports.
    #[error(
        "this database ({0}) is not supported: it speaks MySQL's protocol but does not run InnoDB, whose locks and durability \
         decide each transaction. Use MySQL, MariaDB, PostgreSQL or SQLite"
    )]
    UnsupportedServer(String),
    /// An earlier statement broke the connection, or was cancelled.
    #[error("the connection to the database is closed, because an earlier statement failed or was cancelled")]
    ConnectionLost,
    /// A statement of the SDK got no response within this time. The SDK closes its connection, and replaces the idle ones.
    #[error(
        "the database did not respond within {0:?}: it is unreachable or overloaded, or another transaction holds a lock"
    )]
    Timeout(Duration),
    /// The server takes no writes, so its rows prove no commit either. The SDK replaces its connections, in case a switchover
    /// moved the address.
    #[error("the database is read-only: its address must lead to the primary")]
    ReadOnly,
    /// This table of the SDK is a copy, which PostgreSQL's logical replication keeps up to date.
    #[error(
        "this database receives the table {0} through a subscription, so it is not its primary: use the publisher, or finish \
         the move with DROP SUBSCRIPTION"
    )]
    Subscriber(String),
    /// Row-level security applies to the relay's user on this table.
    #[error(
        "row-level security on the table {0} may hide rows from the relay: disable it there, or give the relay's role \
         BYPASSRLS"
    )]
    RowSecurity(String),
    /// The relay could not insert, read, change and delete a trial row. The text says which step failed.
    #[error(
        "the relay's trial with a row of checkback_outbox has failed ({0}): run the migrations again, and grant the relay \
         SELECT, INSERT, UPDATE and DELETE on the checkback_* tables, and on PostgreSQL USAGE on their sequence"
    )]
    OutboxUnusable(String),
    /// New rows of the outbox get lower numbers than older ones, for example after a move with logical replication.
    #[error(
        "the sequence of checkback_outbox is behind its rows, so new rows would overtake older ones of their order keys: \
         renumber the new rows, raise the sequence with setval, and delete the row of the group checkback_trial. \
         docs/operate/relay.md#move-or-upgrade-a-database has these statements"
    )]
    SequenceBehind,
    /// A savepoint was neither committed nor rolled back nor dropped before the commit.
    #[error("a nested transaction is still open: end it before the commit")]
    NestedTransactionOpen,
    /// The inbox was given no database, or several without a function that chooses one. The value is their number.
    #[error("the inbox has {0} databases: give it one, or several and a function for Inbox::shard_by")]
    InvalidShards(usize),
    /// A setting of the database lets it lose commits. The text names the setting.
    #[error("a commit might not survive a power cut or a failover: {0}")]
    NotDurable(String),
    /// A pooler in front of PostgreSQL shares sessions between clients, and does not track their prepared statements.
    #[error(
        "a connection pooler shares PostgreSQL's sessions and does not track this pool's prepared statements, so statements \
         could run with each other's parameters: use pool_mode=session with the default server_reset_query, or PgBouncer \
         1.21 or later with max_prepared_statements=200 and a database URL without statement-cache-capacity=0"
    )]
    UnsafePooler,
    /// The database replicates synchronously, and its standby is disconnected or behind.
    #[error(
        "the database's synchronous standby is not connected or has not caught up, so a failover could lose commits: bring \
         it back, or turn synchronous replication off"
    )]
    StandbyUnavailable,
    /// The transaction had ended before its commit: by a statement of yours, or by an error that your code ignored.
    #[error(
        "the transaction had ended before its commit, so some of its rows may be committed without its messages: run no \
         COMMIT, ROLLBACK or (on MySQL) DDL in it, and do not continue after a deadlock"
    )]
    TransactionEnded,
    /// The query for the replication status failed with this error.
    #[error("the database did not report its replication status: {0}")]
    ReplicationStatus(Arc<DatabaseError>),
    /// SQLite stayed in this journal mode, and the SDK needs WAL.
    #[error("SQLite cannot change its journal mode from {0} to WAL: keep the database in a file on a local disk")]
    NotWal(String),
    /// The table `checkback_database` contains no valid row, although the SDK wrote one.
    #[error(
        "the table checkback_database does not have the name that was just written to it: is this a replica, or was \
         the row changed?"
    )]
    NoDatabaseName,
    /// The table `checkback_database` no longer contains the name that the SDK read at its start.
    #[error(
        "the database's address now leads to another database: the id in checkback_database has changed. Correct the \
         address, or restart this process if the change is intended"
    )]
    DatabaseChanged,
    /// Futures that share a transaction published with one order key at the same time.
    #[error(
        "another call in this transaction has used the same order key meanwhile: await each publish before the next"
    )]
    OrderKeyChanged,
    /// Another instance held the migration lock for this long.
    #[error("another instance has held the lock for creating the checkback_* tables for {0:?}: does it hang?")]
    SchemaLocked(Duration),
    /// The tables are missing or too old, and a [migration](crate::migrations) failed. Usually the user lacks the right.
    #[error(
        "the checkback_* tables are missing or too old, and the SDK could not migrate them ({cause}): apply {} with your \
         own migrations, and grant this user SELECT, INSERT, UPDATE and DELETE on the tables",
        .files.join(", then ")
    )]
    MigrationRequired {
        /// The files that have not run, in their order.
        files: Vec<String>,
        /// Why the SDK could not run them.
        cause: Box<DatabaseError>,
    },
}

/// Why a commit was not confirmed, or a marker not inserted. It decides between "nothing was written" and "in doubt".
#[derive(Debug)]
pub enum SqlCommitError {
    /// A tombstone has the marker's key. The transaction is rolled back.
    Fenced(DatabaseError),
    /// The transaction had ended before, by a commit or a rollback.
    Ended(DatabaseError),
    /// The database rejected the commit. The transaction is rolled back.
    Rejected(DatabaseError),
    /// Nobody knows whether the transaction committed.
    Unknown(DatabaseError),
}

impl From<SqlCommitError> for DatabaseError {
    fn from(error: SqlCommitError) -> Self {
        use SqlCommitError::{Ended, Fenced, Rejected, Unknown};
        let (Fenced(cause) | Ended(cause) | Rejected(cause) | Unknown(cause)) = error;
        cause
    }
}

/// SQLite's primary result codes.
const SQLITE_ERROR: u32 = 1;
const SQLITE_BUSY: u32 = 5;
const SQLITE_CONSTRAINT: u32 = 19;

/// What a database has said about a failed statement.
#[derive(Clone, Copy)]
#[allow(dead_code, reason = "a build may lack a driver")]
pub(crate) enum SqlErrorCode<'e> {
    /// The primary result code and the message.
    Sqlite(u32, &'e str),
    /// The error's number and message.
    MySql(u16, &'e str),
    Postgres {
        code: &'e str,
        is_fatal: bool,
    },
    /// The error does not come from the database.
    Absent,
}

impl<'e> SqlErrorCode<'e> {
    pub(crate) fn of(error: &'e dyn sqlx::error::DatabaseError) -> Self {
        #[cfg(feature = "mysql")]
        if let Some(error) = error.try_downcast_ref::<sqlx::mysql::MySqlDatabaseError>() {
            return MySql(error.number(), error.message());
        }
        #[cfg(feature = "postgres")]
        if let Some(error) = error.try_downcast_ref::<sqlx::postgres::PgDatabaseError>() {
            return Postgres { code: error.code(), is_fatal: error.severity() != sqlx::postgres::PgSeverity::Error };
        }
        Sqlite(error.code().and_then(|code| code.parse::<u32>().ok()).unwrap_or_default() & 0xff, error.message())
    }

    /// Says whether another transaction was faster, so that this one has to be repeated.
    pub(crate) fn is_conflict(self) -> bool {
        match self {
            // A row has changed since the snapshot, a deadlock or a conflict in Galera, and one in Group Replication.
            MySql(1020 | 1213 | 3101, _) | Postgres { code: "40001" | "40P01", .. } => true,
            // Another member of the group has aborted the transaction. The number stands for any error of InnoDB at a commit.
            MySql(1180, message) => message.contains("Lock deadlock"),
            _ => false,
        }
    }

    /// MySQL's numbers stand for a shutdown, a KILL and an idle timeout.
    fn closes_connection(self) -> bool {
        matches!(self, MySql(1053 | 1927 | 4031, _) | Postgres { is_fatal: true, .. })
    }

    fn is_outage(self) -> bool {
        match self {
            // Too many connections (1040, 1203), a Galera node that is not ready, and interrupted statements.
            MySql(number, _) => self.closes_connection() || matches!(number, 1040 | 1203 | 1047 | 1317 | 1969 | 3024),
            // Too many connections, a connection failure, and a statement timeout, shutdown, crash or start-up.
            Postgres { code, .. } => code == "53300" || matches!(code.get(..2), Some("08" | "57")),
            _ => false,
        }
    }

    /// Says whether a COMMIT with this error has certainly not committed.
    fn is_rejection(self) -> bool {
        match self {
            Sqlite(code, _) => code == SQLITE_CONSTRAINT,
            // A read-only server. After error 3100, the other members of a MySQL 9.6.0 group may commit.
            MySql(number, _) => number == 1290 || self.is_conflict(),
            // A fatal error may come after the commit record. 40003 means "completion unknown".
            Postgres { is_fatal: true, .. } | Postgres { code: "40003", .. } | Self::Absent => false,
            // An earlier failure, a read-only server, bad data, a constraint, a conflict, a missing table or right, and a trigger.
            Postgres { code, .. } => {
                matches!(code, "25P02" | "25006") || matches!(code.get(..2), Some("22" | "23" | "40" | "42" | "P0"))
            }
        }
    }
}

impl SqlCommitError {
    /// Classifies an error of COMMIT. A full disk, an I/O error or a lost connection does not prove that the commit failed: a
    /// checkback reads what really happened.
    pub(super) fn of_commit(error: DatabaseError) -> Self {
        if error.code().is_rejection() { Self::Rejected(error) } else { Self::Unknown(error) }
    }
}

impl DatabaseError {
    /// The error for a query that has not returned its one row.
    pub(crate) fn out_of_sync() -> Self {
        sqlx::Error::Protocol("a cancelled call has left the driver out of sync with the server".to_owned()).into()
    }

    pub(super) fn code(&self) -> SqlErrorCode<'_> {
        self.database_error().map_or(SqlErrorCode::Absent, SqlErrorCode::of)
    }

    pub(crate) fn is_conflict(&self) -> bool {
        self.code().is_conflict()
    }

    pub(super) fn is_missing_savepoint(&self) -> bool {
        match self.code() {
            Sqlite(SQLITE_ERROR, message) => message.starts_with("no such savepoint"),
            code => matches!(code, MySql(1305, _)),
        }
    }

    pub(crate) fn is_lock_timeout(&self) -> bool {
        matches!(self.code(), Sqlite(SQLITE_BUSY, _) | MySql(1205, _) | Postgres { code: "55P03", .. })
    }

    /// Says whether the connection is gone. Otherwise the database rejected a statement.
    pub(super) fn is_connection_error(&self) -> bool {
        use sqlx::Error::{Io, Protocol, Tls, WorkerCrashed};
        matches!(
            self,
            Self::ConnectionLost | Self::Timeout(_) | Self::Sqlx(Io(_) | Protocol(_) | Tls(_) | WorkerCrashed)
        ) || self.code().closes_connection()
    }

    pub(super) fn is_read_only(&self) -> bool {
        matches!(self, Self::ReadOnly)
            || matches!(self.code(), MySql(1290 | 1792 | 1836, _) | Postgres { code: "25006", .. })
    }

    /// Says whether the other open connections would fail in the same way, and new ones might not. A session of MySQL keeps
    /// the privileges of its login (1142), and one of PostgreSQL may have lost its prepared statements (26000).
    pub(super) fn needs_new_connections(&self) -> bool {
        self.is_read_only()
            || matches!(self, Self::Timeout(_))
            || matches!(self.code(), MySql(1142, _) | Postgres { code: "26000", .. })
    }

    pub(crate) fn is_duplicate_key(&self) -> bool {
        self.database_error().is_some_and(|error| error.is_unique_violation())
    }

    /// Says whether the synchronous standby is unavailable, or the database is unreachable, a replica or timing out. A
    /// missing table, a revoked grant or a locked row is not an outage.
    pub(crate) fn is_outage(&self) -> bool {
        use sqlx::Error::{Io, PoolTimedOut, Protocol};
        match self {
            Self::StandbyUnavailable | Self::Subscriber(_) | Self::ConnectionLost | Self::Timeout(_) => true,
            Self::ReplicationStatus(error) => error.is_outage(),
            _ => {
                matches!(self.driver_error(), Some(Io(_) | PoolTimedOut | Protocol(_)))
                    || self.code().is_outage()
                    || self.is_read_only()
            }
        }
    }

    /// Returns the error of the database itself, if it responded.
    fn database_error(&self) -> Option<&dyn sqlx::error::DatabaseError> {
        self.driver_error()?.as_database_error()
    }

    fn driver_error(&self) -> Option<&sqlx::Error> {
        #[cfg(feature = "sea-orm")]
        use sea_orm::{DbErr, RuntimeErr};
        match self {
            Self::Sqlx(error) => Some(error),
            #[cfg(feature = "sea-orm")]
            Self::SeaOrm(
                DbErr::Conn(RuntimeErr::SqlxError(error))
                | DbErr::Exec(RuntimeErr::SqlxError(error))
                | DbErr::Query(RuntimeErr::SqlxError(error)),
            ) => Some(&**error),
            _ => None,
        }
    }
}
