//! Finds the dead letters that a filter selects, one bounded step at a time.

use std::ops::Range;

use mq_protocol::dead_letter::{
    DeadLetterCursor, DeadLetterFilter, DeadLetterSelection, DeadLetterSpan, DeadLetterState, MAX_LISTED_DEAD_LETTERS,
    error_pattern,
};
use mq_protocol::ids::{QueueId, QueueOffset};
use mq_protocol::properties::name;
use mq_protocol::record::StoredMessage;
use mq_protocol::topic;
use rangemap::RangeSet;

use super::batch::{MessageBatch, RangeRead};
use super::copies::{original_topic, unique_key};
use crate::broker::Broker;
use crate::error::{BrokerError, ErrorKind};

/// Limit of the dead letters that one step reads. They share the fixed costs of a request, such as its syncs.
pub(crate) const MAX_SCANNED_LETTERS: usize = 2048;

/// A step reads from the first span of the cursor.
pub(crate) struct DeadLetterScan {
    pub(crate) group: String,
    /// It has at least one state, and its error is a pattern.
    pub(crate) filter: DeadLetterFilter,
    pub(crate) start: DeadLetterCursor,
    /// It has no empty span.
    pub(crate) rest: DeadLetterCursor,
    /// Why this step has left out a dead letter that it could not read.
    pub(crate) damage: Option<String>,
}

impl DeadLetterScan {
    pub(crate) fn new(broker: &Broker, selection: DeadLetterSelection) -> Result<Self, BrokerError> {
        let DeadLetterSelection { group, mut filter, cursor } = selection;
        topic::check_group(&group)?;
        let ids = filter.ids.as_ref().map_or(0, Vec::len);
        if ids > MAX_LISTED_DEAD_LETTERS {
            let message =
                format!("the filter has {ids} ids, the limit is {MAX_LISTED_DEAD_LETTERS}; send them in parts");
            return Err(BrokerError::new(ErrorKind::InvalidArgument, message));
        }
        if filter.states.is_empty() {
            filter.states.push(DeadLetterState::Open);
        }
        filter.error = filter.error.as_deref().map(error_pattern);
        let mut start = match cursor {
            Some(cursor) => cursor,
            None => whole_topic(broker, &topic::dead_letter_topic(&group))?,
        };
        start.spans.retain(|span| span.from < span.until);
        Ok(Self { group, filter, rest: start.clone(), start, damage: None })
    }

    /// Returns true if the states and ids alone do not tell what the filter selects.
    pub(crate) fn reads_messages(&self) -> bool {
        let DeadLetterFilter { states: _, ids: _, error, key, topic, from, to } = &self.filter;
        error.is_some() || key.is_some() || topic.is_some() || from.is_some() || to.is_some()
    }

    /// Returns the read of the next step. Its ranges are all of the first span that have the filter's states and ids.
    pub(crate) fn next_read(&self, broker: &Broker, limit: usize) -> Result<RangeRead, BrokerError> {
        let topic = topic::dead_letter_topic(&self.group);
        let DeadLetterSpan { queue, from, until } = self.rest.spans.first().copied().unwrap_or_default();
        let mut ranges = Vec::new();
        if from < until {
            let bounds = broker.log.queue_bounds(&topic, queue)?;
            ranges = self.candidates(broker, queue, &(from.max(bounds.min)..until.min(bounds.max)));
        }
        let max_messages = if self.reads_messages() { MAX_SCANNED_LETTERS } else { limit };
        Ok(RangeRead { topic, queue, ranges, max_messages })
    }

    fn candidates(&self, broker: &Broker, queue: QueueId, bounds: &Range<QueueOffset>) -> Vec<Range<QueueOffset>> {
        let by_state = broker.dead_letters.select(&self.group, queue, &self.filter.states, bounds);
        let Some(ids) = &self.filter.ids else { return Vec::from_iter(by_state) };
        let named = ids.iter().filter(|id| id.queue == queue && by_state.contains(&id.offset));
        Vec::from_iter(named.map(|id| id.offset..id.offset.plus(1)).collect::<RangeSet<_>>())
    }

    /// Ends a step. Returns at most `limit` selected dead letters, which are all in one queue.
    pub(crate) fn take(&mut self, batch: MessageBatch, limit: usize) -> Vec<StoredMessage> {
        let mut selected = batch.messages.into_iter().filter(|stored| matches(&self.filter, stored));
        let taken = selected.by_ref().take(limit).collect();
        let next = selected.next().map(|stored| stored.queue_offset).or(batch.next);
        self.advance(next);
        taken
    }

    /// Ends a step behind a dead letter that cannot be read, so that it keeps nobody from the others.
    pub(crate) fn step_over(&mut self, offset: QueueOffset, error: &BrokerError) {
        self.damage = Some(error.to_string());
        self.advance(Some(offset.plus(1)));
    }

    /// Continues the first span at `next`. `None` ends it.
    pub(crate) fn advance(&mut self, next: Option<QueueOffset>) {
        if let Some(span) = self.rest.spans.first_mut() {
            span.from = next.unwrap_or(span.until);
        }
        self.rest.spans.retain(|span| span.from < span.until);
    }

    /// Returns the state of a dead letter if the filter still selects it. An operator may have changed it since the read.
    pub(crate) fn selected_state(&self, broker: &Broker, stored: &StoredMessage) -> Option<DeadLetterState> {
        let state = broker.dead_letters.state(&self.group, stored.message.queue_id, stored.queue_offset);
        self.filter.states.contains(&state).then_some(state)
    }
}

fn whole_topic(broker: &Broker, topic: &str) -> Result<DeadLetterCursor, BrokerError> {
    let mut spans = Vec::new();
    for queue in broker.read_queues(topic) {
        let bounds = broker.log.queue_bounds(topic, queue)?;
        spans.push(DeadLetterSpan { queue, from: bounds.min, until: bounds.max });
    }
    Ok(DeadLetterCursor { spans })
}

fn matches(filter: &DeadLetterFilter, stored: &StoredMessage) -> bool {
    let message = &stored.message;
    let has_key = |wanted: &str| {
        unique_key(stored) == wanted
            || message.property(name::KEYS).is_some_and(|keys| keys.split(' ').any(|key| key == wanted))
    };
    let has_error = |pattern: &str| error_pattern(message.property(name::HANDLER_ERROR).unwrap_or_default()) == pattern;
    filter.from.is_none_or(|from| from <= stored.store_timestamp)
        && filter.to.is_none_or(|to| stored.store_timestamp <= to)
        && filter.topic.as_deref().is_none_or(|topic| original_topic(message) == Some(topic))
        && filter.key.as_deref().is_none_or(has_key)
        && filter.error.as_deref().is_none_or(has_error)
}
