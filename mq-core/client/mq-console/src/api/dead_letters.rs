//! The pages of dead letters: the groups that have some, those of one group one by one and by error, and resending and
//! dismissing them. The brokers keep the states and do the work.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::{Extension, Path, Query};
use mq_admin::{DeadLetterAction, DeadLetterOutcome, DeadLetterScan};
use mq_client::UnixMillis;
use mq_protocol::body::{GroupSummary, name_matches};
use mq_protocol::dead_letter::{DeadLetterErrorGroup, DeadLetterFilter, DeadLetterState};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::messages::Message;
use super::{GroupPath, SearchQuery};
use crate::command_lines::CommandLine;
use crate::console::Console;
use crate::json_body::JsonBody;
use crate::problem::{ApiError, ApiResult, check_span, confirmed};
use crate::tables::{MAX_ROWS, Page, PageQuery, Table, non_empty, unknown_page};

/// A change responds after this time, so that its page can show the progress.
const CHANGE_SLICE: Duration = Duration::from_millis(500);

#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct DeadLetterGroup {
    group: String,
    /// The dead letters that are neither resent nor dismissed.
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
pub(crate) struct DeadLetterConditions {
    /// An error, whose numbers and ids are ignored. An empty text selects those without an error.
    error: Option<String>,
    /// One of a message's KEYS, or its unique key.
    #[serde(default, deserialize_with = "non_empty")]
    key: Option<String>,
    /// The topic from which the group has consumed the message.
    #[serde(default, deserialize_with = "non_empty")]
    topic: Option<String>,
    since: Option<i64>,
    until: Option<i64>,
}

impl DeadLetterConditions {
    /// Begins a scan of the dead letters in these states. `from` is a value of [`position`].
    async fn scan<'c>(
        &self,
        console: &'c Console,
        group: &str,
        states: &[DeadLetterState],
        from: Option<&str>,
    ) -> Result<DeadLetterScan<'c>, ApiError> {
        check_span(self.since, self.until)?;
        let filter = DeadLetterFilter {
            states: states.to_vec(),
            error: self.error.clone(),
            key: self.key.clone(),
            topic: self.topic.clone(),
            from: self.since.map(UnixMillis),
            to: self.until.map(UnixMillis),
            ids: None,
        };
        let mut scan = console.admin.dead_letters(group, filter).await?;
        if let Some(from) = from {
            let json = hex::decode(from).map_err(|_| unknown_page())?;
            scan.continue_at(serde_json::from_slice(&json).map_err(|_| unknown_page())?)?;
        }
        Ok(scan)
    }

    fn line<'c>(&self, console: &'c Console, words: &str, group: &str) -> CommandLine<'c> {
        let line = console.lines.admin(words).argument(group).optional("error", self.error.as_ref());
        let line = line.optional("key", self.key.as_ref()).optional("topic", self.topic.as_ref());
        line.time_bound("from", self.since).time_bound("until", self.until)
    }
}

/// Returns where a scan continues, as a text that needs no escapes. A finished scan has none.
fn position(scan: &DeadLetterScan<'_>) -> Option<String> {
    (!scan.is_done()).then(|| hex::encode(mq_protocol::body::to_json(&scan.position())))
}

#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct DeadLetterStates {
    /// With true, resent and dismissed dead letters are listed too.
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

pub(crate) async fn list(
    Extension(console): Extension<Console>,
    Path(GroupPath { group }): Path<GroupPath>,
    Query(conditions): Query<DeadLetterConditions>,
    Query(DeadLetterStates { all }): Query<DeadLetterStates>,
    Query(paging): Query<PageQuery>,
) -> ApiResult<Page<DeadLetter>> {
    let (states, words) = match all {
        Some(true) => (DeadLetterState::ALL.to_vec(), "message dead --all"),
        _ => (vec![DeadLetterState::Open], "message dead"),
    };
    let mut scan = conditions.scan(&console, &group, &states, paging.from.as_deref()).await?;
    let mut rows = Vec::new();
    for listed in scan.next_rows(paging.limit()).await? {
        let Some(message) = console.admin.read_dead_letter(&listed).await? else { continue };
        let row = listed.row;
        rows.push(DeadLetter {
            message: Message::from(&message),
            original_topic: row.topic,
            error: row.error,
            state: row.state,
        });
    }
    let command = conditions.line(&console, words, &group).option("count", paging.limit()).end();
    Ok(Json(Page { rows, next: position(&scan), total: None, command }))
}

#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct DeadLetterPreview {
    /// The open dead letters that meet the conditions.
    count: u64,
    /// A change that has this as `from` leaves out dead letters that came after the preview.
    start: Option<String>,
    /// The 200 most frequent errors.
    errors: Table<DeadLetterError>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct DeadLetterError {
    /// The error with `#` for its numbers and ids. It is empty for dead letters without an error.
    pattern: String,
    count: u64,
    oldest: i64,
    newest: i64,
    topics: Vec<String>,
}

