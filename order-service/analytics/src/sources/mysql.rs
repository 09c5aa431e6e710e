//! Follows MySQL or MariaDB as a replica does: it reads the binary log from the saved GTIDs on.

use std::path::PathBuf;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt};
use mysql_async::prelude::Queryable;
use mysql_async::{
    BinlogStream, BinlogStreamRequest, ClientIdentity, Conn, DriverError, Opts, OptsBuilder, Sid, SslOpts,
};
use sea_orm::DatabaseConnection;
use shop_platform::database;
use tokio::time::timeout;
use uuid::Uuid;

use super::binlog::BinlogReader;
use super::gtids::Gtids;
use super::mysql_settings::MySqlSettings;
use super::rows;
use super::server::{DatabaseUrlParts, TlsMode, TlsSettings};
use crate::changes::{ChangeBatch, SourceTable};
use crate::feed::{ChangeSource, FeedError};
use crate::publisher::ChangePublisher;

const PORT: u16 = 3306;
/// The log does not have the requested position (any more).
const POSITION_IS_GONE: [u16; 3] = [1236, 1945, 1955];
/// These errors say that access was denied, and not which right is missing.
const ACCESS_DENIED: [u16; 2] = [1044, 1045];
/// While the feed waits for a lock, the shop's writes queue behind it. So it gives up after a second, and retries.
const LOCK_WAIT: &str = "SET lock_wait_timeout = 1";
/// How long `next` waits for an event.
const IDLE_TIMEOUT: Duration = Duration::from_millis(250);
/// Changes, and transactions, that one batch joins if they are there already.
const MAX_BATCH_SIZE: usize = 1000;

pub(super) struct MySqlSource {
    /// The copy reads its rows here.
    db: DatabaseConnection,
    /// The name as the log has it. A server with `lower_case_table_names` changes the name of the URL.
    database: String,
    options: Opts,
    is_mariadb: bool,
    /// The connection for queries.
    connection: Conn,
    following: Option<Subscription>,
}

struct Subscription {
    stream: BinlogStream,
    log: BinlogReader,
    /// The store may have rows of the transactions up to here, because the copy has read them.
    copied: Gtids,
}

impl ChangeSource for MySqlSource {
    type End = Gtids;

    async fn connect(url: &str, _reader: &str) -> Result<MySqlSource, FeedError> {
        let server = DatabaseUrlParts::parse(url)?;
        // This connection comes first. A server blocks a host after many broken handshakes without a login between them,
        // and `open` breaks one if the server has no TLS.
        let db = database::connect(url).await?;
        let mut connection = open(&server).await.map_err(stream_error)?;
        let names: Option<(String, Option<String>)> =
            connection.query_first("SELECT version(), database()").await.map_err(stream_error)?;
        let Some((version, Some(database))) = names else {
            return Err(FeedError::Fatal("SOURCE_URL names no database".to_owned()));
        };
        let options = connection.opts().clone();
        let is_mariadb = version.contains("MariaDB");
        let mut source = MySqlSource { db, database, options, is_mariadb, connection, following: None };
        source.check_settings().await?;
        Ok(source)
    }

    async fn copy(&mut self, publisher: &mut ChangePublisher) -> Result<String, FeedError> {
        let start = self.end().await?;
        // The log has a transaction a moment before others can read its rows. A lock waits until every transaction that has changed
        // the table is over, so the copy misses none from before the position. What it reads beyond the position is repeated.
        // One lock at a time, because two would make transactions of the order service fail with a deadlock.
        for table in SourceTable::ALL {
            for statement in [LOCK_WAIT, &format!("LOCK TABLES {} READ", table.name()), "UNLOCK TABLES"] {
                self.connection.query_drop(statement).await.map_err(|error| denied(error, "LOCK TABLES"))?;
            }
        }
        rows::copy(&self.db, publisher).await?;
        let copied = self.end().await?;
        Ok(position_text(&start, &copied))
    }

