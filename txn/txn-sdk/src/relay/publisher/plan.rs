//! Decides which rows of a batch may be sent, what the others wait for, and which rows share a verdict. Pure.

use std::collections::{BTreeMap, BTreeSet};

use mq_client::MAX_PARTS;

use crate::half::order;
use crate::tables::{
    order::OrderRow,
    outbox::{BatchRow, RowState, StoredRow},
};

/// A row with a larger body is sent alone. A broker divides its size limit among the messages of a set.
const MAX_SET_BODY_BYTES: usize = 64 << 10;

/// The destinations that have failed, each with the reason.
pub(super) type UnavailableDestinations = BTreeMap<RowState, String>;

/// A row that gets another state, or another reason.
pub(super) struct StateChange {
    pub(super) row: StoredRow,
    pub(super) state: RowState,
    /// Empty if the row only waits for an earlier one.
    pub(super) error: String,
}

pub(super) struct SendableRow {
    pub(super) stored: StoredRow,
    pub(super) order: OrderRow,
    /// The state in which it waits if it cannot be sent.
    pub(super) destination: RowState,
}

/// The rows that are in neither list keep their state.
#[derive(Default)]
pub(super) struct BatchPlan {
    pub(super) sendable: Vec<SendableRow>,
    pub(super) changes: Vec<StateChange>,
}

/// Returns the state in which a row waits while its destination fails. All rows of an order key have the same destination.
fn destination_of(BatchRow { stored, order, .. }: &BatchRow) -> RowState {
    let topic = &stored.row.topic;
    if stored.row.delay_ms.is_some() {
        // A broker's timers may be off or full while it takes other messages.
        RowState::waiting_for(format_args!("the timers of topic {topic}"))
    } else if order.home.is_empty() {
        RowState::waiting_for(format_args!("topic {topic}"))
    } else {
        let home = String::from_utf8_lossy(&order.home);
        RowState::waiting_for(format_args!("topic {topic} on {}", order::broker_of(&home)))
    }
}

/// Sorts rows that have the same state, and are in the order of their numbers. **A row is sendable only if each earlier row of
/// its order key is gone, or is sendable in this batch.**
pub(super) fn sort_rows(rows: Vec<BatchRow>, unavailable: &UnavailableDestinations, skips_locked: bool) -> BatchPlan {
    let mut plan = BatchPlan::default();
    let mut sendable = BTreeSet::new();
    let mut new_states = BTreeMap::new();
    for row in rows {
        let destination = destination_of(&row);
        let blocker = row.previous.as_ref().filter(|previous| !sendable.contains(&previous.seq));
        let (state, error) = if let Some(previous) = blocker {
            let previous_state = new_states.get(&previous.seq).unwrap_or(&previous.state);
            (state_behind(&row.stored, previous_state, skips_locked), String::new())
        } else if let Some(error) = unavailable.get(&destination)
            && destination != row.stored.state
        {
            (destination, error.clone())
        } else {
            sendable.insert(row.stored.seq);
            plan.sendable.push(SendableRow { stored: row.stored, order: row.order, destination });
            continue;
        };
        if state != row.stored.state {
            new_states.insert(row.stored.seq, state.clone());
            plan.changes.push(StateChange { row: row.stored, state, error });
        }
    }
    plan
}

/// Returns the state of a row that follows one in the state `previous`.
fn state_behind(StoredRow { row, state, .. }: &StoredRow, previous: &RowState, skips_locked: bool) -> RowState {
    let own_key = RowState::blocked_in_key_of(row);
    if *state == own_key {
        return own_key;
    }
    // Both rows are then published by the same pass.
    if previous.is_retried() && previous != state {
        return previous.clone();
    }
    // That row has committed after this pass went by, so the next pass gets both.
    if *previous == RowState::READY && !skips_locked {
        return state.clone();
    }
    own_key
}

/// Divides sendable rows into sets that share a marker and a verdict. A set has one topic and one broker, so a failure concerns all
/// its rows. The sets of an order key are in the order of its rows.
pub(super) fn form_sets<T>(
    rows: Vec<(SendableRow, T)>,
    is_sent_alone: impl Fn(&str) -> bool,
) -> Vec<Vec<(SendableRow, T)>> {
    let mut destinations: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (row, payload) in rows {
        let has_new_key = !row.stored.row.order_key.is_empty() && row.order.home.is_empty();
        destinations.entry((row.destination.clone(), has_new_key)).or_default().push((row, payload));
    }
    let mut sets = Vec::new();
    for ((_, has_new_keys), mut rows) in destinations {
        if has_new_keys {
            // Each set chooses a broker for its new keys. After this, only its first key can have got one from an earlier set.
            rows.sort_by(|(one, _), (other, _)| one.stored.row.order_key.cmp(&other.stored.row.order_key));
        }
        let max_rows = if is_sent_alone(&rows[0].0.stored.row.topic) { 1 } else { MAX_PARTS };
        let is_large = |(row, _): &(SendableRow, T)| row.stored.row.body.len() > MAX_SET_BODY_BYTES;
        let mut set: Vec<(SendableRow, T)> = Vec::new();
        for row in rows {
            if set.first().is_some_and(|first| set.len() == max_rows || is_large(first) || is_large(&row)) {
                sets.push(std::mem::take(&mut set));
            }
            set.push(row);
        }
        sets.push(set);
    }
    sets
}

