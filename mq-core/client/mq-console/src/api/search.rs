//! Searches a topic by tag, property and body, and follows its new messages. The page keeps the cursor, so the console
//! keeps nothing between two requests.

use axum::Json;
use axum::extract::{Extension, Path, Query};
use mq_admin::{MessageFilter, MessageSearch, SearchCursor};
use mq_client::UnixMillis;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::TopicPath;
use super::messages::Message;
use crate::console::Console;
use crate::problem::{ApiError, ApiResult, check_span};
use crate::tables::{PageQuery, non_empty, unknown_page};

/// Limit of the messages that one request compares with its filter. It keeps a search for something rare from occupying a broker.
const MAX_SCANNED: usize = 10_000;

#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct MessageSearchQuery {
    /// One tag, or several joined by `||`.
    #[serde(default, deserialize_with = "non_empty")]
    tags: Option<String>,
    /// `NAME=VALUE`, or `NAME` for any value.
    #[serde(default, deserialize_with = "non_empty")]
    property: Option<String>,
    /// A part of the body. The case matters.
    #[serde(default, deserialize_with = "non_empty")]
    body: Option<String>,
    since: Option<i64>,
    until: Option<i64>,
    /// Begin after the newest message. Every page then has a `next`.
    tail: Option<bool>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct MessageSearchPage {
    /// The oldest comes first. A page may be empty although it has a `next`.
    rows: Vec<Message>,
    /// The value of `from` for the next page.
    next: Option<String>,
    /// False if a limit has ended the page before the last message.
    is_complete: bool,
    /// The number of messages that were compared with the filter.
    scanned: usize,
    /// The store time of the last of them.
    scanned_until: Option<i64>,
    command: String,
}

pub(crate) async fn search(
    Extension(console): Extension<Console>,
    Path(TopicPath { topic }): Path<TopicPath>,
    Query(query): Query<MessageSearchQuery>,
    Query(paging): Query<PageQuery>,
) -> ApiResult<MessageSearchPage> {
    let MessageSearchQuery { tags, property, body, since, until, tail } = query;
    check_span(since, until)?;
    let is_tail = tail == Some(true);
    if is_tail && since.or(until).is_some() {
        return Err(ApiError::invalid("`tail` cannot be combined with `since` or `until`"));
    }
    let line = console
        .lines
        .admin("message read")
        .argument(&topic)
        .optional("tags", tags.as_ref())
        .optional("property", property.as_ref())
        .optional("body", body.as_ref())
        .time_bound("from", since)
        .time_bound("until", until)
        .optional("count", (!is_tail).then_some(paging.limit()));
    let command = if is_tail { line.flag("watch").end() } else { line.end() };
    let cursor = match paging.from.as_deref() {
        Some(from) => SearchCursor::parse(from).ok_or_else(unknown_page)?,
        None if is_tail => console.admin.cursor_at_end(&topic).await?,
        None => SearchCursor::since(UnixMillis(since.unwrap_or(0))),
    };
    let search = MessageSearch {
        topic,
        filter: MessageFilter { tags, property, body },
        until: until.map(UnixMillis),
        max_matches: paging.limit() as usize,
        max_scanned: MAX_SCANNED,
    };
    let page = console.admin.search(&search, cursor, |message| Message::from(&message)).await?;
    Ok(Json(MessageSearchPage {
        rows: page.rows,
        next: (is_tail || !page.is_complete).then(|| page.cursor.to_string()),
        is_complete: page.is_complete,
        scanned: page.scanned,
        scanned_until: page.scanned_until.map(|at| at.0),
        command,
    }))
}
