//! `checkback_outbox`, and MySQL's locks for it in `checkback_outbox_key`. `docs/reference/sql-contract.md` defines the columns.
//!
//! Nothing here waits for a writer's open transaction: reads take no locks, and writes name committed rows by their primary key.

use std::collections::BTreeMap;

use bytes::Bytes;
use mq_protocol::ids::UnixMillis;

use super::GroupId;
use super::expiry::{AgeColumn, ExpiringRows, on_index, run_on_index, with_index};
use super::order::{OrderKey, OrderRow, without_snapshot_check};
use crate::database::{DatabaseError, Engine, SdkPool, SqlExecutor, SqlRow, SqlTransaction};
use crate::id::DatabaseId;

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

/// Returns the statements that insert a row. In another database than `database` they set `created_ms` to NULL, and so fail.
pub(super) fn insert_statements(engine: Engine, row: &OutboxRow, database: Option<DatabaseId>) -> Vec<String> {
    let text = |text: &str| if text.is_empty() { "NULL".to_owned() } else { engine.text_literal(text) };
    let [group, topic, key] = [&row.group, &row.topic, &row.order_key].map(|value| text(value));
    let database = engine.bytes_literal(database.as_ref().map(DatabaseId::as_bytes).unwrap_or_default());
    let mut columns = vec![
        ("id", text(&row.id)),
        ("created_ms", format!("(SELECT {} FROM checkback_database WHERE id = {database})", row.created.0)),
        ("producer_group", group.clone()),
        ("topic", topic.clone()),
        ("body", engine.bytes_literal(&row.body)),
        ("tag", text(&row.tag)),
        ("message_keys", text(&row.keys)),
        ("properties", text(&row.properties)),
        ("delay_ms", row.delay_ms.map_or("NULL".to_owned(), |delay| delay.to_string())),
        ("order_key", key.clone()),
    ];
    let mut statements = Vec::new();
    if engine == Engine::MySql && !row.order_key.is_empty() {
        statements.push(format!(
            "INSERT INTO checkback_outbox_key (producer_group, topic, order_key) VALUES ({group}, {topic}, {key})
            ON DUPLICATE KEY UPDATE version = version + 1"
        ));
        let version = format!(
            "(SELECT version FROM checkback_outbox_key k LEFT JOIN checkback_direct_topic d USING (producer_group, topic)
            WHERE k.producer_group = {group} AND k.topic = {topic} AND k.order_key = {key} AND d.topic IS NULL)"
        );
        columns.push(("key_version", version));
    }
    let (names, values): (Vec<_>, Vec<_>) = columns.into_iter().unzip();
    statements.push(format!("INSERT INTO checkback_outbox ({}) VALUES ({})", names.join(", "), values.join(", ")));
    statements.iter().map(|statement| without_snapshot_check(engine, statement)).collect()
}

/// Returns the column of the row in `checkback_order` that belongs to the outbox row `o`, or NULL.
fn order_column(engine: Engine, column: &str, group_id: &str) -> String {
    format!(
        "CASE WHEN o.order_key IS NOT NULL THEN (SELECT k.{column} FROM checkback_order k
            WHERE k.group_id = {group_id} AND k.topic = {} AND k.order_key = {}) END",
        engine.to_bytes("o.topic"),
        engine.to_bytes("o.order_key")
    )
}

/// Returns a condition that is never NULL.
fn has_any_destination(engine: Engine, groups: &[String], destinations: &[Destination]) -> String {
    let ids = groups.iter().map(|group| format!("WHEN {} THEN {}", engine.text_literal(group), GroupId::of(group).0));
    let home = order_column(engine, "home", &format!("CASE o.producer_group {} END", Vec::from_iter(ids).join(" ")));
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    for Destination { topic, target } in destinations {
        topics.entry(target).or_default().push(engine.text_literal(topic));
    }
    let mut conditions = vec!["FALSE".to_owned()];
    for (target, topics) in topics {
        let has_target = match target {
            Target::AnyBroker => format!("o.delay_ms IS NULL AND coalesce(length({home}), 0) = 0"),
            Target::Timers => "o.delay_ms IS NOT NULL".to_owned(),
            Target::Broker(broker) => {
                let prefix = engine.bytes_literal(format!("{broker}:"));
                format!("coalesce(substr({home}, 1, {}) = {prefix}, FALSE)", broker.len() + 1)
            }
        };
        conditions.push(format!("(o.topic IN ({}) AND {has_target})", topics.join(", ")));
    }
    format!("({})", conditions.join(" OR "))
}

