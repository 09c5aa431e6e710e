//! The pages of transactions: pending and parked half messages, the history of one, an operator's actions, and their
//! audit. Only Checkback's broker supports these requests. It checks the confirmation of a transaction, so that it
//! audits wrong ones too.

use std::time::Duration;

use axum::Json;
use axum::extract::{Extension, Path, Query};
use mq_admin::{HalfMessageResumeSummary, Master, ParkedHalfMessages, RuntimeStats};
use mq_client::{CallError, ClientError};
use mq_protocol::body::{AuditLine, HalfMessageRow, TxnActionRequest, TxnListQuery, TxnSelector, TxnState, TxnVerdict};
use mq_protocol::codes::response;
use mq_protocol::transaction::{TxnEvent, TxnEventKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{BrokerQuery, operator};
use crate::command_lines::CommandLine;
use crate::console::Console;
use crate::json_body::JsonBody;
use crate::problem::{ApiError, ApiResult, ProblemKind, confirmed};
use crate::tables::{ActionResponse, Page, PageQuery, Table, non_empty};

/// How long a page searches for the matches of a filter, because a browser waits and polls. The next page continues.
const MAX_SEARCH_TIME: Duration = Duration::from_secs(5);

#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct HalfMessageFilter {
    /// The default is `pending`.
    state: Option<HalfMessageListKind>,
    /// A producer group.
    #[serde(default, deserialize_with = "non_empty")]
    group: Option<String>,
    #[serde(default, deserialize_with = "non_empty")]
    topic: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
enum HalfMessageListKind {
    Pending,
    /// The parked half messages that nobody has resumed or resolved.
    Parked,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TransactionOverview {
    at: i64,
    broker: String,
    /// The names of all masters.
    brokers: Vec<String>,
    pending: u64,
    parked: u64,
    /// The oldest comes first.
    half_messages: Page<HalfMessage>,
    /// Records that cannot be read as half messages.
    quarantined: Vec<QuarantinedRecord>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct QuarantinedRecord {
    half: u64,
    reason: String,
    at: i64,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct HalfMessage {
    /// `7` for a half message, or `p7` for a parked copy. It is unique on its broker.
    number: String,
    state: TxnState,
    transaction_id: String,
    group: String,
    topic: String,
    keys: String,
    /// The client that sent it, or that client's address.
    client: Option<String>,
    born_at: i64,
    stored_at: i64,
    /// The checks that have reached a client.
    checks: Option<u32>,
    max_checks: Option<u32>,
    /// Attempts in a row that did not count as a check when they were made.
    undelivered: Option<u32>,
    next_check_at: Option<i64>,
    /// Why it was parked.
    reason: Option<String>,
    /// The number of the new half message after a resume.
    resumed_as: Option<u64>,
    /// The number of messages in its transaction.
    parts: u16,
    offset_id: Option<String>,
}

impl From<HalfMessageRow> for HalfMessage {
    fn from(half: HalfMessageRow) -> Self {
        Self {
            number: half.parked.map_or_else(|| half.half.unwrap_or_default().to_string(), |copy| format!("p{copy}")),
            state: half.state,
            transaction_id: half.transaction_id,
            group: half.group,
            topic: half.topic,
            keys: half.keys,
            client: half.client.or(half.born_host),
            born_at: half.born_at,
            stored_at: half.stored_at,
            checks: half.checks,
            max_checks: half.max_checks,
            undelivered: half.undelivered,
            next_check_at: half.next_check_at,
            reason: half.reason,
            resumed_as: half.resumed_as,
            parts: half.parts,
            offset_id: half.offset_id,
        }
    }
}

/// A page costs the same however many half messages are pending, because the broker begins at an offset and keeps the
/// counts.
pub(crate) async fn list(
    Extension(console): Extension<Console>,
    Query(choice): Query<BrokerQuery>,
    Query(HalfMessageFilter { state, group, topic }): Query<HalfMessageFilter>,
    Query(paging): Query<PageQuery>,
) -> ApiResult<TransactionOverview> {
    let (master, brokers) = console.choose_master(choice.broker.as_deref()).await?;
    let parked = state == Some(HalfMessageListKind::Parked);
    let query =
        TxnListQuery { parked, waiting: parked, from: paging.number()?, limit: paging.limit() as usize, group, topic };
    let search = console.admin.search_transactions(&master, &query, MAX_SEARCH_TIME);
    let (page, stats) = tokio::try_join!(search, console.admin.runtime(&master))?;
    let count = |name| RuntimeStats(&stats).number(name).unwrap_or(0);
    let (pending, waiting) = (count("pendingHalfMessages"), count("parkedHalfMessages"));
    let is_filtered = query.group.is_some() || query.topic.is_some();
    let line = console
        .lines
        .admin(if parked { "txn list --parked --waiting" } else { "txn list" })
        .option("broker", &master.name);
    let half_messages = Page {
        rows: page.rows.into_iter().map(HalfMessage::from).collect(),
        next: page.next.map(|next| next.to_string()),
        total: (!is_filtered).then_some(if parked { waiting } else { pending }),
        command: line.optional("group", query.group).optional("topic", query.topic).optional("from", paging.from).end(),
    };
    let quarantined = page
        .quarantined
        .into_iter()
        .map(|bad| QuarantinedRecord { half: bad.half, reason: bad.reason, at: bad.at })
        .collect();
    Ok(Json(TransactionOverview {
        at: mq_client::now().0,
        broker: master.name,
        brokers,
        pending,
        parked: waiting,
        half_messages,
        quarantined,
    }))
}

#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct HalfMessagePath {
    broker: String,
    /// `7` for a half message, or `p7` for a parked copy.
    number: String,
}

impl HalfMessagePath {
    async fn find(&self, console: &Console) -> Result<(Master, TxnSelector), ApiError> {
        let name = match self.number.strip_prefix('p') {
            Some(copy) => copy.parse().map(|copy| TxnSelector { parked: Some(copy), ..TxnSelector::default() }),
            None => self.number.parse().map(|half| TxnSelector { half: Some(half), ..TxnSelector::default() }),
        };
        let name = name.map_err(|_| {
            ApiError::invalid("the number is that of a half message (7), or that of a parked copy (p7)")
        })?;
        Ok((console.choose_master(Some(&self.broker)).await?.0, name))
    }

    async fn action(
        &self,
        console: &Console,
        confirm: String,
        by: Option<String>,
    ) -> Result<(Master, TxnActionRequest), ApiError> {
        let (master, TxnSelector { half, parked, .. }) = self.find(console).await?;
        Ok((master, TxnActionRequest { half, parked, confirm, verdict: None, by: operator(by.as_deref()) }))
    }

    fn line<'c>(&self, console: &'c Console, verb: &str) -> CommandLine<'c> {
        console.lines.admin(&format!("txn {verb}")).argument(&self.number).option("broker", &self.broker)
    }
}

#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct HalfMessageDetails {
    half: HalfMessage,
    /// The numbers of all half messages that its verdict ends.
    members: Vec<u64>,
    /// Every check, response and action of an operator, oldest first.
    history: Table<HalfMessageEvent>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct HalfMessageEvent {
    at: i64,
    half: u64,
    kind: TxnEventKind,
    /// `kind` in English words.
    what: String,
    by: String,
}

pub(crate) async fn details(
    Extension(console): Extension<Console>,
    Path(path): Path<HalfMessagePath>,
) -> ApiResult<HalfMessageDetails> {
    let (master, name) = path.find(&console).await?;
    let missing =
        || ApiError::not_found(format!("{} has no half message {}, or it was removed", path.broker, path.number));
    let shown = console.admin.transaction(&master, &name).await?.ok_or_else(missing)?;
    let rows = shown
        .history
        .into_iter()
        .map(|TxnEvent { at, half, kind, by }| HalfMessageEvent {
            at: at.0,
            half: half.0,
            kind,
            what: kind.to_string(),
            by: by.to_string(),
        })
        .collect();
    let history = Table { rows, command: path.line(&console, "show").end() };
    Ok(Json(HalfMessageDetails { half: shown.half.into(), members: shown.members, history }))
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TriggerCheckbackRequest {
    /// The operator's name, for the audit.
    by: Option<String>,
}

pub(crate) async fn check(
    Extension(console): Extension<Console>,
    Path(path): Path<HalfMessagePath>,
    JsonBody(TriggerCheckbackRequest { by }): JsonBody<TriggerCheckbackRequest>,
) -> ApiResult<ActionResponse> {
    let (master, action) = path.action(&console, String::new(), by).await?;
    let done = console.admin.check_transaction(&master, &action).await?;
    Ok(Json(ActionResponse { done, command: Some(path.line(&console, "check").end()) }))
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ResolveRequest {
    verdict: TxnVerdict,
    /// The transaction's id.
    confirm: String,
    /// The operator's name, for the audit.
    by: Option<String>,
}

pub(crate) async fn resolve(
    Extension(console): Extension<Console>,
    Path(path): Path<HalfMessagePath>,
    JsonBody(ResolveRequest { verdict, confirm, by }): JsonBody<ResolveRequest>,
) -> ApiResult<ActionResponse> {
    let (master, action) = path.action(&console, confirm, by).await?;
    let done = console
        .admin
        .resolve_transaction(&master, &TxnActionRequest { verdict: Some(verdict), ..action })
        .await
        .map_err(unconfirmed)?;
    let word = if verdict == TxnVerdict::Commit { "commit" } else { "rollback" };
    Ok(Json(ActionResponse { done, command: Some(path.line(&console, "resolve").argument(word).end()) }))
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ResumeCheckbacksRequest {
    /// The transaction's id.
    confirm: String,
    /// The operator's name, for the audit.
    by: Option<String>,
}

pub(crate) async fn resume(
    Extension(console): Extension<Console>,
    Path(path): Path<HalfMessagePath>,
    JsonBody(ResumeCheckbacksRequest { confirm, by }): JsonBody<ResumeCheckbacksRequest>,
) -> ApiResult<ActionResponse> {
    let (master, action) = path.action(&console, confirm, by).await?;
    let done = console.admin.resume_transaction(&master, &action).await.map_err(unconfirmed)?;
    Ok(Json(ActionResponse { done, command: Some(path.line(&console, "resume").end()) }))
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ResumeGroupCheckbacksRequest {
    broker: String,
    /// A producer group.
    group: String,
    /// The group's name.
    confirm: String,
    /// The operator's name, for the audit.
    by: Option<String>,
}

/// Resumes the half messages of a producer group that are parked on a broker. Fails if one of them stays parked.
pub(crate) async fn resume_all(
    Extension(console): Extension<Console>,
    JsonBody(ResumeGroupCheckbacksRequest { broker, group, confirm, by }): JsonBody<ResumeGroupCheckbacksRequest>,
) -> ApiResult<ActionResponse> {
    confirmed(&confirm, &group)?;
    let (master, _) = console.choose_master(Some(&broker)).await?;
    let command = console.lines.admin("txn resume --all").option("group", &group).option("broker", &broker).end();
    let parked = ParkedHalfMessages::find(&console.admin, &master, Some(group), None).await?;
    let mut resumed = HalfMessageResumeSummary::default();
    let ended = parked.resume(&operator(by.as_deref()), &mut resumed).await;
    ended.map_err(|error| ApiError::from(error).after(&resumed.sentence()))?;
    if !resumed.rejected.is_empty() {
        return Err(ApiError::new(ProblemKind::Rejected, resumed.sentence()));
    }
    Ok(Json(ActionResponse { done: resumed.sentence(), command: Some(command) }))
}

/// The confirmation is the only parameter of an action that the console has not checked.
fn unconfirmed(error: ClientError) -> ApiError {
    match error {
        ClientError::Call(CallError::Rejected(rejection)) if rejection.code == response::INVALID_PARAMETER => {
            ApiError::new(ProblemKind::NotConfirmed, rejection.remark)
        }
        error => error.into(),
    }
}

/// Returns the newest 100 lines, newest first.
pub(crate) async fn audit(
    Extension(console): Extension<Console>,
    Query(choice): Query<BrokerQuery>,
) -> ApiResult<Table<AuditLine>> {
    let (master, _) = console.choose_master(choice.broker.as_deref()).await?;
    let rows = console.admin.audit(&master).await?;
    Ok(Json(Table { rows, command: console.lines.admin("txn audit").option("broker", &master.name).end() }))
}
