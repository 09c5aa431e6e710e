//! The statements that write the SDK's rows in the user's transaction. They have no bound values, so that they can share a
//! round trip with other statements.
//!
//! An insert also checks conditions, such as durability. It writes a NOT NULL column as `CASE WHEN condition THEN value END`.
//! A false condition yields NULL, and the column in the error identifies it.

use std::{collections::BTreeMap, fmt::Display};

use super::{
    GroupId,
    expiry::HOUR_MS,
    marker::MarkerGroupAndTopic,
    order::{self, OrderKey, without_snapshot_check},
    outbox::{self, OutboxRow},
};
use crate::database::Engine;
use crate::decision::MarkerState;
use crate::id::{DatabaseId, TransactionId};

const INSERT_MARKER: &str = "INSERT INTO checkback_marker (group_id, state, tx_id, topic, message_keys) VALUES";
/// The size of the column `message_keys`. Longer keys are cut, because only people read them.
const MAX_MARKER_KEY_BYTES: usize = 255;

/// A marker to insert.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MarkerInsert<'m> {
    pub(crate) id: TransactionId,
    pub(crate) owner: MarkerGroupAndTopic<'m>,
    /// The message's KEYS. They tell an operator which message a restore of the broker has lost.
    pub(crate) keys: &'m str,
    /// The database id in the half message. In any other database the insert sets `group_id` to NULL, and so fails.
    pub(crate) database: Option<DatabaseId>,
}

/// Links a message to the previous message of its order key.
#[derive(Debug)]
pub(crate) struct OrderLink {
    pub(crate) key: OrderKey,
    pub(crate) predecessor: Option<TransactionId>,
    /// The key's queue, as `BROKER_NAME:QUEUE_ID`.
    pub(crate) home: String,
}