/// Groups the open dead letters by error.
pub(crate) async fn errors(
    Extension(console): Extension<Console>,
    Path(GroupPath { group }): Path<GroupPath>,
    Query(conditions): Query<DeadLetterConditions>,
) -> ApiResult<DeadLetterPreview> {
    let mut scan = conditions.scan(&console, &group, &[DeadLetterState::Open], None).await?;
    let errors = scan.summarize().await?;
    let count = errors.iter().map(|error| error.count).sum();
    let row = |of: DeadLetterErrorGroup| DeadLetterError {
        pattern: of.pattern,
        count: of.count,
        oldest: of.oldest.0,
        newest: of.newest.0,
        topics: of.topics,
    };
    let rows = errors.into_iter().take(MAX_ROWS as usize).map(row).collect();
    let command = conditions.line(&console, "group dead", &group).end();
    Ok(Json(DeadLetterPreview { count, start: position(&scan), errors: Table { rows, command } }))
}

// The conditions are repeated here, because serde cannot reject a misspelled field beside flattened ones.
/// Selects the open dead letters that meet all conditions, as a preview does.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct DeadLetterChangeRequest {
    error: Option<String>,
    key: Option<String>,
    topic: Option<String>,
    since: Option<i64>,
    until: Option<i64>,
    /// At most 200 offset ids.
    ids: Option<Vec<String>>,
    /// With true, a resend also takes those of `ids` that were dismissed.
    dismissed: Option<bool>,
    /// `start` of the preview, or `next` of the response before.
    from: Option<String>,
    /// The group's name. A resend of `ids` needs none.
    confirm: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct DeadLetterChangeResponse {
    /// The dead letters that this request has resent or dismissed.
    changed: u64,
    /// The selected dead letters that keep their state.
    failed: u64,
    /// Why the first of those keeps it.
    failure: Option<String>,
    /// The value of `from` for the next request. The last response has none.
    next: Option<String>,
    /// The command that does the same.
    command: String,
}

pub(crate) async fn resend(
    Extension(console): Extension<Console>,
    Path(GroupPath { group }): Path<GroupPath>,
    JsonBody(request): JsonBody<DeadLetterChangeRequest>,
) -> ApiResult<DeadLetterChangeResponse> {
    change(&console, &group, DeadLetterAction::Resend, request).await.map(Json)
}

pub(crate) async fn dismiss(
    Extension(console): Extension<Console>,
    Path(GroupPath { group }): Path<GroupPath>,
    JsonBody(request): JsonBody<DeadLetterChangeRequest>,
) -> ApiResult<DeadLetterChangeResponse> {
    change(&console, &group, DeadLetterAction::Dismiss, request).await.map(Json)
}

async fn change(
    console: &Console,
    group: &str,
    action: DeadLetterAction,
    request: DeadLetterChangeRequest,
) -> Result<DeadLetterChangeResponse, ApiError> {
    let DeadLetterChangeRequest { error, key, topic, since, until, ids, dismissed, from, confirm } = request;
    let conditions = DeadLetterConditions { error, key, topic, since, until };
    if ids.as_ref().is_some_and(|ids| !(1..=MAX_ROWS as usize).contains(&ids.len())) {
        return Err(ApiError::invalid(format!("give 1 to {MAX_ROWS} `ids`, or none")));
    }
    let resends_ids = action == DeadLetterAction::Resend && ids.is_some();
    if !resends_ids {
        confirmed(&confirm.unwrap_or_default(), group)?;
    }
    let mut states = vec![DeadLetterState::Open];
    let words = match (action, dismissed == Some(true)) {
        (DeadLetterAction::Resend, false) => "message resend",
        (DeadLetterAction::Dismiss, false) => "message dismiss",
        (_, true) if resends_ids => {
            states.push(DeadLetterState::Dismissed);
            "message resend --dismissed"
        }
        (_, true) => return Err(ApiError::invalid("`dismissed` is only for a resend of `ids`")),
    };
    let mut scan = conditions.scan(console, group, &states, from.as_deref()).await?;
    if let Some(ids) = &ids {
        scan.restrict_to(ids).await?;
    }
    let mut outcome = DeadLetterOutcome::default();
    let began = Instant::now();
    while !scan.is_done() && began.elapsed() < CHANGE_SLICE {
        scan.change_next(action, &mut outcome).await?;
    }
    let line = ids.iter().flatten().fold(conditions.line(console, words, group), |line, id| line.option("id", id));
    let DeadLetterOutcome { changed, failed, failure } = outcome;
    Ok(DeadLetterChangeResponse { changed, failed, failure, next: position(&scan), command: line.end() })
}
