//! The page of outboxes: their rejected rows, and retrying and discarding one through its relay.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::{Extension, Query};
use mq_admin::RelaySurvey;
use mq_protocol::body::{OutboxRowAction, OutboxRowChange, OutboxRowState, RelayQuery};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::operator;
use crate::console::Console;
use crate::json_body::JsonBody;
use crate::problem::{ApiError, ApiResult, confirmed};
use crate::tables::{ActionResponse, non_empty};

#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct RejectedRowQuery {
    /// A message's key or id. Without it, each relay lists its oldest rejected rows.
    #[serde(default, deserialize_with = "non_empty")]
    key: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct RejectedRows {
    rows: Vec<RejectedRow>,
    /// Why rows may be missing.
    problems: Vec<String>,
    command: String,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct RejectedRow {
    address: RowAddress,
    database_name: String,
    keys: String,
    created_at: i64,
    reason: String,
}

/// Names a row, and the way to it.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct RowAddress {
    broker: String,
    /// It has no value while no relay of the row's group is connected.
    relay: Option<String>,
    database: String,
    seq: i64,
    group: String,
    topic: String,
    message_id: String,
}

pub(crate) async fn list(
    Extension(console): Extension<Console>,
    Query(RejectedRowQuery { key }): Query<RejectedRowQuery>,
) -> ApiResult<RejectedRows> {
    let masters = console.masters().await?;
    let query = key.map_or(RelayQuery::OldestRows, RelayQuery::Key);
    let survey = Box::pin(console.admin.survey_relays(&masters, &query)).await?;
    let command = console.lines.admin("relay list").end();
    Ok(Json(RejectedRows { rows: rejected_rows(&survey), problems: problems(&survey), command }))
}

fn rejected_rows(survey: &RelaySurvey) -> Vec<RejectedRow> {
    let mut rows = Vec::new();
    for (database, row) in survey.rows() {
        let OutboxRowState::Rejected { reason } = &row.state else { continue };
        // A relay on a copy of the database may not have the row.
        let relay = survey.relays_of(database, &row.group).find(|relay| relay.database.rows.contains(row));
        let broker = relay.and_then(|relay| survey.broker_of(relay));
        rows.push(RejectedRow {
            address: RowAddress {
                broker: broker.map(|broker| broker.name.clone()).unwrap_or_default(),
                relay: relay.map(|relay| relay.client_id.clone()),
                database: database.id.clone().unwrap_or_default(),
                seq: row.seq,
                group: row.group.clone(),
                topic: row.topic.clone(),
                message_id: row.message_id.clone(),
            },
            database_name: database.name.clone(),
            keys: row.keys.clone(),
            created_at: row.created_at.0,
            reason: reason.clone(),
        });
    }
    rows
}

fn problems(survey: &RelaySurvey) -> Vec<String> {
    let mut problems = BTreeSet::new();
    for (relay, error) in &survey.silent {
        problems.insert(format!("the relay {} of {}: {error}", relay.client_id, relay.group));
    }
    for known in &survey.abandoned {
        problems.insert(format!("the database {}: {} has no relay there", known.outbox.database, known.outbox.group));
    }
    for outbox in &survey.outboxes {
        if let Some(error) = &outbox.database.search_error {
            problems.insert(format!("the database {}: {error}", outbox.database.name));
        }
    }
    if survey.is_restricted {
        problems.insert("the producer groups and topics on which you lack Get".to_owned());
    }
    if survey.is_unsupported {
        problems.insert("the relays of Apache's brokers".to_owned());
    }
    problems.into_iter().collect()
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RowChangeRequest {
    row: RowAddress,
    /// The row's number. A retry needs none.
    confirm: Option<String>,
    /// The operator's name, for the audit.
    by: Option<String>,
}

pub(crate) async fn retry(
    Extension(console): Extension<Console>,
    JsonBody(request): JsonBody<RowChangeRequest>,
) -> ApiResult<ActionResponse> {
    let done = format!("the relay tries row {} again; if the cause remains, it is rejected again", request.row.seq);
    change(&console, OutboxRowAction::Retry, request).await?;
    Ok(Json(ActionResponse { done, command: None }))
}

pub(crate) async fn discard(
    Extension(console): Extension<Console>,
    JsonBody(request): JsonBody<RowChangeRequest>,
) -> ApiResult<ActionResponse> {
    let seq = request.row.seq.to_string();
    confirmed(request.confirm.as_deref().unwrap_or_default(), &seq)?;
    change(&console, OutboxRowAction::Discard, request).await?;
    Ok(Json(ActionResponse {
        done: format!("row {seq} is discarded, and its message is never published"),
        command: None,
    }))
}

async fn change(console: &Console, action: OutboxRowAction, request: RowChangeRequest) -> Result<(), ApiError> {
    let by = operator(request.by.as_deref());
    let RowAddress { broker, relay, database, seq, group, topic, message_id } = request.row;
    let client_id = relay.ok_or_else(|| ApiError::invalid(format!("no relay of {group} is connected; start one")))?;
    let (master, _) = console.choose_master(Some(&broker)).await?;
    let change = OutboxRowChange { action, client_id, database, seq, group, topic, message_id, by };
    Ok(console.admin.change_outbox_row(&master, &change).await?)
}
