//! Serves the requests about dead letters for Apache's broker, which keeps no state for them.
//!
//! The offset of `TOOLS_CONSUMER` in a queue of dead letters says where the open ones begin, and those below it count as
//! dismissed. So a dead letter is closed only together with all earlier ones.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use mq_client::{ClientError, Filter, Message, Producer, QueueOffset, ReceivedMessage, property};
use mq_protocol::body::MessageQueue;
use mq_protocol::codes::response;
use mq_protocol::dead_letter::{
    DeadLetterChange, DeadLetterCursor, DeadLetterErrorGroup, DeadLetterErrorSummary, DeadLetterFilter,
    DeadLetterListRequest, DeadLetterPage, DeadLetterRow, DeadLetterSelection, DeadLetterSpan, DeadLetterState,
    error_pattern,
};
use mq_protocol::fingerprint::MessageContentHash;
use mq_protocol::ids::QueueId;
use mq_protocol::topic;

use super::id_of;
use crate::{Admin, Master};

/// The producer group of the copies.
const GROUP: &str = "mq-admin";
/// A batch ends once it has this many dead letters, or once their bodies have `MAX_BATCH_BYTES`.
const MAX_BATCH_LETTERS: u32 = 200;
const MAX_BATCH_BYTES: usize = 4 << 20;

/// Properties that a copy must not keep: retry counts and past delays.
const DROPPED_PROPERTIES: [&str; 10] = [
    property::RECONSUME_TIME,
    property::MAX_RECONSUME_TIMES,
    property::DELAY,
    property::REAL_TOPIC,
    property::REAL_QUEUE_ID,
    property::HANDLER_ERROR,
    property::NEXT_TRY_MS,
    property::DLQ_ORIGIN_TOPIC,
    property::DLQ_ORIGIN_MESSAGE_ID,
    property::TRANSACTION_PREPARED,
];

/// One queue of a group's dead letters.
pub(crate) struct DeadLetterQueue {
    queue: MessageQueue,
    /// The oldest dead letter on disk.
    pub(crate) first: QueueOffset,
    /// The oldest open dead letter, or `end`.
    pub(crate) open: QueueOffset,
    pub(crate) end: QueueOffset,
}

/// The selected dead letters between two cursors, all from one queue.
struct Batch {
    start: DeadLetterCursor,
    rest: DeadLetterCursor,
    queue: Option<DeadLetterQueue>,
    letters: Vec<(DeadLetterRow, ReceivedMessage)>,
}

impl Admin {
    /// Returns the queues of a group's dead letters on one broker. A group that never had one has none.
    pub(crate) async fn dead_letter_queues(
        &self,
        master: &Master,
        group: &str,
    ) -> Result<Vec<DeadLetterQueue>, ClientError> {
        let stats = match self.topic_stats(&topic::dead_letter_topic(group)).await {
            Err(ClientError::Call(error)) if error.code() == Some(response::TOPIC_NOT_EXIST) => return Ok(Vec::new()),
            stats => stats?,
        };
        let mut queues = Vec::new();
        for (queue, offsets) in stats.offset_table {
            if queue.0.broker_name != master.name {
                continue;
            }
            let first = QueueOffset(offsets.min_offset);
            let end = QueueOffset(offsets.max_offset);
            let closed = match self.client().committed(topic::TOOLS_GROUP, &queue.0).await {
                // The name servers do not know a new topic yet, so nobody has closed its letters.
                Err(ClientError::Route(_)) => None,
                closed => closed?,
            };
            let open = closed.unwrap_or(first).max(first).min(end);
            queues.push(DeadLetterQueue { queue: queue.0, first, open, end });
        }
        Ok(queues)
    }
}

pub(super) async fn list(
    admin: &Admin,
    master: &Master,
    request: &DeadLetterListRequest,
) -> Result<DeadLetterPage, ClientError> {
    let batch = read_batch(admin, master, &request.selection, request.limit).await?;
    Ok(DeadLetterPage { rows: batch.letters.into_iter().map(|(row, _)| row).collect(), rest: batch.rest })
}

