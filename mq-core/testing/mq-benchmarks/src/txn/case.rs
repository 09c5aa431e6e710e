//! What a run of `txn` varies: the database, the workload and the way to publish.
//! The benchmark and the measured service share these names.

use clap::ValueEnum;

/// The accounts of [`Workload::ManyAccounts`].
pub(super) const ACCOUNTS: u64 = 10_000;
pub(super) const LARGE_BODY_BYTES: usize = 4096;

/// Cases run in the order of these fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TxnCase {
    pub(super) database: DatabaseEngine,
    pub(super) workload: Workload,
    pub(super) mode: PublishMode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
#[value(rename_all = "lower")]
pub(crate) enum DatabaseEngine {
    Postgres,
    MariaDb,
    MySql,
    Sqlite,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Workload {
    /// A fixed number of transactions a second, each with one INSERT.
    FixedRate,
    /// A fixed rate with statements that take 5 ms. It needs PostgreSQL.
    SlowStatements,
    /// As many transactions as the workers get done.
    FullLoad,
    /// Full load, in which [`LARGE_BODY_BYTES`] of random text follow the order's id in each body.
    LargeBodies,
    /// Full load, in which each transaction raises the version of a random account under its row lock. It needs PostgreSQL.
    ManyAccounts,
    /// Full load, in which all transactions raise the version of one account. It needs PostgreSQL.
    HotAccount,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum PublishMode {
    /// The statements alone.
    NoMessage,
    /// The SDK's `begin_with`.
    BeginWith,
    /// The SDK's `begin`, and `publish` after the statements.
    BeginThenPublish,
    /// The SDK's `begin`, and `publish` after the statements with the account as the order key.
    InCommitOrder,
    /// The SDK's `publish` after the statements, in a transaction that the service began.
    CallerTransaction,
    /// The SDK's `begin_with` on the outbox, with the relay in the service's process.
    SdkOutbox,
    /// A plain INSERT into the SDK's outbox, and `mq relay`.
    RelayProgram,
    /// An outbox table written by hand, and a relay that polls it.
    PolledOutbox,
    /// An outbox table written by hand, and a relay that each commit wakes.
    WokenOutbox,
    /// The official Java client with a check table written by hand, on Apache's broker. It needs PostgreSQL.
    Java,
}

impl DatabaseEngine {
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Postgres => "PostgreSQL",
            Self::MariaDb => "MariaDB",
            Self::MySql => "MySQL",
            Self::Sqlite => "SQLite",
        }
    }
}

impl PublishMode {
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::NoMessage => "no message",
            Self::BeginWith => "`begin_with`",
            Self::BeginThenPublish => "`begin` + `publish`",
            Self::InCommitOrder => "`in_commit_order`",
            Self::CallerTransaction => "the caller's transaction",
            Self::SdkOutbox => "`.outbox()`",
            Self::RelayProgram => "an INSERT and `mq relay`",
            Self::PolledOutbox => "a polled outbox",
            Self::WokenOutbox => "a woken outbox",
            Self::Java => "the Java client on Apache",
        }
    }
}