/// Lists the oldest rows of `groups`, without the rejected ones and those that follow one in their order key.
///
/// Numbers commit out of order, so it reads from the start of the table. With each ordered row, its one snapshot shows all
/// earlier rows of that key.
pub(crate) async fn list_publishable(
    pool: &SdkPool,
    groups: &[String],
    filter: &DestinationFilter,
    limit: usize,
) -> Result<Vec<ListedRow>, DatabaseError> {
    let engine = pool.engine();
    let destinations = match filter {
        DestinationFilter::Only(only) => has_any_destination(engine, groups, std::slice::from_ref(only)),
        DestinationFilter::Except(others) => format!("NOT {}", has_any_destination(engine, groups, others)),
    };
    let source =
        if engine == Engine::MySql { "checkback_outbox o FORCE INDEX (PRIMARY)" } else { "checkback_outbox o" };
    // MySQL would read each body to find its length.
    let body_bytes = if engine == Engine::MySql { "o.body_bytes" } else { "length(o.body)" };
    let sql = format!(
        "SELECT o.seq, {} AS producer_group, {} AS bytes FROM {source}
        WHERE o.producer_group IN ({}) AND NOT o.is_rejected AND {destinations} AND (o.order_key IS NULL OR NOT EXISTS (
            SELECT 1 FROM checkback_outbox r WHERE r.is_rejected = TRUE AND r.order_key = o.order_key
                AND r.producer_group = o.producer_group AND r.topic = o.topic AND r.seq < o.seq))
        ORDER BY o.seq LIMIT {limit}",
        engine.to_bytes("o.producer_group"),
        engine.to_number(body_bytes),
        Vec::from_iter(groups.iter().map(|group| engine.text_literal(group))).join(", ")
    );
    let read = |row: &SqlRow| {
        let bytes = usize::try_from(row.number("bytes")?).unwrap_or(usize::MAX);
        Ok(ListedRow { seq: OutboxSequence(row.number("seq")?), group: row.lossy_text("producer_group")?, bytes })
    };
    pool.read_in_one_round_trip(on_index(engine, &sql)).await?.rows.iter().map(read).collect()
}