/// Returns a group for each dead letter, because the caller merges them anyway.
pub(super) async fn summarize(
    admin: &Admin,
    master: &Master,
    selection: &DeadLetterSelection,
) -> Result<DeadLetterErrorSummary, ClientError> {
    let Batch { start, rest, letters, .. } = read_batch(admin, master, selection, MAX_BATCH_LETTERS).await?;
    let errors = letters.into_iter().map(|(row, _)| {
        let example = row.error.unwrap_or_default();
        DeadLetterErrorGroup {
            pattern: error_pattern(&example),
            example,
            count: 1,
            oldest: row.stored_at,
            newest: row.stored_at,
            topics: row.topic.into_iter().collect(),
        }
    });
    Ok(DeadLetterErrorSummary { errors: errors.collect(), start, rest })
}

pub(super) async fn dismiss(
    admin: &Admin,
    master: &Master,
    selection: &DeadLetterSelection,
) -> Result<DeadLetterChange, ClientError> {
    let batch = read_batch(admin, master, selection, MAX_BATCH_LETTERS).await?;
    let changed = close(admin, &batch).await?;
    let failed = batch.letters.len() as u64 - changed;
    let why = format!("{} is Apache's broker, which closes a dead letter only with all earlier ones", master.name);
    Ok(DeadLetterChange { changed, copies: 0, failed, failure: (failed > 0).then_some(why), rest: batch.rest })
}

/// Sends copies to the group's retry topic, and stops at the first failure. Dead letters of one message share a copy.
pub(super) async fn resend(
    admin: &Admin,
    master: &Master,
    selection: &DeadLetterSelection,
) -> Result<DeadLetterChange, ClientError> {
    let mut batch = read_batch(admin, master, selection, MAX_BATCH_LETTERS).await?;
    let producer = Producer::builder("").client(admin.client().clone()).group(GROUP);
    let producer = producer.send_timeout(admin.0.request_timeout()).build().await?;
    let mut change = DeadLetterChange { rest: batch.rest.clone(), ..DeadLetterChange::default() };
    let mut sent = BTreeSet::new();
    for (row, dead_letter) in &batch.letters {
        let Some(original) = row.topic.as_deref() else {
            change.failure = Some(format!("{} has no property with its original topic", row.unique_key));
            break;
        };
        if sent.insert((original, &row.unique_key, content_hash(dead_letter))) {
            if let Err(error) = Box::pin(producer.send(copy(&selection.group, original, dead_letter))).await {
                change.failure = Some(error.to_string());
                break;
            }
            change.copies += 1;
        }
        change.changed += 1;
    }
    producer.close().await;
    change.failed = batch.letters.len() as u64 - change.changed;
    batch.letters.truncate(change.changed as usize);
    close(admin, &batch).await?;
    Ok(change)
}

async fn read_batch(
    admin: &Admin,
    master: &Master,
    selection: &DeadLetterSelection,
    limit: u32,
) -> Result<Batch, ClientError> {
    let filter = &selection.filter;
    let mut queues = admin.dead_letter_queues(master, &selection.group).await?;
    let wants_closed = filter.states.contains(&DeadLetterState::Dismissed);
    let whole = |of: &DeadLetterQueue| DeadLetterSpan {
        queue: QueueId(of.queue.queue_id),
        from: if wants_closed { of.first } else { of.open },
        until: of.end,
    };
    let start = match &selection.cursor {
        Some(cursor) => cursor.clone(),
        None => DeadLetterCursor { spans: queues.iter().map(whole).collect() },
    };
    let mut rest = start.clone();
    let mut letters = Vec::new();
    let Some(span) = rest.spans.iter_mut().find(|span| span.from < span.until) else {
        return Ok(Batch { start, rest, queue: None, letters });
    };
    let DeadLetterSpan { queue: queue_id, from, until } = *span;
    queues.retain(|of| of.queue.queue_id == queue_id.0);
    let queue = queues.pop();
    let mut next = until;
    if let Some(queue) = &queue {
        let mut bytes = 0;
        let keep = |dead_letter: ReceivedMessage| {
            let is_full = letters.len() >= limit.min(MAX_BATCH_LETTERS) as usize || bytes >= MAX_BATCH_BYTES;
            if is_full || dead_letter.queue_offset >= until {
                next = dead_letter.queue_offset.min(until);
                return ControlFlow::Break(());
            }
            let row = row(&dead_letter, queue.open);
            if (wants_closed || row.state == DeadLetterState::Open) && is_selected(&row, filter) {
                bytes += dead_letter.body.len();
                letters.push((row, dead_letter));
            }
            ControlFlow::Continue(())
        };
        admin.scan(&queue.queue, from, &Filter::all(), MAX_BATCH_LETTERS, keep).await?;
    }
    span.from = next;
    Ok(Batch { start, rest, queue, letters })
}

