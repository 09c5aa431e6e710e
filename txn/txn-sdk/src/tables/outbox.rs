//! `checkback_outbox`, and MySQL's locks for it in `checkback_outbox_key`. `docs/reference/sql-contract.md` defines the columns.
//!
//! Nothing here waits for a writer's open transaction: reads take no locks, and writes name committed rows by their primary key.

use std::{borrow::Cow, collections::BTreeMap, fmt};

use bytes::Bytes;
use mq_protocol::ids::UnixMillis;
use mq_protocol::properties::Properties;

use super::GroupId;
use super::order::{OrderKey, OrderRow};
use crate::database::{DatabaseError, Engine, Query, SqlExecutor, SqlRow, Statement};

/// The producer group and the topic of the rows with which a relay tries its table.
pub(crate) const TRIAL_GROUP: &str = "checkback_trial";
pub(crate) const TRIAL_TOPIC: &str = "CHECKBACK_TRIAL";
/// A state is cut to fit its column on MySQL.
const MAX_STATE_BYTES: usize = 500;
/// The messages of a batch take at most this much, unless it has only one row.
const MAX_BATCH_BYTES: usize = 4 << 20;

/// The number of a row in the outbox. The numbers of one order key are in commit order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OutboxSequence(pub i64);

impl OutboxSequence {
    /// It precedes all rows.
    pub(crate) const MIN: Self = Self(i64::MIN);
}

/// The column `state`: `ready`, `rejected`, or what a row waits for. An index lists the rows of each state.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RowState(Cow<'static, str>);

impl RowState {
    pub(crate) const READY: Self = Self(Cow::Borrowed("ready"));
    pub(crate) const REJECTED: Self = Self(Cow::Borrowed("rejected"));
    const WAITING: &str = "waiting";
    const BLOCKED: &str = "blocked";
    /// The first words of the states that the relay tries again.
    pub(crate) const RETRIED_KINDS: [&str; 2] = [Self::WAITING, Self::BLOCKED];

    pub(crate) fn waiting_for(destination: fmt::Arguments<'_>) -> Self {
        Self::cut(&format!("{} for {destination}", Self::WAITING))
    }

    /// Returns the state of the rows behind an earlier row of this one's order key.
    pub(crate) fn blocked_in_key_of(row: &OutboxRow) -> Self {
        Self::cut(&format!("{} in order key {} of topic {}", Self::BLOCKED, row.order_key.escape_debug(), row.topic))
    }

    fn cut(text: &str) -> Self {
        Self(Properties::one_line(text, MAX_STATE_BYTES).into())
    }

    pub(crate) fn is_retried(&self) -> bool {
        Self::RETRIED_KINDS.iter().any(|kind| self.0.starts_with(kind))
    }

    fn read(row: &SqlRow) -> Result<Self, DatabaseError> {
        Ok(Self(row.lossy_text("state")?.into()))
    }
}

impl fmt::Display for RowState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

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
    pub(crate) state: RowState,
    pub(crate) last_error: String,
    /// Why `row` is no exact copy of the columns.
    pub(crate) defect: Option<String>,
    pub(crate) raw_id: Vec<u8>,
}

/// A row with what the database knows about its order key.
pub(crate) struct BatchRow {
    pub(crate) stored: StoredRow,
    pub(crate) order: OrderRow,
    /// The row that precedes it in its order key, whatever its state.
    pub(crate) previous: Option<PreviousRow>,
}

pub(crate) struct PreviousRow {
    pub(crate) seq: OutboxSequence,
    pub(crate) state: RowState,
}

/// The rows for one batch, in the order of their numbers.
pub(crate) struct RowPage {
    pub(crate) rows: Vec<BatchRow>,
    /// The number of the last row, if further ones may follow.
    pub(crate) continues_after: Option<OutboxSequence>,
}

/// What an ordered row has shown about the numbers of PostgreSQL's table.
pub(crate) struct NumberingTrial {
    pub(crate) has_trigger: bool,
    /// Older ordered rows have higher numbers than this one.
    pub(crate) is_behind: bool,
    /// An earlier trial has found that, and has committed its row.
    pub(crate) was_behind: bool,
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
        vec![query(Statement::LockOutboxKey), query(Statement::InsertLockedOutboxRow)]
    } else {
        vec![query(Statement::InsertOutboxRow)]
    }
}

