//! `checkback_marker`, and the horizons of its groups in `checkback_cleaned`. [`writes`](super::writes) inserts the markers.

use mq_protocol::ids::UnixMillis;

use super::GroupId;
use super::expiry::{AgeColumn, ExpiringRows, STEP_ROWS, run_on_index};
use crate::database::{DatabaseError, Engine, POSTGRES_EPOCH, PrimaryEpoch, Query, SdkPool, SqlExecutor, SqlRow};
use crate::decision::MarkerState;
use crate::id::{DatabaseId, TransactionId};

/// The group and topic in a marker's row. The clean-up and `compare` use them. The id alone is the key.
#[derive(Clone, Copy, Debug)]
pub struct MarkerGroupAndTopic<'o> {
    /// The producer group.
    pub group: &'o str,
    /// The topic of the transaction's message.
    pub topic: &'o str,
}

/// The marker of a committed transaction that has sent a half message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedMarker {
    /// The id that the half message has as `CHECKBACK_TX_ID`.
    pub id: TransactionId,
    /// The topic of the message, or of the first message of a set.
    pub topic: String,
    /// The first 255 bytes of that message's keys.
    pub keys: String,
}

pub(crate) struct MarkerLookup {
    pub(crate) row: Option<MarkerState>,
    /// The group's markers from before this time may have been deleted.
    pub(crate) horizon: UnixMillis,
}

/// Reads a transaction's row together with its group's horizon. `None`: the group has no horizon.
pub(crate) async fn select(
    tx: &mut dyn SqlExecutor,
    group: &str,
    id: TransactionId,
) -> Result<Option<MarkerLookup>, DatabaseError> {
    let sql = format!(
        "SELECT c.horizon_ms, {} AS state FROM checkback_cleaned c LEFT JOIN checkback_marker m ON m.tx_id = ?
        WHERE c.producer_group = ?",
        tx.engine().to_number("m.state")
    );
    let found = Query::new(sql).bytes(id.as_bytes()).bytes(group).run(tx).await?;
    let row = found.number("state")?.map(MarkerState);
    Ok(found.number("horizon_ms")?.map(|horizon| MarkerLookup { row, horizon: UnixMillis(horizon) }))
}

pub(crate) async fn select_horizon(tx: &mut dyn SqlExecutor, group: &str) -> Result<Option<UnixMillis>, DatabaseError> {
    let query = Query::new("SELECT horizon_ms FROM checkback_cleaned WHERE producer_group = ?").bytes(group);
    Ok(query.run(tx).await?.number("horizon_ms")?.map(UnixMillis))
}

pub(crate) async fn raise_horizon(
    tx: &mut dyn SqlExecutor,
    group: &str,
    horizon: UnixMillis,
) -> Result<(), DatabaseError> {
    let sql = format!(
        "INSERT INTO checkback_cleaned (producer_group, horizon_ms) VALUES (?, ?)
        {} horizon_ms = {}(checkback_cleaned.horizon_ms, ?)",
        tx.engine().on_conflict_update("producer_group"),
        tx.engine().greatest()
    );
    Query::new(sql).bytes(group).number(horizon.0).number(horizon.0).run(tx).await.map(drop)
}

/// Returns false if another row has the key, or the commit would not be durable.
pub(crate) async fn insert_tombstone(
    tx: &mut dyn SqlExecutor,
    id: TransactionId,
    owner: MarkerGroupAndTopic<'_>,
) -> Result<bool, DatabaseError> {
    let is_durable = match tx.engine() {
        // A commit's wait for a standby has no timeout, so the checkback confirms the standby afterwards.
        Engine::Postgres => {
            "current_setting('fsync') = 'on' AND set_config('synchronous_commit', 'local', true) = 'local'".to_owned()
        }
        engine => engine.is_durable(),
    };
    let query = Query::new(format!(
        "INSERT INTO checkback_marker (group_id, state, tx_id, topic) SELECT ?, {}, ?, ? {} WHERE {is_durable} {}",
        MarkerState::TOMBSTONE.0,
        if tx.engine() == Engine::MySql { "FROM DUAL" } else { "" },
        tx.engine().on_conflict_skip("tx_id")
    ));
    Ok(query.number(GroupId::of(owner.group).0).bytes(id.as_bytes()).text(owner.topic).insert(tx).await? == 1)
}

/// Returns the `state` of those transactions that have a row.
pub(crate) async fn select_states(
    tx: &mut dyn SqlExecutor,
    ids: &[TransactionId],
) -> Result<Vec<(TransactionId, MarkerState)>, DatabaseError> {
    let state = tx.engine().to_number("state");
    let ids = id_list(tx.engine(), ids);
    let sql = format!("SELECT tx_id, {state} AS state FROM checkback_marker WHERE tx_id IN ({ids})");
    read_states(&tx.run_script(sql).await?.rows)
}

/// States, with what their query has read about its server.
pub(crate) struct PrimaryStates {
    pub(crate) states: Vec<(TransactionId, MarkerState)>,
    pub(crate) database: Option<DatabaseId>,
    pub(crate) epoch: Option<PrimaryEpoch>,
}

