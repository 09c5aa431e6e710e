//! Follows PostgreSQL by logical replication. A publication names the tables, and a replication slot keeps the log until the feed
//! has published the changes.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::FutureExt;
use pg_walstream::{ColumnInfo, LogicalReplicationMessage as Message, LogicalReplicationParser, TupleData};
use pgwire_replication::{Lsn, PgWireError, ReplicationClient, ReplicationConfig, ReplicationEvent};
use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr, FromQueryResult, Statement};
use shop_platform::database;
use tokio::time::{Instant, timeout_at};

use super::postgres_settings::{PUBLICATION, PostgresSettings, SETTINGS_QUERY};
use super::server::{DatabaseUrlParts, TlsMode};
use super::{postgres_tunnel, rows};
use crate::cells::{self, CellValue};
use crate::changes::{ChangeBatch, RowChange, SourceTable};
use crate::feed::{ChangeSource, FeedError};
use crate::publisher::ChangePublisher;

const PORT: u16 = 5432;
/// Another connection reads the replication slot.
const SLOT_IS_IN_USE: &str = "SQLSTATE 55006";
/// The role may not replicate. Only the server's response shows that, because hosted services grant the right in their own ways.
const INSUFFICIENT_PRIVILEGE: &str = "SQLSTATE 42501";
/// How long `next` waits for a transaction. Keepalives do not extend it, because gathered changes wait meanwhile.
const IDLE_TIMEOUT: Duration = Duration::from_millis(250);
/// Changes, and transactions, that one batch joins if they are there already.
const MAX_BATCH_SIZE: usize = 1000;
/// Changes of orders in one transaction, which stay in memory until it ends. A copy of all orders costs less than more of them.
const MAX_TRANSACTION_ROWS: usize = 100_000;

pub(super) struct PostgresSource {
    db: DatabaseConnection,
    server: DatabaseUrlParts,
    /// The settings when the feed connected.
    settings: PostgresSettings,
    config: ReplicationConfig,
    client: Option<ReplicationClient>,
    parser: LogicalReplicationParser,
    /// The tables that the server has described, by their ids. A description can come at any time.
    tables: HashMap<u32, (SourceTable, Vec<ColumnInfo>)>,
    /// Everything up to here was read.
    position: Lsn,
    /// The changes of the transaction that is being read.
    open: Option<Vec<RowChange>>,
}

/// A slot whose log the server has removed is lost.
#[derive(FromQueryResult)]
struct ReplicationSlot {
    confirmed: Option<String>,
    is_lost: bool,
}

impl ChangeSource for PostgresSource {
    type End = Lsn;

    async fn connect(url: &str, reader: &str) -> Result<PostgresSource, FeedError> {
        let server = DatabaseUrlParts::parse(url)?;
        let db = database::connect(url).await?;
        let mut settings = checked_settings(&db).await?;
        if !settings.has_publication() {
            let create = format!("CREATE PUBLICATION {PUBLICATION} FOR TABLE orders, order_items");
            let failed = |error: DbErr| FeedError::Stream(format!("{error}: run {create} as the owner of the tables"));
            db.execute_unprepared(&create).await.map_err(failed)?;
            settings = checked_settings(&db).await?;
        }
        let host = server.socket.as_ref().unwrap_or(&server.host);
        let slot = format!("checkback_{reader}");
        let password = server.password.clone().unwrap_or_default();
        let config = ReplicationConfig::new(host, &settings.role, password, &settings.database, slot, PUBLICATION)
            .with_port(server.port.unwrap_or(PORT))
            .with_options("-c timezone=UTC -c datestyle=ISO");
        Ok(PostgresSource {
            db,
            server,
            settings,
            config,
            client: None,
            parser: LogicalReplicationParser::with_protocol_version(1),
            tables: HashMap::new(),
            position: Lsn::ZERO,
            open: None,
        })
    }

    async fn copy(&mut self, publisher: &mut ChangePublisher) -> Result<String, FeedError> {
        self.client = None;
        let slot = &self.config.slot;
        let drop = format!(
            "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = '{slot}' AND NOT active"
        );
        self.db.execute_unprepared(&drop).await?;
        let config = with_tunnel(self.config.clone(), &self.server).await?;
        // The new slot has a snapshot of the moment at which it begins. It lasts as long as this connection is idle.
        let mut client =
            ReplicationClient::connect_gated(config).await.map_err(|error| stream_error(error, &self.settings.role))?;
        let create = format!("CREATE_REPLICATION_SLOT {slot} LOGICAL pgoutput EXPORT_SNAPSHOT");
        let created = client.simple_query(&create).await.map_err(|error| stream_error(error, &self.settings.role))?;
        let text = |column: usize| {
            let value = created.first().and_then(|row| row.get(column)?.as_ref());
            let value = value.ok_or_else(|| FeedError::Stream("the server did not describe the new slot".to_owned()));
            value.map(|bytes| String::from_utf8_lossy(bytes).into_owned())
        };
        let (position, snapshot) = (text(1)?, text(2)?);
        let tx = database::snapshot(&self.db).await?;
        tx.execute_unprepared(&format!("SET TRANSACTION SNAPSHOT '{snapshot}'")).await?;
        rows::copy(&tx, publisher).await?;
        tx.rollback().await?;
        Ok(format!("{position};{}", self.settings.version()))
    }

