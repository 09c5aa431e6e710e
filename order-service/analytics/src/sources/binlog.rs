//! Reads the events of a binary log of MySQL or MariaDB into changes, transaction by transaction.

use std::io::{self, Read};

use flate2::read::ZlibDecoder;
use mysql_async::Value;
use mysql_async::binlog::events::{Event, EventData, GtidEvent, QueryEvent, TableMapEvent};
use mysql_async::binlog::row::BinlogRow;
use mysql_async::binlog::value::BinlogValue;
use uuid::Uuid;

use super::gtids::{DomainGtid, Gtids};
use crate::cells::{self, CellValue};
use crate::changes::{RowChange, SourceTable};
use crate::feed::FeedError;

/// Changes of orders in one transaction, which stay in memory until it ends. A copy of all orders costs less than more of them.
const MAX_TRANSACTION_ROWS: usize = 100_000;
/// The largest event after decompression. An event with orders has a few kilobytes.
const MAX_EVENT_BYTES: u64 = 64 << 20;

/// A statement with one of these words can change rows.
const WRITING_KEYWORDS: [&str; 8] = ["INSERT", "UPDATE", "DELETE", "REPLACE", "TRUNCATE", "DROP", "RENAME", "EXCHANGE"];

/// The types of events, as bytes: MariaDB's own are unknown to the library.
mod kind {
    pub(super) const QUERY: u8 = 2;
    pub(super) const XID: u8 = 16;
    /// The server has made changes that it could not log.
    pub(super) const INCIDENT: u8 = 26;
    pub(super) const ROWS: [std::ops::RangeInclusive<u8>; 2] = [23..=25, 30..=32];
    pub(super) const MYSQL_GTID: u8 = 33;
    pub(super) const MYSQL_TAGGED_GTID: u8 = 42;
    pub(super) const MARIADB_GTID: u8 = 162;
    pub(super) const COMPRESSED_QUERY: u8 = 165;
    /// MariaDB's `log_bin_compress`. Minus 143 they are the plain types 23 to 25.
    pub(super) const COMPRESSED_ROWS: std::ops::RangeInclusive<u8> = 166..=168;
}

pub(super) struct BinlogReader {
    /// The database with the orders. The log has the changes of all.
    database: String,
    /// Everything up to here was read.
    pub(super) position: Gtids,
    open: Option<BinlogTransaction>,
    /// Changes of finished transactions.
    pub(super) changes: Vec<RowChange>,
    pub(super) finished: usize,
}

struct BinlogTransaction {
    gtid: Gtid,
    /// A statement of its own, for example CREATE TABLE, which has no end event.
    is_statement: bool,
    changes: Vec<RowChange>,
}

enum Gtid {
    MariaDb(DomainGtid),
    MySql { server: String, number: u64 },
}

impl BinlogReader {
    pub(super) fn new(database: String, position: Gtids) -> BinlogReader {
        BinlogReader { database, position, open: None, changes: Vec::new(), finished: 0 }
    }