/// Inserts a row of [`TRIAL_GROUP`].
pub(crate) async fn insert_trial_row(tx: &mut dyn SqlExecutor, state: &RowState) -> Result<(), DatabaseError> {
    let query = Query::new(Statement::InsertTrialRow).bind("group", TRIAL_GROUP).bind("topic", TRIAL_TOPIC);
    query.bind("state", &*state.0).run(tx).await.map(drop)
}

/// Inserts a rejected row of [`TRIAL_GROUP`] on PostgreSQL. `None`: other databases have neither a trigger nor a separate sequence.
pub(crate) async fn try_numbering(
    tx: &mut dyn SqlExecutor,
    order_key: &str,
) -> Result<Option<NumberingTrial>, DatabaseError> {
    let error = DatabaseError::SequenceBehind.to_string();
    let query = Query::new(Statement::InsertOrderedTrialRow).bind("group", TRIAL_GROUP).bind("topic", TRIAL_TOPIC);
    let query = query.bind("order_key", order_key).bind("error", error.as_str());
    let Some(row) = query.run(tx).await?.rows.pop() else { return Ok(None) };
    Ok(Some(NumberingTrial {
        has_trigger: row.number("seq")? != 0,
        is_behind: row.number("later_rows")? > 0,
        was_behind: row.number("was_behind")? == 1,
    }))
}

/// Reads the oldest rows of a group and a state that follow `after`: at most `limit`, and at most [`MAX_BATCH_BYTES`].
pub(crate) async fn select_batch(
    tx: &mut dyn SqlExecutor,
    group: &str,
    state: &RowState,
    after: OutboxSequence,
    limit: usize,
) -> Result<RowPage, DatabaseError> {
    let is_postgres = tx.engine() == Engine::Postgres;
    let query = Query::new(if is_postgres { Statement::SelectFirstRows } else { Statement::ListRowsInState })
        .bind("group", group)
        .bind("group_id", GroupId::of(group).0)
        .bind("state", &*state.0)
        .bind("after", after.0)
        .bind("limit", limit as i64)
        .bind("max_bytes", MAX_BATCH_BYTES as i64);
    if is_postgres {
        return read_page(&query.run(tx).await?.rows, limit);
    }
    let (numbers, is_cut) = first_batch(&query.run(tx).await?.rows, limit)?;
    let mut rows = select_listed(tx, group, &numbers).await?;
    // Another relay or an operator may have changed a row since it was listed.
    rows.retain(|row| row.stored.state == *state && row.stored.row.group == group);
    Ok(RowPage { rows, continues_after: if is_cut { numbers.last().copied() } else { None } })
}

/// Reads the result of [`Statement::SelectFirstRows`].
fn read_page(found: &[SqlRow], limit: usize) -> Result<RowPage, DatabaseError> {
    let mut page = RowPage { rows: Vec::with_capacity(found.len()), continues_after: None };
    for row in found {
        let mut batch_row = read_batch_row(row)?;
        if let Some(seq) = row.optional_number("previous_seq")? {
            let state = RowState(row.lossy_text("previous_state")?.into());
            batch_row.previous = Some(PreviousRow { seq: OutboxSequence(seq), state });
        }
        page.rows.push(batch_row);
    }
    if let Some(last) = found.last()
        && (found.len() == limit || last.optional_number("next_seq")?.is_some())
    {
        page.continues_after = Some(OutboxSequence(last.number("seq")?));
    }
    Ok(page)
}

/// Returns the numbers of those listed rows that fit into one batch, and whether further rows may follow.
fn first_batch(listed: &[SqlRow], limit: usize) -> Result<(Vec<OutboxSequence>, bool), DatabaseError> {
    let mut numbers = Vec::new();
    let mut bytes = 0;
    for row in listed {
        bytes += row.number("bytes")?;
        if bytes > MAX_BATCH_BYTES as i64 && !numbers.is_empty() {
            return Ok((numbers, true));
        }
        numbers.push(OutboxSequence(row.number("seq")?));
    }
    Ok((numbers, listed.len() == limit))
}