/// Returns the columns that [`read_row`] reads. `body` is the expression for that column.
fn columns(engine: Engine, body: &str) -> String {
    let texts = ["id", "producer_group", "topic", "tag", "message_keys", "properties", "order_key", "last_error"];
    let texts = texts.map(|name| format!("{} AS {name}", engine.to_bytes(&format!("o.{name}"))));
    let is_rejected = engine.to_number("CASE WHEN o.is_rejected THEN 1 ELSE 0 END");
    format!("o.seq, o.created_ms, o.delay_ms, {body} AS body, {is_rejected} AS is_rejected, {}", texts.join(", "))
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

fn sequence_list(rows: impl Iterator<Item = OutboxSequence>) -> String {
    Vec::from_iter(rows.map(|seq| seq.0.to_string())).join(", ")
}

/// Reads those of a group's rows that still exist, in their order, each with the row of its order key.
pub(crate) async fn select_batch(
    pool: &SdkPool,
    group: &str,
    rows: &[ListedRow],
) -> Result<Vec<(StoredRow, OrderRow)>, DatabaseError> {
    let engine = pool.engine();
    let group_id = GroupId::of(group).0.to_string();
    // SQLite keeps a body that was inserted as text.
    let body = if engine == Engine::Sqlite { engine.to_bytes("o.body") } else { "o.body".to_owned() };
    let sql = format!(
        "SELECT {}, {} AS last_tx_id, {} AS home FROM checkback_outbox o
        WHERE o.seq IN ({}) AND o.producer_group = {} ORDER BY o.seq",
        columns(engine, &body),
        order_column(engine, "last_tx_id", &group_id),
        order_column(engine, "home", &group_id),
        sequence_list(rows.iter().map(|row| row.seq)),
        engine.text_literal(group)
    );
    let read = |row: &SqlRow| {
        let last_tx_id = row.optional_bytes("last_tx_id")?.unwrap_or_default();
        Ok((read_row(row)?, OrderRow { last_tx_id, home: row.optional_bytes("home")?.unwrap_or_default() }))
    };
    pool.read_in_one_round_trip(on_index(engine, &sql)).await?.rows.iter().map(read).collect()
}

/// Names a row also by its id, because a database that has lost commits gives their numbers to other rows.
fn is_row(engine: Engine, row: &StoredRow) -> String {
    format!("seq = {} AND {} = {}", row.seq.0, engine.to_bytes("id"), engine.bytes_literal(&row.raw_id))
}

/// Deletes the rows, and returns whether all of them were still there.
pub(crate) async fn delete(tx: &mut SqlTransaction, rows: &[&StoredRow]) -> Result<bool, DatabaseError> {
    let engine = tx.engine();
    let output = if engine == Engine::Postgres {
        let sql = format!(
            "DELETE FROM checkback_outbox WHERE seq IN ({}) AND id IN ({})",
            sequence_list(rows.iter().map(|row| row.seq)),
            Vec::from_iter(rows.iter().map(|row| engine.text_literal(&row.row.id))).join(", ")
        );
        run_on_index(tx, &sql).await?
    } else {
        // For a list of keys, MySQL might scan the table, and wait for the rows of open transactions.
        let delete = |row: &&StoredRow| format!("DELETE FROM checkback_outbox WHERE {}", is_row(engine, row));
        tx.session().batching().run(tx, &Vec::from_iter(rows.iter().map(delete))).await?
    };
    Ok(output.rows_affected == rows.len() as u64)
}

/// Stores why a row was not published.
pub(crate) async fn set_error(
    tx: &mut dyn SqlExecutor,
    row: &StoredRow,
    error: &str,
    is_rejected: bool,
) -> Result<(), DatabaseError> {
    let engine = tx.engine();
    let sql = format!(
        "UPDATE checkback_outbox SET last_error = {}, is_rejected = {is_rejected} WHERE {} AND NOT is_rejected",
        engine.text_literal(error),
        is_row(engine, row)
    );
    tx.run_script(sql).await.map(drop)
}

/// Reads up to `limit` rows that follow `after`, without their bodies.
pub(crate) async fn select_page(
    tx: &mut dyn SqlExecutor,
    after: OutboxSequence,
    limit: usize,
) -> Result<Vec<StoredRow>, DatabaseError> {
    let columns = columns(tx.engine(), &tx.engine().to_bytes("''"));
    let sql =
        format!("SELECT {columns} FROM checkback_outbox o WHERE o.seq > {} ORDER BY o.seq LIMIT {limit}", after.0);
    run_on_index(tx, &sql).await?.rows.iter().map(read_row).collect()
}

/// Returns false unless the row exists and was rejected.
pub(crate) async fn clear_rejection(tx: &mut dyn SqlExecutor, seq: OutboxSequence) -> Result<bool, DatabaseError> {
    let source = with_index(tx.engine(), "checkback_outbox", None);
    let sql =
        format!("UPDATE {source} SET is_rejected = FALSE, last_error = NULL WHERE seq = {} AND is_rejected", seq.0);
    Ok(tx.run_script(sql).await?.rows_affected == 1)
}

/// Returns false if there is no such row.
pub(crate) async fn delete_one(tx: &mut dyn SqlExecutor, seq: OutboxSequence) -> Result<bool, DatabaseError> {
    Ok(tx.run_script(format!("DELETE FROM checkback_outbox WHERE seq = {}", seq.0)).await?.rows_affected == 1)
}

/// Describes a group's rows in MySQL's `checkback_outbox_key`. They are only locks, so any that is not held may be deleted.
pub(crate) fn expiring_keys(group: &str) -> ExpiringRows {
    ExpiringRows {
        table: "checkback_outbox_key",
        primary_key: "producer_group, topic, order_key",
        index: Some("checkback_outbox_key_age"),
        index_prefix: Some(format!("producer_group = {}", Engine::MySql.bytes_literal(group))),
        age: AgeColumn::UpdatedAt,
        filter: "true".to_owned(),
    }
}