#[cfg(test)]
mod tests {
    use mq_protocol::ids::UnixMillis;

    use super::*;
    use crate::tables::outbox::{OutboxRow, OutboxSequence, PreviousRow};

    fn state(name: &str) -> RowState {
        match name {
            "ready" => RowState::READY,
            "rejected" => RowState::REJECTED,
            "key" => RowState::blocked_in_key_of(&row(0, "T", "k", "", 1).stored.row),
            _ => RowState::waiting_for(format_args!("topic T")),
        }
    }

    fn row(seq: i64, topic: &str, order_key: &str, home: &str, body_bytes: usize) -> BatchRow {
        let row = OutboxRow {
            id: seq.to_string(),
            created: UnixMillis(1),
            group: String::new(),
            topic: topic.to_owned(),
            body: vec![0; body_bytes].into(),
            tag: String::new(),
            keys: String::new(),
            properties: String::new(),
            delay_ms: None,
            order_key: order_key.to_owned(),
        };
        let stored = StoredRow {
            seq: OutboxSequence(seq),
            raw_id: row.id.clone().into_bytes(),
            row,
            state: RowState::READY,
            last_error: String::new(),
            defect: None,
        };
        BatchRow { stored, order: OrderRow { last_tx_id: Vec::new(), home: home.into() }, previous: None }
    }

    #[test]
    fn row_waits_with_the_previous_row_of_its_key() {
        // The state of the rows 2 and 3, that of row 1, whether the topic has failed, whether rows are locked, and the result.
        for (current, first, has_failed, skips_locked, expected) in [
            ("ready", None, false, false, "sent"),
            ("ready", None, true, false, "topic"),
            ("topic", None, true, true, "sent"),
            ("key", None, false, true, "sent"),
            ("ready", Some("ready"), false, false, "ready"),
            ("ready", Some("ready"), false, true, "key"),
            ("ready", Some("rejected"), false, false, "key"),
            ("ready", Some("rejected"), true, false, "key"),
            ("ready", Some("topic"), false, false, "topic"),
            ("topic", Some("topic"), true, true, "key"),
            ("topic", Some("rejected"), true, true, "key"),
            ("key", Some("topic"), true, true, "key"),
        ] {
            let mut rows = [2, 3].map(|seq| row(seq, "T", "k", "", 1));
            rows.iter_mut().for_each(|row| row.stored.state = state(current));
            rows[0].previous = first.map(|first| PreviousRow { seq: OutboxSequence(1), state: state(first) });
            rows[1].previous = Some(PreviousRow { seq: OutboxSequence(2), state: state(current) });
            let unavailable = BTreeMap::from_iter(has_failed.then(|| (state("topic"), String::new())));
            let plan = sort_rows(rows.into(), &unavailable, skips_locked);
            let found = (plan.sendable.len(), Vec::from_iter(plan.changes.into_iter().map(|change| change.state)));
            let wanted = match expected {
                "sent" => (2, Vec::new()),
                _ if expected == current => (0, Vec::new()),
                _ => (0, vec![state(expected); 2]),
            };
            assert_eq!(found, wanted, "{current} behind {first:?}, {has_failed} {skips_locked}");
        }
    }

    #[test]
    fn set_has_small_rows_for_one_topic_and_broker() {
        const LARGE: usize = MAX_SET_BODY_BYTES + 1;
        // Each row is its topic, its order key, the key's home and the size of its body.
        for (rows, expected) in [
            (vec![("T", "", "", 1), ("U", "", "", 1), ("T", "", "", 1)], vec![vec![0, 2], vec![1]]),
            (vec![("T", "x", "a:0", 1), ("T", "y", "b:0", 1), ("T", "z", "a:1", 1)], vec![vec![0, 2], vec![1]]),
            (
                vec![("T", "y", "", 1), ("T", "x", "", 1), ("T", "y", "", 1), ("T", "", "", 1)],
                vec![vec![3], vec![1, 0, 2]],
            ),
            (
                vec![("T", "x", "a:0", 1), ("T", "x", "a:0", LARGE), ("T", "x", "a:0", 1)],
                vec![vec![0], vec![1], vec![2]],
            ),
            (vec![("ALONE", "", "", 1); 2], vec![vec![0], vec![1]]),
            (vec![("T", "", "", 1); 33], vec![Vec::from_iter(0..32), vec![32]]),
        ] {
            let rows = (0..).zip(rows).map(|(seq, (topic, key, home, bytes))| row(seq, topic, key, home, bytes));
            let sendable = sort_rows(rows.collect(), &BTreeMap::new(), false).sendable;
            let sets = form_sets(sendable.into_iter().zip(0..).collect(), |topic| topic == "ALONE");
            let numbers = |set: Vec<(SendableRow, i64)>| Vec::from_iter(set.into_iter().map(|(_, seq)| seq));
            assert_eq!(Vec::from_iter(sets.into_iter().map(numbers)), expected);
        }
    }
}