/// Lists the distinct states of a group that begin with the word `kind`, and follow `after`. It reads one row of each.
pub(crate) async fn list_states(
    tx: &mut dyn SqlExecutor,
    group: &str,
    kind: &'static str,
    after: Option<RowState>,
    limit: usize,
) -> Result<Vec<RowState>, DatabaseError> {
    let mut states = Vec::new();
    let mut after = after.unwrap_or(RowState(kind.into()));
    while states.len() < limit {
        let query = Query::new(Statement::SelectNextState).bind("group", group).bind("after", &*after.0);
        let Some(row) = query.run(tx).await?.rows.pop() else { break };
        after = RowState::read(&row)?;
        if !after.0.starts_with(kind) {
            break;
        }
        states.push(after.clone());
    }
    Ok(states)
}

/// Locks and returns those of the rows that no other transaction has locked, in their order.
pub(crate) async fn select_unlocked(
    tx: &mut dyn SqlExecutor,
    numbers: &[OutboxSequence],
) -> Result<Vec<OutboxSequence>, DatabaseError> {
    let query = Query::new(Statement::SelectUnlockedRows).bind("seq", Vec::from_iter(numbers.iter().map(|seq| seq.0)));
    let mut unlocked = Vec::new();
    for row in query.run(tx).await?.rows {
        unlocked.push(OutboxSequence(row.number("seq")?));
    }
    unlocked.sort_unstable();
    Ok(unlocked)
}

fn read_row(found: &SqlRow) -> Result<StoredRow, DatabaseError> {
    let mut defect = None;
    // MySQL and SQLite allow any bytes in a text.
    let mut text = |column: &str| -> Result<String, DatabaseError> {
        Ok(String::from_utf8(found.optional_bytes(column)?.unwrap_or_default()).unwrap_or_else(|error| {
            defect = Some(format!("the column {column} is not UTF-8: write bytes as hexadecimal digits"));
            String::from_utf8_lossy(error.as_bytes()).into_owned()
        }))
    };
    let mut row = OutboxRow {
        id: text("id")?,
        created: UnixMillis(found.number("created_ms")?),
        group: text("producer_group")?,
        topic: text("topic")?,
        body: Bytes::new(),
        tag: text("tag")?,
        keys: text("message_keys")?,
        properties: text("properties")?,
        delay_ms: found.optional_number("delay_ms")?.filter(|delay| *delay > 0),
        order_key: text("order_key")?,
    };
    let body = found.optional_bytes("body")?.unwrap_or_default();
    let body_text = found.optional_bytes("body_text")?.unwrap_or_default();
    if !body.is_empty() && !body_text.is_empty() {
        defect = Some("the row has both body and body_text: set one of them to NULL".to_owned());
    }
    row.body = if body.is_empty() { body_text.into() } else { body.into() };
    Ok(StoredRow {
        seq: OutboxSequence(found.number("seq")?),
        row,
        state: RowState::read(found)?,
        last_error: found.lossy_text("last_error")?,
        defect,
        raw_id: found.bytes("id")?,
    })
}

/// Leaves the previous row to the caller.
fn read_batch_row(found: &SqlRow) -> Result<BatchRow, DatabaseError> {
    let last_tx_id = found.optional_bytes("last_tx_id")?.unwrap_or_default();
    let order = OrderRow { last_tx_id, home: found.optional_bytes("home")?.unwrap_or_default() };
    Ok(BatchRow { stored: read_row(found)?, order, previous: None })
}

/// Reads those of a group's rows that still exist. `numbers` and the result are in ascending order.
async fn select_listed(
    tx: &mut dyn SqlExecutor,
    group: &str,
    numbers: &[OutboxSequence],
) -> Result<Vec<BatchRow>, DatabaseError> {
    if numbers.is_empty() {
        return Ok(Vec::new());
    }
    let query = Query::new(Statement::SelectOutboxRows).bind("seq", Vec::from_iter(numbers.iter().map(|seq| seq.0)));
    let mut rows = Vec::new();
    for found in query.bind("group_id", GroupId::of(group).0).run(tx).await?.rows {
        rows.push(read_batch_row(&found)?);
    }
    let ordered = Vec::from_iter(rows.iter().map(|row| &row.stored).filter(|stored| !stored.row.order_key.is_empty()));
    let mut previous_rows = select_previous(tx, group, &ordered).await?;
    for row in &mut rows {
        row.previous = previous_rows.remove(&row.stored.seq);
    }
    Ok(rows)
}

