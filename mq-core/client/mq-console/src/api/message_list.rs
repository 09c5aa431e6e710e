//! Lists messages: by key, by id, or from the queues of a topic in the order of their store times.

use std::fmt;
use std::ops::ControlFlow;

use axum::Json;
use axum::extract::{Extension, Query};
use futures_util::future::join_all;
use mq_admin::Admin;
use mq_client::{ClientError, Filter, MessageQueue, QueueOffset, ReceivedMessage, UnixMillis};
use mq_protocol::message_id::parse_offset_id;
use mq_protocol::topic;
use schemars::JsonSchema;
use serde::Deserialize;

use super::messages::{self, Message};
use crate::console::Console;
use crate::problem::{ApiError, ApiResult, check_span, none_if_denied};
use crate::tables::{Page, PageQuery, non_empty, unknown_page};

/// A search by id asks about this many topics at once, and ends after the first of them that has the message.
const CONCURRENT_SEARCHES: usize = 32;

#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct MessageFilter {
    #[serde(default, deserialize_with = "non_empty")]
    topic: Option<String>,
    /// One of the messages' KEYS. The newest 32 messages of each broker are found.
    #[serde(default, deserialize_with = "non_empty")]
    key: Option<String>,
    /// An offset id, or a unique key. Without a topic, all topics are searched.
    #[serde(default, deserialize_with = "non_empty")]
    id: Option<String>,
    /// Without `since`, `until` and `offset`, the page has the newest messages, newest first.
    since: Option<i64>,
    until: Option<i64>,
    #[serde(default, deserialize_with = "non_empty")]
    broker: Option<String>,
    queue: Option<u32>,
    /// The first offset in `queue`.
    offset: Option<u64>,
}

/// The position of a message in the order of a list. Many messages may share a store time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct MessageCursor {
    stored_at: i64,
    broker: String,
    log_offset: u64,
}

impl MessageCursor {
    fn from_message(message: &ReceivedMessage) -> Self {
        Self {
            stored_at: message.store_timestamp.0,
            broker: message.queue.broker_name.clone(),
            log_offset: message.log_offset.0,
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.splitn(3, '.');
        Some(Self {
            stored_at: parts.next()?.parse().ok()?,
            log_offset: parts.next()?.parse().ok()?,
            broker: parts.next()?.into(),
        })
    }
}

impl fmt::Display for MessageCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.stored_at, self.log_offset, self.broker)
    }
}

/// A queue, and the offsets in it that a list may show.
pub(super) struct QueueRange {
    pub(super) queue: MessageQueue,
    pub(super) offsets: std::ops::Range<u64>,
}

/// The times that a list shows.
#[derive(Clone, Copy, Debug, Default)]
struct TimeRange {
    since: Option<i64>,
    until: Option<i64>,
}

pub(crate) async fn list(
    Extension(console): Extension<Console>,
    Query(filter): Query<MessageFilter>,
    Query(paging): Query<PageQuery>,
) -> ApiResult<Page<Message>> {
    check_span(filter.since, filter.until)?;
    let lines = &console.lines;
    let (found, command) = match (&filter.topic, &filter.key, &filter.id) {
        (None, _, Some(id)) => Box::pin(find_in_any_topic(&console, id)).await?,
        (Some(topic), _, Some(id)) => {
            let line = lines.admin("message get").argument(id);
            let found = console.admin.messages_by_key(topic, id, true).await?;
            // Both kinds of id look alike.
            let may_be_offset_id = found.is_empty() && parse_offset_id(id).is_some();
            match if may_be_offset_id { messages::find(&console, id).await? } else { None } {
                Some(message) => (vec![message], line.end()),
                None => (found, line.option("topic", topic).end()),
            }
        }
        (Some(topic), Some(key), None) => {
            let command = lines.admin("message query").argument(topic).argument(key).end();
            (console.admin.messages_by_key(topic, key, false).await?, command)
        }
        (Some(topic), None, None) => return list_topic(&console, topic, &filter, &paging).await.map(Json),
        (None, _, None) => return Err(ApiError::invalid("name a topic, or the id of a message")),
    };
    Ok(Json(paging.cut(found.iter().map(Message::from).collect(), command)?))
}

/// Returns the messages with this id in the topics that the user may search, and the command that shows them.
async fn find_in_any_topic(console: &Console, id: &str) -> Result<(Vec<ReceivedMessage>, String), ApiError> {
    // Both kinds of id look alike.
    if parse_offset_id(id).is_some()
        && let Some(message) = messages::find(console, id).await?
    {
        return Ok((vec![message], console.lines.admin("message get").argument(id).end()));
    }
    let topics = console.admin.user_topics().await?;
    // A delayed message reaches its topic only when it is due.
    let waiting = [topic::TIMER.to_owned(), topic::SCHEDULE.to_owned()];
    let mut found = Vec::new();
    for some in topics.chunks(CONCURRENT_SEARCHES).chain([waiting.as_slice()]) {
        let mut searches = Vec::new();
        for topic in some {
            searches.push(console.admin.messages_by_key(topic, id, true));
        }
        for result in join_all(searches).await {
            found.extend(none_if_denied(result)?.unwrap_or_default());
        }
        if !found.is_empty() {
            break;
        }
    }
    Ok((found, console.lines.mq("explain").argument(id).end()))
}