    async fn follow(&mut self, position: &str) -> Result<(), FeedError> {
        let end = self.end().await?;
        let (saved, version) = position.split_once(';').unwrap_or((position, ""));
        if version != self.settings.version() {
            return Err(version_changed());
        }
        let lost = |why: String| FeedError::PositionLost(format!("replication slot {}: {why}", self.config.slot));
        let saved = Lsn::parse(saved).map_err(|error| lost(error.to_string()))?;
        if saved > end {
            return Err(lost("the server lacks changes that the store has, for example after a restore".to_owned()));
        }
        let query = format!(
            "SELECT confirmed_flush_lsn::text AS confirmed, coalesce(wal_status = 'lost', false) AS is_lost
             FROM pg_replication_slots WHERE slot_name = '{}'",
            self.config.slot
        );
        let slot = ReplicationSlot::find_by_statement(statement(&self.db, &query)).one(&self.db).await?;
        let slot = slot.ok_or_else(|| lost("it does not exist".to_owned()))?;
        let confirmed = slot.confirmed.and_then(|lsn| Lsn::parse(&lsn).ok());
        // The server would pass over the changes in between, and report no error.
        if slot.is_lost || confirmed.is_none_or(|confirmed| confirmed > saved) {
            return Err(lost("the server has dropped changes that the store does not have".to_owned()));
        }
        self.open = None;
        self.position = saved;
        let config = with_tunnel(self.config.clone().with_start_lsn(saved), &self.server).await?;
        let mut client =
            ReplicationClient::connect(config).await.map_err(|error| stream_error(error, &self.settings.role))?;
        client.wait_started().await.map_err(|error| stream_error(error, &self.settings.role))?;
        self.client = Some(client);
        Ok(())
    }

    async fn next(&mut self) -> Result<ChangeBatch, FeedError> {
        let mut changes = Vec::new();
        let mut finished = 0;
        let deadline = Instant::now() + IDLE_TIMEOUT;
        while finished < MAX_BATCH_SIZE && changes.len() < MAX_BATCH_SIZE {
            let client = self.client.as_mut().ok_or_else(closed)?;
            // Only the first transaction is worth a wait.
            let event = if finished == 0 {
                timeout_at(deadline, client.recv()).await.ok()
            } else {
                client.recv().now_or_never()
            };
            let Some(event) = event else { break };
            match event.map_err(|error| stream_error(error, &self.settings.role))?.ok_or_else(closed)? {
                ReplicationEvent::Begin { .. } => self.open = Some(Vec::new()),
                ReplicationEvent::XLogData { data, .. } => {
                    let message = self.parser.parse_wal_message_bytes(data);
                    self.read(message.map_err(|error| FeedError::Stream(error.to_string()))?.message)?;
                }
                ReplicationEvent::Commit { end_lsn, .. } => {
                    changes.extend(self.open.take().unwrap_or_default());
                    self.position = self.position.max(end_lsn);
                    finished += 1;
                }
                // The server has nothing for us up to here.
                ReplicationEvent::KeepAlive { wal_end, .. } if self.open.is_none() => {
                    self.position = self.position.max(wal_end);
                }
                _ => {}
            }
        }
        Ok(ChangeBatch { changes, position: format!("{};{}", self.position, self.settings.version()) })
    }

    async fn release(&mut self, position: &str) -> Result<(), FeedError> {
        let (applied, _) = position.split_once(';').unwrap_or((position, ""));
        if let (Some(client), Ok(applied)) = (&self.client, Lsn::parse(applied)) {
            client.update_applied_lsn(applied);
        }
        Ok(())
    }

    async fn end(&mut self) -> Result<Lsn, FeedError> {
        let end = query_text(&self.db, "SELECT pg_current_wal_flush_lsn()::text").await?;
        let settings = checked_settings(&self.db).await?;
        if settings.version() != self.settings.version() {
            return Err(version_changed());
        }
        Lsn::parse(&end).map_err(|error| FeedError::Stream(error.to_string()))
    }

