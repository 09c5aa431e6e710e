//! The database servers of the writers and of the consumers, as the test reads them. Of Checkback's tables, it reads
//! only the outbox.

use anyhow::{Result, ensure};
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use mq_testkit::database_proxy::CuttingProxy;
use sea_orm::{ConnectionTrait, Database, DatabaseConnection, Statement, TryGetableMany};
use tokio::runtime::Runtime;

use super::comparison::Entry;
use super::deployment::retry;
use super::service::{ACCOUNTS, HOT_ACCOUNTS, POISONED_ENTRY};

const NAME: &str = "ledger";

/// Where a database of the ledger runs.
#[derive(Clone, Copy, Debug)]
pub(super) enum DatabaseLocation<'u> {
    OwnServer(DatabaseKind),
    /// The URL of an existing PostgreSQL database.
    Url(&'u str),
}

/// A database of the ledger. Its methods block the calling thread.
pub(super) struct LedgerDatabase {
    connection: DatabaseConnection,
    url: String,
    /// Gives the writers in other languages a TCP port to an own server's Unix socket. It cuts no connections here.
    proxy: Option<CuttingProxy>,
    runtime: Runtime,
    server: Option<DatabaseServer>,
}

impl LedgerDatabase {
    pub(super) fn for_writers(location: DatabaseLocation<'_>) -> Result<Self> {
        let serial = serial_type(location);
        let accounts = (0..ACCOUNTS).map(|id| format!("({id}, 0)")).collect::<Vec<_>>().join(", ");
        let schema = format!(
            "CREATE TABLE accounts (id BIGINT PRIMARY KEY, version BIGINT);
             CREATE TABLE entries (
                 seq {serial} PRIMARY KEY, id BIGINT, account BIGINT, version BIGINT, booking_id BIGINT, method TEXT);
             INSERT INTO accounts VALUES {accounts}"
        );
        Self::start(location, &schema)
    }

