//! The pages of dead letters: the groups that have some, the dead letters of one, and resending and dismissing them.
//!
//! A dead letter stays on disk whatever an operator does. So each queue has a mark below which they are closed, and the
//! overview counts only those from the mark on. A resend moves the mark up to the first letter that still waits.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use axum::Json;
use axum::extract::{Extension, Path, Query};
use mq_admin::{Admin, DeadLetterIdentity, DeadLetterQueue, DeadLetterSummary};
use mq_client::{QueueOffset, ReceivedMessage, property};
use mq_protocol::body::{GroupSummary, MessageQueue, name_matches};
use mq_protocol::topic;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::message_list::{self, QueueRange, TimeRange};
use super::messages::Message;
use super::{ConfirmationBody, GroupPath, SearchQuery};
use crate::console::Console;
use crate::json_body::JsonBody;
use crate::problem::{ApiError, ApiResult, confirmed};
use crate::tables::{ActionResponse, MAX_ROWS, Page, PageQuery};

#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct DeadLetterGroup {
    group: String,
    /// The dead letters that are not closed. A resent dead letter counts until all dead letters before it are resent or dismissed.
    waiting: u64,
    /// The dead letters on disk.
    total: u64,
}

pub(crate) async fn groups(
    Extension(console): Extension<Console>,
    Query(SearchQuery { search }): Query<SearchQuery>,
    Query(paging): Query<PageQuery>,
) -> ApiResult<Page<DeadLetterGroup>> {
    let search = search.unwrap_or_default();
    let mut groups = console.admin.group_summaries(&console.masters().await?).await?;
    groups.retain(|group| group.dead_letters > 0 && name_matches(&group.name, &search));
    groups.sort_by_key(|group| Reverse(group.open_dead_letters));
    let row =
        |of: GroupSummary| DeadLetterGroup { group: of.name, waiting: of.open_dead_letters, total: of.dead_letters };
    Ok(Json(paging.cut(groups, console.lines.admin("group dead").end())?.map(row)))
}

#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct DeadLetterFilter {
    /// With true, closed dead letters are listed too.
    all: Option<bool>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DeadLetter {
    message: Message,
    original_topic: Option<String>,
    /// The handler's last error, if its client sends it.
    error: Option<String>,
    state: DeadLetterState,
}

#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
enum DeadLetterState {
    Waiting,
    Resent,
    /// An operator has resent or dismissed it, and all dead letters before it.
    Closed,
}

pub(crate) async fn list(
    Extension(console): Extension<Console>,
    Path(GroupPath { group }): Path<GroupPath>,
    Query(DeadLetterFilter { all }): Query<DeadLetterFilter>,
    Query(paging): Query<PageQuery>,
) -> ApiResult<Page<DeadLetter>> {
    let admin = &console.admin;
    let queues = admin.dead_letter_queues(&group).await?;
    let range = |of: &DeadLetterQueue| QueueRange {
        queue: of.queue.clone(),
        offsets: if all == Some(true) { of.first.0..of.end.0 } else { of.open.0..of.end.0 },
    };
    let ranges: Vec<QueueRange> = queues.iter().map(range).collect();
    let total = ranges.iter().map(|range| range.offsets.end - range.offsets.start).sum();
    let (dead_letters, next) = message_list::oldest(admin, ranges, TimeRange::default(), &paging, row).await?;
    let line =
        console.lines.admin("message read").argument(&topic::dead_letter_topic(&group)).option("count", paging.limit());
    let command = line.optional("from", dead_letters.first().map(|(first, ..)| first.message.stored_at)).end();
    let mut rows = Vec::new();
    for (row, (queue, offset), dead_letter) in dead_letters {
        let state = if queues.iter().any(|of| of.queue == queue && offset < of.open) {
            DeadLetterState::Closed
        } else if admin.was_resent(&group, &dead_letter).await? {
            DeadLetterState::Resent
        } else {
            DeadLetterState::Waiting
        };
        rows.push(DeadLetter { state, ..row });
    }
    Ok(Json(Page { rows, next, total: Some(total), command }))
}

/// Returns a dead letter's row, and what finds its state. That has no part of the frame, which would keep the body in
/// memory.
fn row(dead_letter: ReceivedMessage) -> (DeadLetter, (MessageQueue, QueueOffset), DeadLetterSummary) {
    let row = DeadLetter {
        message: Message::from(&dead_letter),
        original_topic: dead_letter.original_topic().map(str::to_owned),
        error: dead_letter.property(property::HANDLER_ERROR).map(str::to_owned),
        state: DeadLetterState::Waiting,
    };
    (row, (MessageQueue::clone(&dead_letter.queue), dead_letter.queue_offset), DeadLetterSummary::from(&dead_letter))
}

