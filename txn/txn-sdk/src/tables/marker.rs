//! `checkback_marker`, and the horizons of its groups in `checkback_cleaned`. [`writes`](super::writes) inserts the markers.

use mq_protocol::ids::UnixMillis;

use super::GroupId;
use super::expiry::STEP_ROWS;
use crate::database::{DatabaseError, Query, SqlExecutor, Statement};
use crate::decision::MarkerState;
use crate::id::TransactionId;

/// Separates the keys of the rows of a relay's set. No property of a message has this byte.
pub(super) const KEYS_SEPARATOR: u8 = 1;

/// The group and topic in a marker's row. The clean-up and `compare` use them. The id alone is the key.
#[derive(Clone, Copy, Debug)]
pub struct MarkerGroupAndTopic<'o> {
    /// The producer group.
    pub group: &'o str,
    /// The topic of the transaction's message.
    pub topic: &'o str,
}

/// The marker of a committed transaction that sent a half message. A relay's marker is listed once for each of its rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedMarker {
    /// The id that the half message carries as `CHECKBACK_TX_ID`.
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
    let query =
        Query::new(Statement::SelectMarker).bind("tx_id", id.as_bytes().as_slice()).bind("group", group.as_bytes());
    let found = query.run(tx).await?;
    let row = found.number("state")?.map(MarkerState);
    Ok(found.number("horizon_ms")?.map(|horizon| MarkerLookup { row, horizon: UnixMillis(horizon) }))
}

pub(crate) async fn select_horizon(tx: &mut dyn SqlExecutor, group: &str) -> Result<Option<UnixMillis>, DatabaseError> {
    Ok(select(tx, group, TransactionId::generate()).await?.map(|found| found.horizon))
}

pub(crate) async fn raise_horizon(
    tx: &mut dyn SqlExecutor,
    group: &str,
    horizon: UnixMillis,
) -> Result<(), DatabaseError> {
    let query = Query::new(Statement::RaiseMarkerHorizon).bind("group", group.as_bytes()).bind("horizon_ms", horizon.0);
    query.run(tx).await.map(drop)
}

/// Returns false if another row has the key, or the commit would not be durable.
pub(crate) async fn insert_tombstone(
    tx: &mut dyn SqlExecutor,
    id: TransactionId,
    owner: MarkerGroupAndTopic<'_>,
) -> Result<bool, DatabaseError> {
    let query = Query::new(Statement::InsertTombstone)
        .bind("group_id", GroupId::of(owner.group).0)
        .bind("tx_id", id.as_bytes().as_slice())
        .bind("topic", owner.topic);
    Ok(query.run(tx).await?.rows_affected == 1)
}

/// Returns the `state` of those transactions that have a row.
pub(crate) async fn select_states(
    tx: &mut dyn SqlExecutor,
    ids: &[TransactionId],
) -> Result<Vec<(TransactionId, MarkerState)>, DatabaseError> {
    let ids = Vec::from_iter(ids.iter().map(|id| id.as_bytes().as_slice()));
    let mut states = Vec::new();
    for row in Query::new(Statement::SelectMarkerStates).bind("tx_id", ids).run(tx).await?.rows {
        let state = MarkerState(row.number("state")?);
        states.extend(TransactionId::try_from(&*row.bytes("tx_id")?).map(|id| (id, state)));
    }
    Ok(states)
}

/// Returns when the last transaction of any group began.
pub(crate) async fn select_newest(tx: &mut dyn SqlExecutor) -> Result<Option<UnixMillis>, DatabaseError> {
    let query = Query::new(Statement::ListNewestMarkers).bind("before", [u8::MAX; 16].as_slice()).bind("limit", 1_i64);
    let newest = query.run(tx).await?.rows.pop();
    newest.map(|row| Ok(TransactionId::time_in(&row.bytes("tx_id")?))).transpose()
}

/// Lists the markers of the transactions that began within `born`, oldest first. It stops once it has more than `limit`.
pub(crate) async fn list_committed(
    tx: &mut dyn SqlExecutor,
    group: &str,
    born: std::ops::Range<UnixMillis>,
    limit: usize,
) -> Result<Vec<CommittedMarker>, DatabaseError> {
    let mut after = TransactionId::lower_bound(born.start).to_vec();
    let before = TransactionId::lower_bound(born.end);
    let mut markers = Vec::new();
    while markers.len() <= limit {
        let query = Query::new(Statement::ListCommittedMarkers).bind("group_id", GroupId::of(group).0);
        let page = query.bind("after", after.as_slice()).bind("before", before.as_slice()).run(tx).await?.rows;
        if page.is_empty() {
            break;
        }
        for row in page {
            after = row.bytes("tx_id")?;
            let topic = row.lossy_text("topic")?;
            // No checkback has ever published a message for a key that is no transaction id.
            let Ok(id) = TransactionId::try_from(&*after) else { continue };
            for keys in row.lossy_text("message_keys")?.split(char::from(KEYS_SEPARATOR)) {
                markers.push(CommittedMarker { id, topic: topic.clone(), keys: keys.to_owned() });
            }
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
    let GroupId(group_id) = GroupId::of(group);
    let mut before = TransactionId::lower_bound(before).to_vec();
    loop {
        let query =
            Query::new(Statement::ListNewestMarkers).bind("before", before.as_slice()).bind("limit", STEP_ROWS as i64);
        let page = query.run(tx).await?.rows;
        if page.is_empty() {
            return Ok(None);
        }
        for row in page {
            before = row.bytes("tx_id")?;
            if row.number("group_id")? == group_id && row.number("state")? == MarkerState::TOMBSTONE.0 {
                if skipped == 0 {
                    return Ok(Some(TransactionId::time_in(&before)));
                }
                skipped -= 1;
            }
        }
    }
}