/// A row that the SDK writes in a transaction.
#[derive(Clone, Debug)]
pub(crate) enum SdkWrite<'f> {
    Marker(MarkerInsert<'f>),
    /// Inserts the marker, and makes its message the last one of these keys. The transaction has locked their rows.
    OrderedMarker {
        marker: MarkerInsert<'f>,
        links: &'f [OrderLink],
        in_caller_transaction: bool,
    },
    /// Inserts the message into the outbox of this database. It needs no marker.
    Outbox(&'f OutboxRow, Option<DatabaseId>),
}

/// Returns the statements for one producer's rows. The markers commit together, so only the first one checks the
/// conditions. It gets its own INSERT, because without strict mode MySQL rejects NULL only in a single-row insert.
pub(crate) fn statements(engine: Engine, writes: &[SdkWrite<'_>]) -> Vec<String> {
    let mut markers = Vec::new();
    let mut last_links = BTreeMap::new();
    let mut outbox_rows = Vec::new();
    let mut others = Vec::new();
    for write in writes {
        match write {
            SdkWrite::Marker(marker) => markers.push(marker),
            SdkWrite::OrderedMarker { marker, links, in_caller_transaction: false } => {
                markers.push(marker);
                last_links.extend(links.iter().map(|link| (&link.key, order_values(engine, marker, link))));
            }
            SdkWrite::OrderedMarker { marker, links, .. } => {
                others.extend(insert_ordered_marker(engine, marker, links))
            }
            SdkWrite::Outbox(row, database) => outbox_rows.push((*row, *database)),
        }
    }
    let mut statements = Vec::from_iter(markers.first().map(|first| insert_marker(engine, first, None)));
    if markers.len() > 1 {
        let rows: Vec<_> = markers[1..].iter().map(|marker| marker_values(engine, marker).join(", ")).collect();
        statements.push(format!("{INSERT_MARKER} ({})", rows.join("), (")));
    }
    if !last_links.is_empty() {
        statements.push(update_order_rows(engine, &Vec::from_iter(last_links.into_values())));
    }
    statements.extend(others);
    // The keys are locked in sorted order, so that two commits do not deadlock. The rows of one key keep their order.
    outbox_rows.sort_by_key(|(row, _)| row.order_key());
    statements
        .extend(outbox_rows.into_iter().flat_map(|(row, database)| outbox::insert_statements(engine, row, database)));
    statements
}

fn order_values(engine: Engine, marker: &MarkerInsert<'_>, OrderLink { key, home, .. }: &OrderLink) -> String {
    let bytes = [key.topic.as_bytes(), key.key.as_bytes(), home.as_bytes(), marker.id.as_bytes()];
    let bytes = bytes.map(|bytes| engine.bytes_literal(bytes)).join(", ");
    format!("({}, {bytes}, {})", GroupId::of(marker.owner.group).0, marker.id.born().0 / HOUR_MS)
}

/// Updates the locked rows by an insert, because an UPDATE of several rows might scan the table.
fn update_order_rows(engine: Engine, rows: &[String]) -> String {
    let assignments = match engine {
        Engine::MySql => "home = VALUES(home), last_tx_id = VALUES(last_tx_id), updated_hour = VALUES(updated_hour)",
        _ => "home = excluded.home, last_tx_id = excluded.last_tx_id, updated_hour = excluded.updated_hour",
    };
    let sql = format!(
        "INSERT INTO checkback_order (group_id, topic, order_key, home, last_tx_id, updated_hour) VALUES {} {} {assignments}",
        rows.join(", "),
        engine.on_conflict_update(order::PRIMARY_KEY)
    );
    without_snapshot_check(engine, &sql)
}

/// Returns the statements for an ordered message in a caller's transaction. They insert the marker before they
/// update `last_tx_id`, so that a message whose marker was rejected never becomes a predecessor.
///
/// On SQLite, a cancelled call can stop between those two steps. So the id is first stored in `pending_tx_id`, and
/// the next [`order::lock`] moves it to `last_tx_id` if the marker exists.
fn insert_ordered_marker(engine: Engine, marker: &MarkerInsert<'_>, links: &[OrderLink]) -> Vec<String> {
    let id = engine.bytes_literal(marker.id.as_bytes());
    let hour = marker.id.born().0 / HOUR_MS;
    let unchanged_row = |OrderLink { key, predecessor, .. }: &OrderLink| {
        let GroupId(group) = GroupId::of(marker.owner.group);
        let [topic, key] = [&key.topic, &key.key].map(|text| engine.bytes_literal(text));
        let last = engine.bytes_literal(predecessor.as_ref().map(|id| id.as_bytes().as_slice()).unwrap_or_default());
        format!("group_id = {group} AND topic = {topic} AND order_key = {key} AND last_tx_id = {last}")
    };
    let update = |column: &str, link: &OrderLink| {
        let home = engine.bytes_literal(&link.home);
        let row = unchanged_row(link);
        format!("UPDATE checkback_order SET {column} = {id}, home = {home}, updated_hour = {hour} WHERE {row}")
    };
    let mut statements = Vec::new();
    if engine == Engine::Sqlite {
        statements.extend(links.iter().map(|link| update("pending_tx_id", link)));
    }
    // Check that each key still has the same predecessor. The row locks do not stop another future from publishing
    // in this same transaction.
    let exists = |link: &OrderLink| format!("EXISTS (SELECT 1 FROM checkback_order WHERE {})", unchanged_row(link));
    let conditions: Vec<_> = links.iter().map(exists).collect();
    statements.push(insert_marker(engine, marker, Some(&conditions.join(" AND "))));
    statements.extend(links.iter().map(|link| update("last_tx_id", link)));
    statements.iter().map(|statement| without_snapshot_check(engine, statement)).collect()
}

fn insert_marker(engine: Engine, marker: &MarkerInsert<'_>, is_linked: Option<&str>) -> String {
    let values = marker_values(engine, marker);
    let database = marker.database.map(|id| engine.bytes_literal(id.as_bytes()));
    if engine == Engine::Postgres
        && is_linked.is_none()
        && let Some(database) = &database
    {
        // The procedure has the insert below. It keeps its plan, which saves two thirds of the server's work.
        return format!("CALL checkback_mark({}, {database})", values.join(", "));
    }
    let [group, state, id, topic, keys] = values;
    let is_same_database = database.map(|id| format!("EXISTS (SELECT 1 FROM checkback_database WHERE id = {id})"));
    let is_durable = engine.durability_conditions();
    format!(
        "{INSERT_MARKER} ({group}, {state}, {id}, {topic}, {keys})",
        group = value_if(is_same_database, group),
        state = value_if(is_durable.first(), state),
        topic = value_if(is_linked, topic),
        keys = value_if(is_durable.get(1), keys),
    )
}

fn marker_values(engine: Engine, MarkerInsert { id, owner, keys, .. }: &MarkerInsert<'_>) -> [String; 5] {
    [
        GroupId::of(owner.group).0.to_string(),
        MarkerState::COMMITTED.0.to_string(),
        engine.bytes_literal(id.as_bytes()),
        engine.text_literal(owner.topic),
        engine.bytes_literal(&keys.as_bytes()[..keys.len().min(MAX_MARKER_KEY_BYTES)]),
    ]
}

fn value_if(holds: Option<impl Display>, value: impl Display) -> String {
    holds.map_or_else(|| value.to_string(), |holds| format!("CASE WHEN {holds} THEN {value} END"))
}