/// A writer locks its order key until it commits. So this sees every earlier row of a key that has not been deleted.
async fn select_previous(
    tx: &mut dyn SqlExecutor,
    group: &str,
    rows: &[&StoredRow],
) -> Result<BTreeMap<OutboxSequence, PreviousRow>, DatabaseError> {
    let mut previous_rows = BTreeMap::new();
    if rows.is_empty() {
        return Ok(previous_rows);
    }
    let mut query =
        Query::new(Statement::SelectPreviousRows).bind("seq", Vec::from_iter(rows.iter().map(|row| row.seq.0)));
    if tx.engine() == Engine::MySql {
        query = query
            .bind("group", group)
            .bind("topic", Vec::from_iter(rows.iter().map(|stored| stored.row.topic.as_str())))
            .bind("order_key", Vec::from_iter(rows.iter().map(|stored| stored.row.order_key.as_bytes())));
    }
    for row in query.run(tx).await?.rows {
        let previous = PreviousRow { seq: OutboxSequence(row.number("previous_seq")?), state: RowState::read(&row)? };
        previous_rows.insert(OutboxSequence(row.number("seq")?), previous);
    }
    Ok(previous_rows)
}

/// Deletes the rows, and returns whether all of them were still there. It names them also by their ids, because a database that has
/// lost commits gives their numbers to other rows.
pub(crate) async fn delete(tx: &mut dyn SqlExecutor, rows: &[&StoredRow]) -> Result<bool, DatabaseError> {
    let query = Query::new(Statement::DeleteOutboxRows)
        .bind("seq", Vec::from_iter(rows.iter().map(|row| row.seq.0)))
        .bind("id", Vec::from_iter(rows.iter().map(|row| row.raw_id.as_slice())));
    Ok(query.run(tx).await?.rows_affected == rows.len() as u64)
}

/// Changes rows that were read in one state, unless they have left it. Returns the number of changed rows.
pub(crate) async fn set_state(
    tx: &mut dyn SqlExecutor,
    rows: &[&StoredRow],
    state: &RowState,
    error: &str,
) -> Result<usize, DatabaseError> {
    let Some(first) = rows.first() else { return Ok(0) };
    let query = Query::new(Statement::SetOutboxState)
        .bind("seq", Vec::from_iter(rows.iter().map(|row| row.seq.0)))
        .bind("id", Vec::from_iter(rows.iter().map(|row| row.raw_id.as_slice())))
        .bind("state", &*first.state.0)
        .bind("new_state", &*state.0)
        .bind("error", (!error.is_empty()).then_some(error));
    Ok(query.run(tx).await?.rows_affected as usize)
}

/// Reads up to `limit` rows that follow `after`, without their bodies.
pub(crate) async fn select_page(
    tx: &mut dyn SqlExecutor,
    after: OutboxSequence,
    limit: usize,
) -> Result<Vec<StoredRow>, DatabaseError> {
    let query = Query::new(Statement::ListOutboxRows).bind("after", after.0).bind("limit", limit as i64);
    query.run(tx).await?.rows.iter().map(read_row).collect()
}

/// Returns false unless the row exists and was rejected.
pub(crate) async fn clear_rejection(tx: &mut dyn SqlExecutor, seq: OutboxSequence) -> Result<bool, DatabaseError> {
    Ok(Query::new(Statement::ClearOutboxRejection).bind("seq", seq.0).run(tx).await?.rows_affected == 1)
}

/// Returns false if there is no such row.
pub(crate) async fn delete_one(tx: &mut dyn SqlExecutor, seq: OutboxSequence) -> Result<bool, DatabaseError> {
    Ok(Query::new(Statement::DiscardOutboxRow).bind("seq", seq.0).run(tx).await?.rows_affected == 1)
}