/// Closes the dead letters of a batch that have no other open one before them, and returns their number.
async fn close(admin: &Admin, batch: &Batch) -> Result<u64, ClientError> {
    let Some(queue) = &batch.queue else { return Ok(0) };
    let mut until = queue.open;
    for (row, _) in &batch.letters {
        if row.id.offset == until {
            until = until.plus(1);
        }
    }
    if until > queue.open {
        admin.0.commit(topic::TOOLS_GROUP, &queue.queue, until).await?;
    }
    Ok(until.0 - queue.open.0)
}

fn row(dead_letter: &ReceivedMessage, open: QueueOffset) -> DeadLetterRow {
    DeadLetterRow {
        id: id_of(dead_letter),
        state: if dead_letter.queue_offset < open { DeadLetterState::Dismissed } else { DeadLetterState::Open },
        log_offset: dead_letter.log_offset,
        offset_message_id: dead_letter.offset_message_id.to_string(),
        unique_key: dead_letter.message_id.to_string(),
        topic: dead_letter.original_topic().map(str::to_owned),
        tag: dead_letter.tags().map(str::to_owned),
        keys: dead_letter.keys().map(str::to_owned).collect(),
        error: dead_letter.property(property::HANDLER_ERROR).map(str::to_owned),
        reconsume_times: dead_letter.reconsume_times,
        born_at: dead_letter.born_timestamp,
        stored_at: dead_letter.store_timestamp,
        body_bytes: dead_letter.body.len() as u64,
    }
}

/// Applies all conditions but the state.
fn is_selected(row: &DeadLetterRow, filter: &DeadLetterFilter) -> bool {
    let has_error = |error: &str| error_pattern(error) == error_pattern(row.error.as_deref().unwrap_or_default());
    filter.error.as_deref().is_none_or(has_error)
        && filter.key.as_ref().is_none_or(|key| row.unique_key == *key || row.keys.contains(key))
        && (filter.topic.is_none() || filter.topic == row.topic)
        && filter.from.is_none_or(|from| row.stored_at >= from)
        && filter.to.is_none_or(|to| row.stored_at <= to)
        && filter.ids.as_ref().is_none_or(|ids| ids.contains(&row.id))
}

/// Covers all user properties, because dead letters with the same hash and id are resent only once.
fn content_hash(dead_letter: &ReceivedMessage) -> MessageContentHash {
    let properties = dead_letter.properties.iter().map(|(name, value)| (&**name, &**value));
    MessageContentHash::new(properties, &dead_letter.body)
}

/// A copy keeps its unique key and born time, so that an inbox recognises it.
fn copy(group: &str, original_topic: &str, dead_letter: &ReceivedMessage) -> Message {
    let copy = Message::new(topic::retry_topic(group), dead_letter.body.clone()).flag(dead_letter.flag);
    let kept = dead_letter.properties.iter().filter(|(name, _)| !DROPPED_PROPERTIES.contains(&&***name));
    let copy = kept.fold(copy, |copy, (name, value)| copy.property(name.clone(), value.clone()));
    copy.born_at(dead_letter.born_timestamp).property(property::RETRY_TOPIC, original_topic)
}
