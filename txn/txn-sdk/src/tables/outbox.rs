//! `checkback_outbox`, and MySQL's locks for it in `checkback_outbox_key`. `docs/reference/sql-contract.md` defines the columns.
//!
//! Nothing here waits for a writer's open transaction: reads take no locks, and writes name committed rows by their primary key.

use bytes::Bytes;
use mq_protocol::ids::UnixMillis;

use super::GroupId;
use super::order::{OrderKey, OrderRow};
use crate::database::{DatabaseError, Engine, Query, SqlExecutor, SqlRow};

/// The number of a row in the outbox. The numbers of one order key are in commit order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OutboxSequence(pub i64);

/// The columns of a message. An empty text stands for NULL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OutboxRow {
    pub(crate) id: String,
    pub(crate) created: UnixMillis,
    pub(crate) group: String,
    pub(crate) topic: String,
    pub(crate) body: Bytes,
    pub(crate) tag: String,
    pub(crate) keys: String,
    /// A JSON object.
    pub(crate) properties: String,
    pub(crate) delay_ms: Option<i64>,
    pub(crate) order_key: String,
}

impl OutboxRow {
    pub(crate) fn order_key(&self) -> Option<OrderKey> {
        (!self.order_key.is_empty()).then(|| OrderKey { topic: self.topic.clone(), key: self.order_key.clone() })
    }
}

/// A committed row.
#[derive(Clone, Debug)]
pub(crate) struct StoredRow {
    pub(crate) seq: OutboxSequence,
    pub(crate) row: OutboxRow,
    pub(crate) is_rejected: bool,
    pub(crate) last_error: String,
    /// A column that is not UTF-8, as MySQL and SQLite allow. `row` has a lossy copy of it.
    pub(crate) invalid_text: Option<&'static str>,
    raw_id: Vec<u8>,
}

/// Where a row's message must go.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Destination {
    pub(crate) topic: String,
    pub(crate) target: Target,
}