    pub(super) fn for_consumers(location: DatabaseLocation<'_>) -> Result<Self> {
        let serial = serial_type(location);
        // A unique `entry_id` would hide doubled effects. The constraint makes the poisoned entry fail with an error of
        // the database, which the SDK has to tell from an outage.
        let schema = format!(
            "CREATE TABLE effects (
                 seq {serial} PRIMARY KEY, entry_id BIGINT, batch_size BIGINT, retries BIGINT,
                 CHECK (entry_id <> {POISONED_ENTRY}))"
        );
        Self::start(location, &schema)
    }

    /// Creates a database on the same PostgreSQL server, with the tables of a driver's consumer.
    pub(super) fn create_for_driver(&self, name: &str) -> Result<Self> {
        self.execute(&format!("CREATE DATABASE {name}"))?;
        let server = self.tcp_url().rsplit_once('/').map_or("", |(server, _)| server);
        let tables = String::from_iter(txn_sdk::migrations::ALL.iter().map(|migration| migration.postgres));
        // The constraint makes a handler fail now and then.
        let schema = format!("{tables}; CREATE TABLE effects (order_key TEXT CHECK (random() > 0.02), seq BIGSERIAL)");
        Self::start(DatabaseLocation::Url(&format!("{server}/{name}")), &schema)
    }

    fn start(location: DatabaseLocation<'_>, schema: &str) -> Result<Self> {
        let database = match location {
            DatabaseLocation::Url(url) => Self::connect(url)?,
            DatabaseLocation::OwnServer(kind) => {
                let server = DatabaseServer::start(kind, &[])?;
                Self::connect(&server.url(None))?.execute(&format!("CREATE DATABASE {NAME}"))?;
                let database = Self::connect(&server.url(Some(NAME)))?;
                let proxy = database.runtime.block_on(async { CuttingProxy::start(&database.url) })?;
                Self { proxy: Some(proxy), server: Some(server), ..database }
            }
        };
        database.execute(schema)?;
        Ok(database)
    }

    pub(super) fn connect(url: &str) -> Result<Self> {
        let runtime = Runtime::new()?;
        let connection = runtime.block_on(Database::connect(url))?;
        Ok(Self { connection, url: url.to_owned(), proxy: None, runtime, server: None })
    }

    fn execute(&self, sql: &str) -> Result<()> {
        self.runtime.block_on(self.connection.execute_unprepared(sql))?;
        Ok(())
    }

    pub(super) fn url(&self) -> String {
        self.url.clone()
    }

    pub(super) fn tcp_url(&self) -> &str {
        self.proxy.as_ref().map_or(&self.url, |proxy| &proxy.url)
    }

    pub(super) fn server(&self) -> &DatabaseServer {
        self.server.as_ref().expect("the database has its own server")
    }

    pub(super) fn is_standby(&self) -> Result<bool> {
        Ok(self.rows("SELECT pg_is_in_recovery()")?[0])
    }

    pub(super) fn entries(&self) -> Result<Vec<Entry>> {
        let rows: Vec<(i64, i64, i64)> = self.rows("SELECT id, account, version FROM entries")?;
        Ok(rows.into_iter().map(|(id, account, version)| Entry { id, account, version }).collect())
    }

    /// Returns the ids of the entries in the order in which the SDK's consumers handled them.
    pub(super) fn effects(&self) -> Result<Vec<i64>> {
        self.rows("SELECT entry_id FROM effects ORDER BY seq")
    }

    /// Returns the ids that a driver's consumer has written, in that order.
    pub(super) fn driver_effects(&self) -> Result<Vec<i64>> {
        self.rows("SELECT order_key::bigint FROM effects ORDER BY seq")
    }

    pub(super) fn last_seq(&self, table: &str) -> Result<usize> {
        self.number(&format!("SELECT COALESCE(MAX(seq), 0) FROM {table}"))
    }

    pub(super) fn transactions_after(&self, seq: usize) -> Result<usize> {
        self.number(&format!("SELECT COUNT(DISTINCT booking_id) FROM entries WHERE seq > {seq}"))
    }

    /// Waits until the writers have committed this many further transactions.
    pub(super) fn wait_for_commits(&self, transactions: usize) -> Result<()> {
        let seq = self.last_seq("entries")?;
        retry("the writers commit", || {
            let committed = self.transactions_after(seq)?;
            ensure!(committed >= transactions, "only {committed} of {transactions} transactions are committed");
            Ok(())
        })
    }

    pub(super) fn entries_by(&self, method: &str) -> Result<usize> {
        self.number(&format!("SELECT COUNT(*) FROM entries WHERE method = '{method}'"))
    }

    fn hot_entries_after(&self, seq: usize, writer: &str) -> Result<usize> {
        let condition = format!("seq > {seq} AND method LIKE '{writer}%' AND account < {HOT_ACCOUNTS}");
        self.number(&format!("SELECT COUNT(*) FROM entries WHERE {condition}"))
    }

    pub(super) fn outbox_rows(&self) -> Result<usize> {
        self.number("SELECT COUNT(*) FROM checkback_outbox")
    }

    pub(super) fn has_entry(&self, id: i64) -> Result<bool> {
        Ok(self.number(&format!("SELECT COUNT(*) FROM entries WHERE id = {id}"))? > 0)
    }

    pub(super) fn batched_effects(&self) -> Result<usize> {
        self.number("SELECT COUNT(*) FROM effects WHERE batch_size > 1")
    }

    pub(super) fn retried_effects(&self) -> Result<Vec<i64>> {
        self.rows("SELECT entry_id FROM effects WHERE retries > 0")
    }

    fn number(&self, sql: &str) -> Result<usize> {
        Ok(usize::try_from(self.rows::<i64>(sql)?[0])?)
    }

    fn rows<T: TryGetableMany>(&self, sql: &str) -> Result<Vec<T>> {
        let statement = Statement::from_string(self.connection.get_database_backend(), sql);
        let rows = self.runtime.block_on(self.connection.query_all_raw(statement))?;
        rows.iter().map(|row| row.try_get_many_by_index::<T>().map_err(anyhow::Error::from)).collect()
    }
}

/// Waits until a writer commits on a hot account of any shard. The `method` of an entry begins with its writer's name.
pub(super) fn wait_for_writer(shards: &[LedgerDatabase], writer: &str) -> Result<()> {
    let starts = shards.iter().map(|shard| shard.last_seq("entries")).collect::<Result<Vec<_>>>()?;
    retry(&format!("{writer} commits on a hot account"), || {
        let counts = shards.iter().zip(&starts).map(|(shard, &seq)| shard.hot_entries_after(seq, writer));
        ensure!(counts.sum::<Result<usize>>()? > 0, "it has committed nothing");
        Ok(())
    })
}

fn serial_type(location: DatabaseLocation<'_>) -> &'static str {
    match location {
        DatabaseLocation::OwnServer(DatabaseKind::Postgres) | DatabaseLocation::Url(_) => "BIGSERIAL",
        DatabaseLocation::OwnServer(_) => "BIGINT AUTO_INCREMENT",
    }
}