async fn list_topic(
    console: &Console,
    topic: &str,
    filter: &MessageFilter,
    paging: &PageQuery,
) -> Result<Page<Message>, ApiError> {
    let MessageFilter { since, until, broker, queue, offset, .. } = filter;
    if offset.is_some() && (queue.is_none() || since.is_some()) {
        return Err(ApiError::invalid("`offset` needs `queue`, and cannot be combined with `since`"));
    }
    let mut ranges = Vec::new();
    for (key, offsets) in console.admin.topic_stats(topic).await?.offset_table {
        if broker.as_ref().is_none_or(|name| key.0.broker_name == *name) && queue.is_none_or(|id| key.0.queue_id == id)
        {
            ranges.push(QueueRange {
                queue: key.0,
                offsets: offsets.min_offset.max(offset.unwrap_or(0))..offsets.max_offset,
            });
        }
    }
    let line = console
        .lines
        .admin("message read")
        .argument(topic)
        .optional("broker", broker.as_ref())
        .optional("queue", *queue);
    let line = line.option("count", paging.limit());
    if (since, until, offset) == (&None, &None, &None) {
        let rows = newest(&console.admin, ranges, paging.limit()).await?;
        let command = line.time_bound("from", rows.last().map(|oldest| oldest.stored_at)).end();
        return Ok(Page { rows, next: None, total: None, command });
    }
    let span = TimeRange { since: *since, until: *until };
    let (rows, next) = oldest(&console.admin, ranges, span, paging).await?;
    let command = line.optional("offset", *offset).time_bound("from", *since).time_bound("until", *until).end();
    Ok(Page { rows, next, total: None, command })
}

async fn newest(admin: &Admin, ranges: Vec<QueueRange>, limit: u32) -> Result<Vec<Message>, ClientError> {
    let mut found = Vec::new();
    for QueueRange { queue, offsets } in ranges {
        let offsets = offsets.start.max(offsets.end.saturating_sub(limit.into()))..offsets.end;
        let keep = |message: ReceivedMessage| {
            found.push((MessageCursor::from_message(&message), Message::from(&message)));
            ControlFlow::Continue(())
        };
        scan(admin, QueueRange { queue, offsets }, limit, keep).await?;
        found.sort_by(|(one, _), (other, _)| other.cmp(one));
        found.truncate(limit as usize);
    }
    Ok(found.into_iter().map(|(_, message)| message).collect())
}

/// Returns a page of the messages of these queues, oldest first, and its `next`.
async fn oldest(
    admin: &Admin,
    ranges: Vec<QueueRange>,
    span: TimeRange,
    paging: &PageQuery,
) -> Result<(Vec<Message>, Option<String>), ApiError> {
    let after = paging.from.as_deref().map(|from| MessageCursor::parse(from).ok_or_else(unknown_page)).transpose()?;
    let since = span.since.max(after.as_ref().map(|after| after.stored_at));
    let limit = paging.limit() as usize;
    let mut found = Vec::new();
    for mut range in ranges {
        if let Some(since) = since
            && !range.offsets.is_empty()
        {
            range.offsets.start = range.offsets.start.max(admin.offset_at(&range.queue, UnixMillis(since)).await?.0);
        }
        // One message more than the limit shows that there is a next page.
        let enough = found.len() + limit + 1;
        let keep = |message: ReceivedMessage| {
            let cursor = MessageCursor::from_message(&message);
            if span.until.is_some_and(|until| cursor.stored_at > until) {
                return ControlFlow::Break(());
            }
            if since.is_none_or(|since| cursor.stored_at >= since) && after.as_ref().is_none_or(|after| cursor > *after)
            {
                found.push((cursor, Message::from(&message)));
            }
            if found.len() < enough { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        scan(admin, range, paging.limit() + 1, keep).await?;
        found.sort_by(|(one, _), (other, _)| one.cmp(other));
        found.truncate(limit + 1);
    }
    let next = (found.len() > limit).then(|| found[limit - 1].0.to_string());
    Ok((found.into_iter().take(limit).map(|(_, row)| row).collect(), next))
}

/// Shows `each` the messages of a range until it breaks. Messages that arrive meanwhile are left out.
pub(super) async fn scan(
    admin: &Admin,
    QueueRange { queue, offsets }: QueueRange,
    expected: u32,
    mut each: impl FnMut(ReceivedMessage) -> ControlFlow<()>,
) -> Result<(), ClientError> {
    if offsets.is_empty() {
        return Ok(());
    }
    let within = |message: ReceivedMessage| {
        let offset = message.queue_offset.0;
        if offset < offsets.end {
            each(message)?;
        }
        if offset + 1 < offsets.end { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    admin.scan(&queue, QueueOffset(offsets.start), &Filter::all(), expected, within).await
}