/// Works like [`select_states`], but needs only one round trip to PostgreSQL. `None`: there are no rows, or the server is no primary.
pub(crate) async fn select_states_on_postgres(
    pool: &SdkPool,
    ids: &[TransactionId],
) -> Result<Option<PrimaryStates>, DatabaseError> {
    let sql = format!(
        "SELECT tx_id, state::bigint, coalesce((SELECT id FROM checkback_database), '') AS database,
            CASE WHEN current_setting('synchronous_standby_names') <> '' THEN {POSTGRES_EPOCH} END AS epoch
        FROM checkback_marker WHERE tx_id IN ({}) AND NOT pg_is_in_recovery()",
        id_list(Engine::Postgres, ids)
    );
    let rows = pool.read_in_one_round_trip(sql).await?.rows;
    let Some(first) = rows.first() else { return Ok(None) };
    Ok(Some(PrimaryStates {
        states: read_states(&rows)?,
        database: DatabaseId::from_slice(&first.bytes("database")?),
        epoch: first.optional_number("epoch")?.map(PrimaryEpoch),
    }))
}

fn id_list(engine: Engine, ids: &[TransactionId]) -> String {
    Vec::from_iter(ids.iter().map(|id| engine.bytes_literal(id.as_bytes()))).join(", ")
}

fn read_states(rows: &[SqlRow]) -> Result<Vec<(TransactionId, MarkerState)>, DatabaseError> {
    let mut states = Vec::new();
    for row in rows {
        let state = MarkerState(row.number("state")?);
        states.extend(TransactionId::try_from(&*row.bytes("tx_id")?).map(|id| (id, state)));
    }
    Ok(states)
}

/// Returns when the last transaction of any group began.
pub(crate) async fn select_newest(tx: &mut dyn SqlExecutor) -> Result<Option<UnixMillis>, DatabaseError> {
    let newest = Query::new("SELECT tx_id FROM checkback_marker ORDER BY tx_id DESC LIMIT 1").run(tx).await?.rows.pop();
    newest.map(|row| Ok(TransactionId::time_in(&row.bytes("tx_id")?))).transpose()
}

fn has_group_and_state(group: &str, state: MarkerState) -> String {
    format!("group_id = {} AND state = {}", GroupId::of(group).0, state.0)
}

/// Lists the markers of the transactions that began within `born`, oldest first. It stops once it has more than `limit`.
pub(crate) async fn list_committed(
    tx: &mut dyn SqlExecutor,
    group: &str,
    born: std::ops::Range<UnixMillis>,
    limit: usize,
) -> Result<Vec<CommittedMarker>, DatabaseError> {
    let sql = format!(
        "SELECT tx_id, {} AS topic, message_keys FROM checkback_marker
        WHERE {} AND tx_id > ? AND tx_id < ? ORDER BY tx_id LIMIT 10000",
        tx.engine().to_bytes("topic"),
        has_group_and_state(group, MarkerState::COMMITTED)
    );
    let mut after = TransactionId::lower_bound(born.start).to_vec();
    let mut markers = Vec::new();
    while markers.len() <= limit {
        let page = Query::new(&sql).bytes(&after).bytes(&TransactionId::lower_bound(born.end)).run(tx).await?.rows;
        if page.is_empty() {
            break;
        }
        for row in page {
            after = row.bytes("tx_id")?;
            let topic = row.lossy_text("topic")?;
            let keys = row.lossy_text("message_keys")?;
            // No checkback has ever published a message for a key that is no transaction id.
            markers.extend(TransactionId::try_from(&*after).map(|id| CommittedMarker { id, topic, keys }));
        }
    }
    Ok(markers)
}

/// Goes back from `before` in small steps, skips `skipped` tombstones of the group, and returns the time of the next one.
pub(crate) async fn find_tombstone(
    tx: &mut dyn SqlExecutor,
    group: &str,
    before: UnixMillis,
    mut skipped: u32,
) -> Result<Option<UnixMillis>, DatabaseError> {
    let mut below = TransactionId::lower_bound(before).to_vec();
    loop {
        let sql = format!(
            "SELECT tx_id, CASE WHEN {} THEN tx_id END AS tombstone FROM checkback_marker
            WHERE tx_id < {} ORDER BY tx_id DESC LIMIT {STEP_ROWS}",
            has_group_and_state(group, MarkerState::TOMBSTONE),
            tx.engine().bytes_literal(&below)
        );
        let page = run_on_index(tx, &sql).await?.rows;
        let Some(last) = page.last() else { return Ok(None) };
        below = last.bytes("tx_id")?;
        for row in page {
            match row.optional_bytes("tombstone")? {
                Some(id) if skipped == 0 => return Ok(Some(TransactionId::time_in(&id))),
                Some(_) => skipped -= 1,
                None => {}
            }
        }
    }
}

/// Describes a group's markers or its tombstones.
pub(crate) fn expiring(group: &str, state: MarkerState) -> ExpiringRows {
    ExpiringRows {
        table: "checkback_marker",
        primary_key: "tx_id",
        index: None,
        index_prefix: None,
        age: AgeColumn::TransactionId,
        filter: has_group_and_state(group, state),
    }
}