    fn has_reached(&self, end: &Lsn) -> bool {
        self.position >= *end
    }
}

impl PostgresSource {
    fn read(&mut self, message: Message) -> Result<(), FeedError> {
        let (id, before, after) = match message {
            Message::Relation { relation_id, columns, .. } => {
                if let Some(table) = self.settings.table(relation_id) {
                    self.tables.insert(relation_id, (table, columns));
                }
                return Ok(());
            }
            Message::Truncate { relation_ids, .. }
                if relation_ids.iter().any(|id| self.settings.table(*id).is_some()) =>
            {
                return Err(FeedError::PositionLost("somebody emptied a table with orders".to_owned()));
            }
            Message::Insert { relation_id, tuple } => (relation_id, None, Some(tuple)),
            Message::Update { relation_id, old_tuple, new_tuple, .. } => (relation_id, old_tuple, Some(new_tuple)),
            Message::Delete { relation_id, old_tuple, .. } => (relation_id, Some(old_tuple), None),
            _ => return Ok(()),
        };
        let Some((table, columns)) = self.tables.get(&id) else { return Ok(()) };
        let open = self.open.get_or_insert_default();
        let deletion = |row: &TupleData| cells::delete_change(*table, |column| cell(columns, row, column));
        let before = before.as_ref().map(deletion).transpose()?;
        match after {
            None => open.extend(before),
            Some(after) => {
                // The old row comes with an update that changes the key.
                let key = deletion(&after)?;
                open.extend(before.filter(|before| *before != key));
                open.push(cells::upsert_change(*table, |column| cell(columns, &after, column))?);
            }
        }
        if open.len() > MAX_TRANSACTION_ROWS {
            return Err(FeedError::PositionLost(format!(
                "a transaction changed more than {MAX_TRANSACTION_ROWS} rows of orders"
            )));
        }
        Ok(())
    }
}

async fn checked_settings(db: &DatabaseConnection) -> Result<PostgresSettings, FeedError> {
    let json = query_text(db, SETTINGS_QUERY).await?;
    let settings: PostgresSettings = serde_json::from_str(&json)
        .map_err(|error| FeedError::Stream(format!("the server's settings could not be read: {error}")))?;
    settings.check()?;
    Ok(settings)
}

/// Returns the configuration for one connection. It leads through a tunnel if the URL allows TLS.
async fn with_tunnel(mut config: ReplicationConfig, server: &DatabaseUrlParts) -> Result<ReplicationConfig, FeedError> {
    if server.socket.is_none() && server.tls.mode != TlsMode::Disabled {
        let tunnel = postgres_tunnel::open(server, config.port).await;
        config.host = tunnel.map_err(|error| FeedError::Stream(error.to_string()))?;
    }
    Ok(config)
}

/// Returns the value of a column. An untouched long value and NULL are two things.
fn cell(columns: &[ColumnInfo], row: &TupleData, column: &str) -> Option<CellValue> {
    let index = columns.iter().position(|known| &*known.name == column)?;
    let value = row.get_column(index)?;
    Some(if value.is_unchanged() {
        CellValue::Unchanged
    } else if value.is_null() {
        CellValue::Null
    } else {
        CellValue::Text(String::from_utf8_lossy(value.as_bytes()).into_owned())
    })
}

async fn query_text(db: &DatabaseConnection, query: &str) -> Result<String, DbErr> {
    let row = db.query_one_raw(statement(db, query)).await?;
    row.ok_or_else(|| DbErr::RecordNotFound(query.to_owned()))?.try_get_by(0)
}

fn statement(db: &DatabaseConnection, query: &str) -> Statement {
    Statement::from_string(db.get_database_backend(), query)
}

fn closed() -> FeedError {
    FeedError::Stream("the server ended the replication".to_owned())
}

fn version_changed() -> FeedError {
    FeedError::PositionLost(format!(
        "the log may lack changes: the publication {PUBLICATION} was altered, a table was rewritten, or a standby took over"
    ))
}

fn stream_error(error: PgWireError, role: &str) -> FeedError {
    match error {
        PgWireError::Server(text) if text.contains(SLOT_IS_IN_USE) => FeedError::ConcurrentWriter,
        PgWireError::Server(text) if text.contains(INSUFFICIENT_PRIVILEGE) => FeedError::Stream(format!(
            "{text}: run ALTER ROLE \"{role}\" REPLICATION, or on Amazon RDS, GRANT rds_replication TO \"{role}\""
        )),
        error => FeedError::Stream(error.to_string()),
    }
}
