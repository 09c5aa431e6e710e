//! The two timelines: what clients have traced about a message, and the explanation of a business key.

use axum::Json;
use axum::extract::{Extension, Query};
use mq_admin::explain::Explanation;
use mq_client::{TRACE_TOPIC, TraceRecord, Verdict};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::console::Console;
use crate::problem::{ApiError, ApiResult};
use crate::tables::{Table, non_empty};

#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct TraceQuery {
    /// A message's unique key.
    #[serde(default, deserialize_with = "non_empty")]
    id: Option<String>,
    /// One of the messages' KEYS.
    #[serde(default, deserialize_with = "non_empty")]
    key: Option<String>,
    /// The topic to which clients write traces, if it is not RMQ_SYS_TRACE_TOPIC.
    #[serde(default, deserialize_with = "non_empty")]
    topic: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TraceEvent {
    at: i64,
    message_id: String,
    event: TraceEventKind,
    /// The producer group or the consumer group.
    group: String,
    took_ms: Option<u64>,
    outcome: Option<TraceOutcome>,
    failures_before: Option<i32>,
    topic: Option<String>,
    broker: Option<String>,
}

#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
enum TraceEventKind {
    Sent,
    Begun,
    Handled,
    Ended,
    Checked,
}

#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
enum TraceOutcome {
    Success,
    Failed,
    Committed,
    RolledBack,
    Unknown,
}

pub(crate) async fn traces(
    Extension(console): Extension<Console>,
    Query(query): Query<TraceQuery>,
) -> ApiResult<Table<TraceEvent>> {
    let key = query.id.or(query.key).ok_or_else(|| ApiError::invalid("give the `id` of a message, or a `key`"))?;
    let records = console.admin.traces(query.topic.as_deref().unwrap_or(TRACE_TOPIC), &key).await?;
    let command = console.lines.admin("message trace").option("id", key).optional("trace-topic", query.topic).end();
    Ok(Json(Table { rows: records.iter().map(event).collect(), command }))
}

fn event(record: &TraceRecord) -> TraceEvent {
    let (step, group, message) = match record {
        TraceRecord::Sent { group, message, .. } => (TraceEventKind::Sent, group, Some(message)),
        TraceRecord::Begun { group, .. } => (TraceEventKind::Begun, group, None),
        TraceRecord::Handled { group, .. } => (TraceEventKind::Handled, group, None),
        TraceRecord::Ended { group, message, by_check: true, .. } => (TraceEventKind::Checked, group, Some(message)),
        TraceRecord::Ended { group, message, .. } => (TraceEventKind::Ended, group, Some(message)),
    };
    let (took_ms, outcome, failures_before) = match record {
        TraceRecord::Sent { cost_ms, success, .. } | TraceRecord::Handled { cost_ms, success, .. } => {
            (Some(*cost_ms), Some(if *success { TraceOutcome::Success } else { TraceOutcome::Failed }), None)
        }
        TraceRecord::Begun { failed_before, .. } => (None, None, Some(*failed_before)),
        TraceRecord::Ended { verdict: Verdict::Commit, .. } => (None, Some(TraceOutcome::Committed), None),
        TraceRecord::Ended { verdict: Verdict::Rollback, .. } => (None, Some(TraceOutcome::RolledBack), None),
        TraceRecord::Ended { verdict: Verdict::Unknown, .. } => (None, Some(TraceOutcome::Unknown), None),
    };
    TraceEvent {
        at: record.at().0,
        message_id: record.message_id().to_string(),
        event: step,
        group: group.to_string(),
        took_ms,
        outcome,
        failures_before,
        topic: message.map(|message| message.topic.to_string()),
        broker: message.map(|message| message.broker.to_string()),
    }
}

#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct ExplainQuery {
    /// One of the messages' KEYS, or a unique key.
    key: String,
    /// Without a topic, all topics of users are searched.
    #[serde(default, deserialize_with = "non_empty")]
    topic: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct ExplainResponse {
    explanation: Explanation,
    command: String,
}

pub(crate) async fn explain(
    Extension(console): Extension<Console>,
    Query(ExplainQuery { key, topic }): Query<ExplainQuery>,
) -> ApiResult<ExplainResponse> {
    if key.is_empty() {
        return Err(ApiError::invalid("the key is empty"));
    }
    let explanation = console.admin.explain(&key, topic.as_deref()).await?;
    Ok(Json(ExplainResponse {
        explanation,
        command: console.lines.mq("explain").argument(&key).optional("topic", topic).end(),
    }))
}
