//! Lists dead letters, and counts them by their errors.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use mq_protocol::dead_letter::{
    DeadLetterErrorGroup, DeadLetterErrorSummary, DeadLetterId, DeadLetterListRequest, DeadLetterPage, DeadLetterRow,
    DeadLetterSelection, DeadLetterState, MAX_LISTED_DEAD_LETTERS, error_pattern,
};
use mq_protocol::ids::UnixMillis;
use mq_protocol::message_id::offset_id;
use mq_protocol::properties::name;
use mq_protocol::record::StoredMessage;
use mq_protocol::topic::dead_letter_topic;

use super::with_letters;
use crate::broker::Target;
use crate::broker::dead_letters::{MAX_SCANNED_LETTERS, original_topic, unique_key};
use crate::peers::connection::Connection;
use crate::service::completion::ready;
use crate::service::{Operation, PendingResult, Service};

impl Service {
    /// Returns the next page of a group's dead letters, without their bodies.
    pub fn list_dead_letters(
        &self,
        from: &Connection,
        request: DeadLetterListRequest,
    ) -> PendingResult<'_, DeadLetterPage> {
        let DeadLetterListRequest { selection, limit } = request;
        let limit = (limit as usize).clamp(1, MAX_LISTED_DEAD_LETTERS);
        let topic = dead_letter_topic(&selection.group);
        self.begin(from, Operation::ReadDeadLetters, [Target::Topic(&topic)]).run(|broker| {
            with_letters(broker, selection, limit, |broker, scan, letters| {
                let selected = |stored: &StoredMessage| Some(row(stored, scan.selected_state(broker, stored)?));
                let rows = letters.iter().filter_map(selected).collect();
                ready(DeadLetterPage { rows, rest: scan.rest })
            })
        })
    }

    /// Counts the next dead letters of a selection by their errors.
    pub fn summarize_dead_letters(
        &self,
        from: &Connection,
        selection: DeadLetterSelection,
    ) -> PendingResult<'_, DeadLetterErrorSummary> {
        let topic = dead_letter_topic(&selection.group);
        self.begin(from, Operation::ReadDeadLetters, [Target::Topic(&topic)]).run(|broker| {
            with_letters(broker, selection, MAX_SCANNED_LETTERS, |broker, scan, letters| {
                let errors = match &scan.damage {
                    Some(damage) if !scan.reads_messages() => vec![unreadable(damage, broker.clock.now())],
                    _ => by_error(&letters),
                };
                ready(DeadLetterErrorSummary { errors, start: scan.start, rest: scan.rest })
            })
        })
    }
}

fn row(stored: &StoredMessage, state: DeadLetterState) -> DeadLetterRow {
    let message = &stored.message;
    let keys = message.property(name::KEYS).unwrap_or_default().split(' ');
    DeadLetterRow {
        id: DeadLetterId { queue: message.queue_id, offset: stored.queue_offset },
        state,
        log_offset: stored.log_offset,
        offset_message_id: offset_id(message.store_host, stored.log_offset),
        unique_key: unique_key(stored).into_owned(),
        topic: original_topic(message).map(str::to_owned),
        tag: message.property(name::TAGS).map(str::to_owned),
        keys: keys.filter(|key| !key.is_empty()).map(str::to_owned).collect(),
        error: message.property(name::HANDLER_ERROR).map(str::to_owned),
        reconsume_times: message.reconsume_times,
        born_at: message.born_timestamp,
        stored_at: stored.store_timestamp,
        body_bytes: message.body.len() as u64,
    }
}

/// A dead letter that cannot be read is counted, so that an operator can dismiss it.
fn unreadable(damage: &str, now: UnixMillis) -> DeadLetterErrorGroup {
    let (pattern, example) = (error_pattern(damage), damage.to_owned());
    DeadLetterErrorGroup { pattern, example, count: 1, oldest: now, newest: now, topics: Vec::new() }
}

fn by_error(letters: &[StoredMessage]) -> Vec<DeadLetterErrorGroup> {
    let mut groups: BTreeMap<String, DeadLetterErrorGroup> = BTreeMap::new();
    for stored in letters {
        let error = stored.message.property(name::HANDLER_ERROR).unwrap_or_default();
        let one = DeadLetterErrorGroup {
            pattern: error_pattern(error),
            example: error.to_owned(),
            count: 1,
            oldest: stored.store_timestamp,
            newest: stored.store_timestamp,
            topics: original_topic(&stored.message).map(str::to_owned).into_iter().collect(),
        };
        match groups.entry(one.pattern.clone()) {
            Entry::Occupied(mut known) => known.get_mut().merge(one),
            Entry::Vacant(free) => _ = free.insert(one),
        }
    }
    groups.into_values().collect()
}
