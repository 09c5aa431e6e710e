//! The database servers of the writers and of the consumers, as the test reads them. It knows no table of the SDK.

use anyhow::Result;
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use mq_testkit::database_proxy::CuttingProxy;
use sea_orm::{ConnectionTrait, Database, DatabaseConnection, Statement, TryGetableMany};
use tokio::runtime::Runtime;

use super::comparison::Entry;
use super::service::{ACCOUNTS, HOT_ACCOUNTS, POISONED_ENTRY, PublishMethod};

const NAME: &str = "ledger";

/// A database server of the ledger. Its methods block the calling thread.
pub(super) struct LedgerDatabase {
    connection: DatabaseConnection,
    /// Gives the Java, Go and Python writers a TCP port to the server's Unix socket. It cuts no connections here.
    pub(super) proxy: CuttingProxy,
    runtime: Runtime,
    pub(super) server: DatabaseServer,
}

impl LedgerDatabase {
    pub(super) fn for_writers(kind: DatabaseKind) -> Result<Self> {
        let serial = serial_type(kind);
        let accounts = (0..ACCOUNTS).map(|id| format!("({id}, 0)")).collect::<Vec<_>>().join(", ");
        let schema = format!(
            "CREATE TABLE accounts (id BIGINT PRIMARY KEY, version BIGINT);
             CREATE TABLE entries (
                 seq {serial} PRIMARY KEY, id BIGINT, account BIGINT, version BIGINT, booking_id BIGINT, method TEXT);
             INSERT INTO accounts VALUES {accounts}"
        );
        Self::start(kind, &schema)
    }

    pub(super) fn for_consumers(kind: DatabaseKind) -> Result<Self> {
        let serial = serial_type(kind);
        // A unique `entry_id` would hide doubled effects. The constraint makes the poisoned entry fail with an error of
        // the database, which the SDK has to tell from an outage.
        let schema = format!(
            "CREATE TABLE effects (
                 seq {serial} PRIMARY KEY, entry_id BIGINT, batch_size BIGINT, retries BIGINT,
                 CHECK (entry_id <> {POISONED_ENTRY}))"
        );
        Self::start(kind, &schema)
    }

    fn start(kind: DatabaseKind, schema: &str) -> Result<Self> {
        let server = DatabaseServer::start(kind, &[])?;
        let runtime = Runtime::new()?;
        let admin = runtime.block_on(Database::connect(server.url(None)))?;
        runtime.block_on(admin.execute_unprepared(&format!("CREATE DATABASE {NAME}")))?;
        let connection = runtime.block_on(Database::connect(server.url(Some(NAME))))?;
        runtime.block_on(connection.execute_unprepared(schema))?;
        let proxy = runtime.block_on(CuttingProxy::start(&server.url(Some(NAME))))?;
        Ok(Self { connection, proxy, runtime, server })
    }

    pub(super) fn url(&self) -> String {
        self.server.url(Some(NAME))
    }

    pub(super) fn entries(&self) -> Result<Vec<Entry>> {
        let rows: Vec<(i64, i64, i64)> = self.rows("SELECT id, account, version FROM entries")?;
        Ok(rows.into_iter().map(|(id, account, version)| Entry { id, account, version }).collect())
    }

    /// Returns the ids of the entries in the order in which the SDK's consumers handled them.
    pub(super) fn effects(&self) -> Result<Vec<i64>> {
        self.rows("SELECT entry_id FROM effects ORDER BY seq")
    }

    pub(super) fn last_seq(&self, table: &str) -> Result<usize> {
        self.number(&format!("SELECT COALESCE(MAX(seq), 0) FROM {table}"))
    }

    pub(super) fn transactions_after(&self, seq: usize) -> Result<usize> {
        self.number(&format!("SELECT COUNT(DISTINCT booking_id) FROM entries WHERE seq > {seq}"))
    }

    pub(super) fn entries_by(&self, method: PublishMethod) -> Result<usize> {
        self.number(&format!("SELECT COUNT(*) FROM entries WHERE method = '{method:?}'"))
    }

    pub(super) fn hot_entries_after(&self, seq: usize, method: &str) -> Result<usize> {
        let condition = format!("seq > {seq} AND method = '{method}' AND account < {HOT_ACCOUNTS}");
        self.number(&format!("SELECT COUNT(*) FROM entries WHERE {condition}"))
    }

    pub(super) fn has_entry(&self, id: i64) -> Result<bool> {
        Ok(self.number(&format!("SELECT COUNT(*) FROM entries WHERE id = {id}"))? > 0)
    }

    pub(super) fn batched_effects(&self) -> Result<usize> {
        self.number("SELECT COUNT(*) FROM effects WHERE batch_size > 1")
    }

    pub(super) fn retried_effects(&self) -> Result<usize> {
        self.number("SELECT COUNT(*) FROM effects WHERE retries > 0")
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

fn serial_type(kind: DatabaseKind) -> &'static str {
    if kind == DatabaseKind::Postgres { "BIGSERIAL" } else { "BIGINT AUTO_INCREMENT" }
}