/// Names the dead letters by `keys`, or has `all` and `confirm`.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ResendRequest {
    /// At most 200 unique keys or business keys.
    keys: Option<Vec<String>>,
    all: Option<bool>,
    /// The group's name.
    confirm: Option<String>,
}

#[derive(Debug, Default, Serialize, JsonSchema)]
pub(crate) struct ResendResponse {
    resent: usize,
    failed: Vec<ResendFailure>,
    /// True if `all` has left dead letters for another request.
    more: bool,
    /// The command that resends the first of them.
    command: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct ResendFailure {
    key: String,
    reason: String,
}

pub(crate) async fn resend(
    Extension(console): Extension<Console>,
    Path(GroupPath { group }): Path<GroupPath>,
    JsonBody(ResendRequest { keys, all, confirm }): JsonBody<ResendRequest>,
) -> ApiResult<ResendResponse> {
    // A message that fails again becomes a new dead letter behind these ends, and stays open.
    let queues = console.admin.dead_letter_queues(&group).await?;
    match (keys, all) {
        (Some(keys), None | Some(false)) if (1..=MAX_ROWS as usize).contains(&keys.len()) => {
            resend_keys(&console, &group, &queues, keys).await.map(Json)
        }
        (None, Some(true)) => {
            confirmed(&confirm.unwrap_or_default(), &group)?;
            resend_open(&console.admin, &group, &queues).await.map(Json)
        }
        _ => Err(ApiError::invalid(format!("give 1 to {MAX_ROWS} `keys`, or `all` with `confirm`"))),
    }
}

async fn resend_keys(
    console: &Console,
    group: &str,
    queues: &[DeadLetterQueue],
    keys: Vec<String>,
) -> Result<ResendResponse, ApiError> {
    let admin = &console.admin;
    let command =
        keys.first().map(|key| console.lines.admin("message resend").argument(group).option("key", key).end());
    let mut failed = Vec::new();
    let mut resent = BTreeSet::new();
    for key in keys.into_iter().collect::<BTreeSet<_>>() {
        match admin.resend(group, &key).await {
            Ok(copies) => resent.extend(copies.iter().map(|copy| DeadLetterIdentity::from(&copy.dead_letter))),
            Err(error) => failed.push(ResendFailure { key, reason: error.to_string() }),
        }
    }
    admin.close_resent(group, queues, &resent).await?;
    Ok(ResendResponse { resent: resent.len(), failed, more: false, command })
}

/// Resends and closes the next open dead letters of each queue. After a failure, the next request skips those that were
/// resent.
async fn resend_open(admin: &Admin, group: &str, queues: &[DeadLetterQueue]) -> Result<ResendResponse, ApiError> {
    let mut outcome = ResendResponse::default();
    for queue in queues {
        let (dead_letters, after) = admin.dead_letter_batch(queue, queue.open).await?;
        let mut waiting = Vec::new();
        for dead_letter in dead_letters {
            if !admin.was_resent(group, &DeadLetterSummary::from(&dead_letter)).await? {
                waiting.push(dead_letter);
            }
        }
        if after > queue.open {
            outcome.resent += admin.resend_dead_letters(group, waiting).await?.len();
            admin.close_dead_letters(&queue.queue, after).await?;
        }
        outcome.more |= after < queue.end;
    }
    Ok(outcome)
}

/// Closes all dead letters of a group without resending them.
pub(crate) async fn dismiss(
    Extension(console): Extension<Console>,
    Path(GroupPath { group }): Path<GroupPath>,
    JsonBody(ConfirmationBody { confirm }): JsonBody<ConfirmationBody>,
) -> ApiResult<ActionResponse> {
    confirmed(&confirm, &group)?;
    let mut closed = 0;
    for queue in console.admin.dead_letter_queues(&group).await? {
        console.admin.close_dead_letters(&queue.queue, queue.end).await?;
        closed += queue.end.0 - queue.open.0;
    }
    let done =
        format!("dead letters of {group} that were dismissed: {closed}. They stay on disk, and can still be resent");
    Ok(Json(ActionResponse { done, command: None }))
}