    /// Takes an event. `table` finds the description of a table by its id.
    pub(super) fn read<'t>(
        &mut self,
        event: Event,
        table: impl Fn(u64) -> Option<&'t TableMapEvent<'static>>,
    ) -> Result<(), FeedError> {
        match event.header().event_type_raw() {
            kind::MARIADB_GTID => {
                let (gtid, is_statement) =
                    mariadb_gtid(&event).ok_or_else(|| parse_error("a GTID event is too short"))?;
                self.begin(Gtid::MariaDb(gtid), is_statement)
            }
            kind::MYSQL_GTID | kind::MYSQL_TAGGED_GTID => {
                let event: GtidEvent = event.read_event().map_err(parse_error)?;
                let tag = event.tag().map(|tag| format!(":{tag}")).unwrap_or_default();
                let server = format!("{}{tag}", Uuid::from_bytes(event.sid()));
                // A BEGIN follows, unless this is a statement of its own.
                self.begin(Gtid::MySql { server, number: event.gno() }, true)
            }
            kind::QUERY | kind::COMPRESSED_QUERY => {
                let event = plain(event).map_err(parse_error)?;
                let query: QueryEvent = event.read_event().map_err(parse_error)?;
                self.statement(&query.schema(), &query.query())
            }
            kind::XID => {
                self.finish();
                Ok(())
            }
            kind::INCIDENT => Err(FeedError::PositionLost("the server reports a gap in its binary log".to_owned())),
            other if kind::ROWS.iter().any(|rows| rows.contains(&other)) || kind::COMPRESSED_ROWS.contains(&other) => {
                let id = event.data().first_chunk::<6>().ok_or_else(|| parse_error("a row event is too short"))?;
                let id = id.iter().rev().fold(0, |id, byte| id << 8 | u64::from(*byte));
                let table = table(id).ok_or_else(|| parse_error("a row event names an unknown table"))?;
                self.rows(event, table)
            }
            _ => Ok(()),
        }
    }

    fn begin(&mut self, gtid: Gtid, is_statement: bool) -> Result<(), FeedError> {
        let before = self.open.replace(BinlogTransaction { gtid, is_statement, changes: Vec::new() });
        match before {
            // Only a prepared XA transaction has no end here. Another event decides about it, perhaps much later.
            Some(before) if !before.changes.is_empty() => Err(FeedError::Fatal(
                "an XA transaction changed orders, and the feed cannot follow those: use plain transactions".to_owned(),
            )),
            Some(before) => {
                self.add(before.gtid);
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn statement(&mut self, schema: &str, text: &str) -> Result<(), FeedError> {
        let text = text.trim().to_uppercase();
        if self.may_change_orders(schema, &text) {
            return Err(FeedError::PositionLost(
                "the binary log has only the text of a statement that changed orders: the statement replaced a table, or \
                 its session did not have binlog_format=ROW"
                    .to_owned(),
            ));
        }
        let Some(open) = &mut self.open else { return Ok(()) };
        match text.as_str() {
            "BEGIN" => open.is_statement = false,
            "COMMIT" => self.finish(),
            "ROLLBACK" => {
                open.changes.clear();
                self.finish();
            }
            _ if open.is_statement => self.finish(),
            // A savepoint.
            _ => {}
        }
        Ok(())
    }

    /// A false alarm only costs a copy.
    fn may_change_orders(&self, schema: &str, text: &str) -> bool {
        let has = |word: &str| text.split(|c: char| !c.is_alphanumeric() && c != '_').any(|other| other == word);
        let is_here = schema == self.database || has(&self.database.to_uppercase());
        let names_a_table = || SourceTable::ALL.into_iter().any(|table| has(&table.name().to_uppercase()));
        is_here && WRITING_KEYWORDS.into_iter().any(has) && (names_a_table() || has("DATABASE") || has("SCHEMA"))
    }

    fn rows(&mut self, event: Event, table: &TableMapEvent<'static>) -> Result<(), FeedError> {
        let Some(followed) = SourceTable::from_name(&table.table_name()) else { return Ok(()) };
        if table.database_name() != self.database {
            return Ok(());
        }
        let Some(open) = self.open.as_mut() else { return Ok(()) };
        let event = plain(event).map_err(parse_error)?;
        let Some(EventData::RowsEvent(rows)) = event.read_data().map_err(parse_error)? else {
            return Err(parse_error("a row event has no rows"));
        };
        for row in rows.rows(table) {
            let (before, after) = row.map_err(parse_error)?;
            let deletion =
                before.as_ref().map(|row| cells::delete_change(followed, |column| cell(row, column))).transpose()?;
            let Some(after) = after else {
                open.changes.extend(deletion);
                continue;
            };
            let key = cells::delete_change(followed, |column| cell(&after, column))?;
            // REPLACE can become an update that changes the key.
            open.changes.extend(deletion.filter(|deletion| *deletion != key));
            open.changes.push(cells::upsert_change(followed, |column| cell(&after, column))?);
        }
        if open.changes.len() > MAX_TRANSACTION_ROWS {
            return Err(FeedError::PositionLost(format!(
                "a transaction changed more than {MAX_TRANSACTION_ROWS} rows of orders"
            )));
        }
        Ok(())
    }

    fn finish(&mut self) {
        if let Some(done) = self.open.take() {
            self.changes.extend(done.changes);
            self.add(done.gtid);
        }
    }

    fn add(&mut self, gtid: Gtid) {
        self.finished += 1;
        match gtid {
            Gtid::MariaDb(gtid) => self.position.add_domain(gtid),
            Gtid::MySql { server, number } => self.position.add_numbers(&server, (number, number)),
        }
    }
}

fn parse_error(error: impl std::fmt::Display) -> FeedError {
    FeedError::Stream(format!("the binary log could not be read: {error}"))
}

/// Returns the GTID, and whether it belongs to a statement of its own. The event has a number in 8 bytes, a domain in 4, and
/// flags.
fn mariadb_gtid(event: &Event) -> Option<(DomainGtid, bool)> {
    let (number, rest) = event.data().split_first_chunk::<8>()?;
    let (domain, flags) = rest.split_first_chunk::<4>()?;
    let gtid = DomainGtid {
        domain: u32::from_le_bytes(*domain),
        server: event.header().server_id(),
        number: u64::from_le_bytes(*number),
    };
    Some((gtid, flags.first()? & 1 != 0))
}

/// Returns the value of a column. The columns have names because of `binlog_row_metadata=FULL`.
fn cell(row: &BinlogRow, column: &str) -> Option<CellValue> {
    let index = row.columns_ref().iter().position(|known| known.name_str() == column)?;
    Some(match row.as_ref(index)? {
        BinlogValue::Value(Value::NULL) => CellValue::Null,
        BinlogValue::Value(Value::Bytes(bytes)) => CellValue::Text(String::from_utf8_lossy(bytes).into_owned()),
        BinlogValue::Value(Value::Int(number)) => CellValue::Text(number.to_string()),
        BinlogValue::Value(Value::UInt(number)) => CellValue::Text(number.to_string()),
        _ => return None,
    })
}

/// Returns a compressed event of MariaDB as the plain one. The library would skip it.
fn plain(event: Event) -> io::Result<Event> {
    let data = event.data();
    let (kind, head) = match event.header().event_type_raw() {
        kind::COMPRESSED_QUERY => (kind::QUERY, query_head(data)),
        rows if kind::COMPRESSED_ROWS.contains(&rows) => (rows - 143, rows_head(data, rows == 167)),
        _ => return Ok(event),
    };
    let cut = || io::Error::new(io::ErrorKind::UnexpectedEof, "a compressed event is too short");
    let (head, packed) = head.and_then(|head| data.split_at_checked(head)).ok_or_else(cut)?;
    // The first byte says in how many bytes the length follows.
    let length_bytes = usize::from(packed.first().ok_or_else(cut)? & 7);
    let packed = packed.get(1 + length_bytes..).ok_or_else(cut)?;
    let mut body = head.to_vec();
    ZlibDecoder::new(packed).take(MAX_EVENT_BYTES).read_to_end(&mut body)?;

    let header = event.header();
    let checksum = if event.footer().get_checksum_enabled() { 4 } else { 0 };
    let size = u32::try_from(19 + body.len() + checksum).map_err(io::Error::other)?;
    let mut bytes = header.timestamp().to_le_bytes().to_vec();
    bytes.push(kind);
    bytes.extend(header.server_id().to_le_bytes());
    bytes.extend(size.to_le_bytes());
    bytes.extend(header.log_pos().to_le_bytes());
    bytes.extend(header.flags_raw().to_le_bytes());
    bytes.extend(body);
    bytes.resize(bytes.len() + checksum, 0);
    Event::read(event.fde(), &bytes[..])
}

/// The length of the header before the compressed text: 13 bytes, status variables, and the schema with its end.
fn query_head(data: &[u8]) -> Option<usize> {
    let status = u16::from_le_bytes([*data.get(11)?, *data.get(12)?]);
    Some(13 + usize::from(status) + usize::from(*data.get(8)?) + 1)
}

/// The length of the header before the compressed rows: 8 bytes, the number of columns, and one or two bitmaps of them.
fn rows_head(data: &[u8], is_update: bool) -> Option<usize> {
    let (columns, length) = match *data.get(8)? {
        0xfc => (usize::from(u16::from_le_bytes([*data.get(9)?, *data.get(10)?])), 3),
        few => (usize::from(few), 1),
    };
    Some(8 + length + columns.div_ceil(8) * if is_update { 2 } else { 1 })
}
