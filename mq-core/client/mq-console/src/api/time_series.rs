//! The charts: the last hour of rates and lag. The brokers keep it, and decide who may read it.

use axum::Json;
use axum::extract::{Extension, Query};
use mq_protocol::body::{TIME_SERIES_SPAN_MS, TIME_SERIES_STEP_MS, TimeSeriesSample, TimeSeriesSubject};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::console::Console;
use crate::problem::{ApiError, ApiResult};
use crate::tables::non_empty;

/// Without a name, the time series is that of the cluster.
#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct TimeSeriesQuery {
    #[serde(default, deserialize_with = "non_empty")]
    broker: Option<String>,
    #[serde(default, deserialize_with = "non_empty")]
    topic: Option<String>,
    #[serde(default, deserialize_with = "non_empty")]
    group: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TimeSeries {
    span_ms: i64,
    step_ms: i64,
    /// The oldest comes first. A time is missing unless every broker has a sample for it.
    samples: Vec<TimeSeriesSample>,
}

pub(crate) async fn time_series(
    Extension(console): Extension<Console>,
    Query(query): Query<TimeSeriesQuery>,
) -> ApiResult<TimeSeries> {
    let admin = &console.admin;
    let samples = match (query.broker.as_deref(), query.topic.as_deref(), query.group.as_deref()) {
        (None, None, None) => admin.time_series(&TimeSeriesSubject::broker()).await?,
        (Some(name), None, None) => {
            let (master, _) = console.choose_master(Some(name)).await?;
            admin.broker_time_series(&master).await?
        }
        (None, Some(topic), None) => admin.time_series(&TimeSeriesSubject::topic(topic)).await?,
        (None, None, Some(group)) => admin.time_series(&TimeSeriesSubject::group(group)).await?,
        _ => return Err(ApiError::invalid("name only one of `broker`, `topic` and `group`")),
    };
    Ok(Json(TimeSeries { span_ms: TIME_SERIES_SPAN_MS, step_ms: TIME_SERIES_STEP_MS, samples }))
}
