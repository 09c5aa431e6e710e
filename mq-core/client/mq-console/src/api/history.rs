//! The charts: the last hour of rates and lag. The brokers keep it, and decide who may read it.

use axum::Json;
use axum::extract::{Extension, Query};
use mq_protocol::body::{HISTORY_SPAN_MS, HISTORY_STEP_MS, HistorySample, HistorySubject};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::console::Console;
use crate::problem::{ApiError, ApiResult};
use crate::tables::non_empty;

/// Without a name, the history is that of the cluster.
#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct HistoryQuery {
    #[serde(default, deserialize_with = "non_empty")]
    broker: Option<String>,
    #[serde(default, deserialize_with = "non_empty")]
    topic: Option<String>,
    #[serde(default, deserialize_with = "non_empty")]
    group: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct History {
    span_ms: i64,
    step_ms: i64,
    /// The oldest comes first. A time is missing unless every broker has a sample for it.
    samples: Vec<HistorySample>,
}

pub(crate) async fn history(
    Extension(console): Extension<Console>,
    Query(query): Query<HistoryQuery>,
) -> ApiResult<History> {
    let admin = &console.admin;
    let samples = match (query.broker.as_deref(), query.topic.as_deref(), query.group.as_deref()) {
        (None, None, None) => admin.history(&HistorySubject::broker()).await?,
        (Some(name), None, None) => {
            let (master, _) = console.choose_master(Some(name)).await?;
            admin.broker_history(&master).await?
        }
        (None, Some(topic), None) => admin.history(&HistorySubject::topic(topic)).await?,
        (None, None, Some(group)) => admin.history(&HistorySubject::group(group)).await?,
        _ => return Err(ApiError::invalid("name only one of `broker`, `topic` and `group`")),
    };
    Ok(Json(History { span_ms: HISTORY_SPAN_MS, step_ms: HISTORY_STEP_MS, samples }))
}