impl Destination {
    /// Returns the text that `list_publishable_rows` computes for a row with this destination.
    fn to_text(&self) -> String {
        match &self.target {
            Target::AnyBroker => format!("{} ", self.topic),
            Target::Timers => format!("{} timers", self.topic),
            Target::Broker(broker) => format!("{} {broker}:", self.topic),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Target {
    /// Any broker of the topic may take the message.
    AnyBroker,
    /// The message has a delay. A broker's timers may be off or full while it takes other messages.
    Timers,
    /// The broker in the home of the row's order key.
    Broker(String),
}

/// Selects rows by their destinations. All rows of an order key have the same one.
#[derive(Clone, Debug)]
pub(crate) enum DestinationFilter {
    Except(Vec<Destination>),
    Only(Destination),
}

/// A row that may be published.
#[derive(Clone, Debug)]
pub(crate) struct ListedRow {
    pub(crate) seq: OutboxSequence,
    pub(crate) group: String,
    /// About how much memory its message takes.
    pub(crate) bytes: usize,
}

/// Returns the statements that insert a row. On MySQL a statement locks its order key first, and on PostgreSQL a trigger.
pub(super) fn insert_queries(engine: Engine, row: &OutboxRow) -> Vec<Query<'_>> {
    fn optional(text: &str) -> Option<&str> {
        (!text.is_empty()).then_some(text)
    }
    let query = |statement| {
        Query::new(statement)
            .bind("id", row.id.as_str())
            .bind("created_ms", row.created.0)
            .bind("group", row.group.as_str())
            .bind("topic", row.topic.as_str())
            .bind("body", &row.body[..])
            .bind("tag", optional(&row.tag))
            .bind("message_keys", optional(&row.keys))
            .bind("properties", optional(&row.properties))
            .bind("delay_ms", row.delay_ms)
            .bind("order_key", optional(&row.order_key))
    };
    if engine == Engine::MySql && !row.order_key.is_empty() {
        vec![query("lock_outbox_key"), query("insert_locked_outbox_row")]
    } else {
        vec![query("insert_outbox_row")]
    }
}

/// Lists the oldest rows of `groups`, without the rejected ones and those that follow one in their order key.
///
/// Numbers commit out of order, so it reads from the start of the table. With each ordered row, its one snapshot shows all
/// earlier rows of that key.
pub(crate) async fn list_publishable(
    tx: &mut dyn SqlExecutor,
    groups: &[String],
    filter: &DestinationFilter,
    limit: usize,
) -> Result<Vec<ListedRow>, DatabaseError> {
    let (has_destination, destinations) = match filter {
        DestinationFilter::Only(only) => (Some(1_i64), vec![only.to_text()]),
        DestinationFilter::Except(others) if others.is_empty() => (None, vec![String::new()]),
        DestinationFilter::Except(others) => (Some(0), others.iter().map(Destination::to_text).collect()),
    };
    let query = Query::new("list_publishable_rows")
        .unbatched()
        .bind("group", Vec::from_iter(groups.iter().map(String::as_str)))
        .bind("group_id", Vec::from_iter(groups.iter().map(|group| GroupId::of(group).0)))
        .bind("has_destination", has_destination)
        .bind("destination", Vec::from_iter(destinations.iter().map(String::as_bytes)))
        .bind("limit", limit as i64);
    let read = |row: &SqlRow| {
        let bytes = usize::try_from(row.number("bytes")?).unwrap_or(usize::MAX);
        Ok(ListedRow { seq: OutboxSequence(row.number("seq")?), group: row.lossy_text("producer_group")?, bytes })
    };
    query.run(tx).await?.rows.iter().map(read).collect()
}

fn read_row(found: &SqlRow) -> Result<StoredRow, DatabaseError> {
    let row = OutboxRow {
        id: found.lossy_text("id")?,
        created: UnixMillis(found.number("created_ms")?),
        group: found.lossy_text("producer_group")?,
        topic: found.lossy_text("topic")?,
        body: found.bytes("body")?.into(),
        tag: found.lossy_text("tag")?,
        keys: found.lossy_text("message_keys")?,
        properties: found.lossy_text("properties")?,
        delay_ms: found.optional_number("delay_ms")?,
        order_key: found.lossy_text("order_key")?,
    };
    let mut invalid_text = None;
    for column in ["id", "tag", "message_keys", "properties", "order_key"] {
        if str::from_utf8(&found.optional_bytes(column)?.unwrap_or_default()).is_err() {
            invalid_text = Some(column);
        }
    }
    Ok(StoredRow {
        seq: OutboxSequence(found.number("seq")?),
        row,
        is_rejected: found.number("is_rejected")? == 1,
        last_error: found.lossy_text("last_error")?,
        invalid_text,
        raw_id: found.bytes("id")?,
    })
}

/// Reads those of a group's rows that still exist, in their order, each with the row of its order key.
pub(crate) async fn select_batch(
    tx: &mut dyn SqlExecutor,
    group: &str,
    rows: &[ListedRow],
) -> Result<Vec<(StoredRow, OrderRow)>, DatabaseError> {
    let query = Query::new("select_outbox_rows")
        .bind("seq", Vec::from_iter(rows.iter().map(|row| row.seq.0)))
        .bind("group", group)
        .bind("group_id", GroupId::of(group).0);
    let read = |row: &SqlRow| {
        let last_tx_id = row.optional_bytes("last_tx_id")?.unwrap_or_default();
        Ok((read_row(row)?, OrderRow { last_tx_id, home: row.optional_bytes("home")?.unwrap_or_default() }))
    };
    query.run(tx).await?.rows.iter().map(read).collect()
}

/// Deletes the rows, and returns whether all of them were still there. It names them also by their ids, because a database that has
/// lost commits gives their numbers to other rows.
pub(crate) async fn delete(tx: &mut dyn SqlExecutor, rows: &[&StoredRow]) -> Result<bool, DatabaseError> {
    let query = Query::new("delete_outbox_rows")
        .bind("seq", Vec::from_iter(rows.iter().map(|row| row.seq.0)))
        .bind("id", Vec::from_iter(rows.iter().map(|row| row.raw_id.as_slice())));
    Ok(query.run(tx).await?.rows_affected == rows.len() as u64)
}

/// Stores why a row was not published.
pub(crate) async fn set_error(
    tx: &mut dyn SqlExecutor,
    row: &StoredRow,
    error: &str,
    is_rejected: bool,
) -> Result<(), DatabaseError> {
    let query = Query::new("set_outbox_error").bind("seq", row.seq.0).bind("id", row.raw_id.as_slice());
    query.bind("error", error).bind("is_rejected", i64::from(is_rejected)).run(tx).await.map(drop)
}

/// Reads up to `limit` rows that follow `after`, without their bodies.
pub(crate) async fn select_page(
    tx: &mut dyn SqlExecutor,
    after: OutboxSequence,
    limit: usize,
) -> Result<Vec<StoredRow>, DatabaseError> {
    let query = Query::new("list_outbox_rows").bind("after", after.0).bind("limit", limit as i64);
    query.run(tx).await?.rows.iter().map(read_row).collect()
}

/// Returns false unless the row exists and was rejected.
pub(crate) async fn clear_rejection(tx: &mut dyn SqlExecutor, seq: OutboxSequence) -> Result<bool, DatabaseError> {
    Ok(Query::new("clear_outbox_rejection").bind("seq", seq.0).run(tx).await?.rows_affected == 1)
}

/// Returns false if there is no such row.
pub(crate) async fn delete_one(tx: &mut dyn SqlExecutor, seq: OutboxSequence) -> Result<bool, DatabaseError> {
    Ok(Query::new("discard_outbox_row").bind("seq", seq.0).run(tx).await?.rows_affected == 1)
}