    async fn follow(&mut self, position: &str) -> Result<(), FeedError> {
        let (read, copied) = position.split_once(';').unwrap_or((position, position));
        let gtids = self.gtids(read)?;
        let copied = self.gtids(copied)?;
        let mut connection = Conn::new(self.options.clone()).await.map_err(stream_error)?;
        // MySQL accepts a reader that has transactions of another server which it never got itself.
        let variable = if self.is_mariadb { "gtid_binlog_state" } else { "gtid_executed" };
        let executed = global_variable(&mut connection, variable).await?;
        if !gtids.is_subset_of(&executed) || !copied.is_subset_of(&executed) {
            return Err(FeedError::PositionLost(format!(
                "the server lacks transactions that the store has, for example after a failover: the store is at \
                 {position}, and {variable} is {executed:?}"
            )));
        }
        // Two readers with one id would push each other out.
        let request = BinlogStreamRequest::new(Uuid::new_v4().as_fields().0.max(1)).with_pos(4);
        let request = if self.is_mariadb {
            let state = format!("SET @slave_connect_state = '{gtids}'");
            for statement in ["SET @mariadb_slave_capability = 4", &state, "SET @slave_gtid_strict_mode = 1"] {
                connection.query_drop(statement).await.map_err(stream_error)?;
            }
            request
        } else {
            let text = gtids.to_string();
            let known = text.split(',').filter(|part| !part.is_empty()).map(str::parse::<Sid<'static>>);
            let known: Vec<_> = known.collect::<Result<_, _>>().map_err(|e| FeedError::PositionLost(e.to_string()))?;
            request.with_gtid().with_gtid_set(known)
        };
        let stream = connection.get_binlog_stream(request).await.map_err(|error| denied(error, "REPLICATION SLAVE"))?;
        self.following = Some(Subscription { stream, log: BinlogReader::new(self.database.clone(), gtids), copied });
        Ok(())
    }

    async fn next(&mut self) -> Result<ChangeBatch, FeedError> {
        let Subscription { stream, log, copied } =
            self.following.as_mut().ok_or_else(|| closed("it was not opened"))?;
        log.finished = 0;
        while log.finished < MAX_BATCH_SIZE && log.changes.len() < MAX_BATCH_SIZE {
            // Only the first transaction is worth a wait.
            let event = if log.finished == 0 {
                timeout(IDLE_TIMEOUT, stream.next()).await.ok()
            } else {
                stream.next().now_or_never()
            };
            let Some(event) = event else { break };
            let event = event.ok_or_else(|| closed("the server ended it"))?.map_err(stream_error)?;
            log.read(event, |id| stream.get_tme(id))?;
        }
        Ok(ChangeBatch { changes: std::mem::take(&mut log.changes), position: position_text(&log.position, copied) })
    }

    /// The server drops its log by age, whoever reads it.
    async fn release(&mut self, _position: &str) -> Result<(), FeedError> {
        Ok(())
    }

    async fn end(&mut self) -> Result<Gtids, FeedError> {
        let variable = if self.is_mariadb { "gtid_binlog_pos" } else { "gtid_executed" };
        let text = global_variable(&mut self.connection, variable).await?;
        self.check_settings().await?;
        self.gtids(&text)
    }

    fn has_reached(&self, end: &Gtids) -> bool {
        self.following.as_ref().is_some_and(|following| following.log.position.contains(end))
    }
}

impl MySqlSource {
    fn gtids(&self, text: &str) -> Result<Gtids, FeedError> {
        let gtids = if self.is_mariadb { Gtids::mariadb(text) } else { Gtids::mysql(text) };
        gtids.ok_or_else(|| FeedError::PositionLost(format!("{text:?} is not a position in this server's log")))
    }

    async fn check_settings(&mut self) -> Result<(), FeedError> {
        let settings = MySqlSettings::read(&mut self.connection, self.is_mariadb).await.map_err(stream_error)?;
        settings.check(&self.database)
    }
}

/// A position names the transactions that were read from the log. Until they include all that the copy may have seen, it
/// also names those, because a failover can lose them too.
fn position_text(read: &Gtids, copied: &Gtids) -> String {
    if read.contains(copied) { read.to_string() } else { format!("{read};{copied}") }
}

async fn open(server: &DatabaseUrlParts) -> Result<Conn, mysql_async::Error> {
    let plain = OptsBuilder::default()
        .ip_or_hostname(server.host.clone())
        .tcp_port(server.port.unwrap_or(PORT))
        .socket(server.socket.clone())
        // Otherwise the library moves to the socket file that the server names, which may belong to another server here.
        .prefer_socket(false)
        .user(server.user.clone())
        .pass(server.password.clone())
        .db_name(Some(server.database.clone()));
    if server.socket.is_some() || server.tls.mode == TlsMode::Disabled {
        return Conn::new(plain).await;
    }
    let is_optional = server.tls.mode == TlsMode::Preferred;
    match Conn::new(plain.clone().ssl_opts(tls_options(&server.tls))).await {
        Err(mysql_async::Error::Driver(DriverError::NoClientSslFlagFromServer)) if is_optional => {
            Conn::new(plain).await
        }
        connected => connected,
    }
}

fn tls_options(tls: &TlsSettings) -> SslOpts {
    let identity = tls.client_certificate.as_ref().zip(tls.client_key.as_ref());
    let identity =
        identity.map(|(chain, key)| ClientIdentity::new(PathBuf::from(chain).into(), PathBuf::from(key).into()));
    SslOpts::default()
        .with_root_certs(tls.root_certificate.iter().map(|path| PathBuf::from(path).into()).collect())
        .with_client_identity(identity)
        .with_danger_accept_invalid_certs(tls.mode < TlsMode::VerifyIdentity)
        .with_danger_skip_domain_validation(tls.mode < TlsMode::VerifyIdentity)
        .with_danger_tls_hostname_override(tls.server_name.clone())
}

async fn global_variable(connection: &mut Conn, name: &str) -> Result<String, FeedError> {
    let value: Option<String> =
        connection.query_first(format!("SELECT @@global.{name}")).await.map_err(stream_error)?;
    Ok(value.unwrap_or_default())
}

fn closed(why: &str) -> FeedError {
    FeedError::Stream(format!("the stream of the binary log is closed: {why}"))
}

fn denied(error: mysql_async::Error, right: &str) -> FeedError {
    match error {
        mysql_async::Error::Server(error) if ACCESS_DENIED.contains(&error.code) => {
            FeedError::Stream(format!("{}: grant {right} to this user", error.message))
        }
        error => stream_error(error),
    }
}

fn stream_error(error: mysql_async::Error) -> FeedError {
    match error {
        mysql_async::Error::Server(error) if POSITION_IS_GONE.contains(&error.code) => {
            FeedError::PositionLost(format!("the server's binary log has no such position: {}", error.message))
        }
        error => FeedError::Stream(error.to_string()),
    }
}
