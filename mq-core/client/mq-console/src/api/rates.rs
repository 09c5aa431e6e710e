//! Shows and sets the rate and the pause of a consumer group.

use axum::Json;
use axum::extract::{Extension, Path};
use mq_admin::time::nearest_plausible;
use mq_client::UnixMillis;
use mq_protocol::throttle::Pause;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{GroupPath, groups};
use crate::console::Console;
use crate::json_body::JsonBody;
use crate::problem::{ApiError, ApiResult, ProblemKind};
use crate::tables::ActionResponse;

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GroupRate {
    /// Messages a second for the whole group. Null means unlimited.
    per_second: Option<u32>,
    paused: bool,
    paused_until: Option<i64>,
    /// The time until the backlog is drained, if no more messages arrive.
    drain_seconds: Option<f64>,
    /// True if a broker has another rate, or none. Setting the rate again fixes that.
    has_unequal_rates: bool,
    command: String,
}

pub(crate) async fn status(
    Extension(console): Extension<Console>,
    Path(GroupPath { group }): Path<GroupPath>,
) -> ApiResult<GroupRate> {
    check_group(&console, &group).await?;
    let status = console.admin.group_rate(&group).await?;
    Ok(Json(GroupRate {
        per_second: status.rate,
        paused: status.pause.is_some(),
        paused_until: if let Some(Pause::Until(end)) = status.pause { Some(end.0) } else { None },
        drain_seconds: status.drain_time.map(|time| time.as_secs_f64()),
        has_unequal_rates: status.has_unequal_rates,
        command: console.lines.admin("group rate").argument(&group).end(),
    }))
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct GroupRateRequest {
    /// Messages a second for the whole group. Null means unlimited.
    per_second: Option<i64>,
}

pub(crate) async fn set_rate(
    Extension(console): Extension<Console>,
    Path(GroupPath { group }): Path<GroupPath>,
    JsonBody(GroupRateRequest { per_second }): JsonBody<GroupRateRequest>,
) -> ApiResult<ActionResponse> {
    check_group(&console, &group).await?;
    let line = console.lines.admin("group rate").argument(&group);
    let (done, line) = if let Some(rate) = per_second {
        console.admin.set_group_rate(&group, rate).await?;
        (format!("group {group} gets at most {rate} messages a second"), line.argument(&rate.to_string()))
    } else {
        console.admin.clear_group_rate(&group).await?;
        (format!("group {group} has no rate limit"), line.flag("unlimited"))
    };
    Ok(Json(ActionResponse { done, command: Some(line.end()) }))
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct GroupPauseRequest {
    /// False resumes the group.
    paused: bool,
    /// The end of the pause. Without it, the pause lasts until the group is resumed.
    until: Option<i64>,
}

pub(crate) async fn set_pause(
    Extension(console): Extension<Console>,
    Path(GroupPath { group }): Path<GroupPath>,
    JsonBody(GroupPauseRequest { paused, until }): JsonBody<GroupPauseRequest>,
) -> ApiResult<ActionResponse> {
    if !paused && until.is_some() {
        return Err(ApiError::invalid("`until` is the end of a pause; leave it out to resume the group now"));
    }
    if until.map(UnixMillis).is_some_and(|until| nearest_plausible(until) != until) {
        return Err(ApiError::invalid("`until` must be a time within the next year, in milliseconds since 1970"));
    }
    check_group(&console, &group).await?;
    let (done, words) = if paused {
        console.admin.pause_group(&group, until.map(UnixMillis)).await?;
        (format!("group {group} is paused"), "group pause")
    } else {
        console.admin.resume_group(&group).await?;
        (format!("group {group} is resumed"), "group resume")
    };
    let command = console.lines.admin(words).argument(&group).time_bound("until", until).end();
    Ok(Json(ActionResponse { done, command: Some(command) }))
}

/// Fails unless the group exists, and every broker can limit it.
async fn check_group(console: &Console, group: &str) -> Result<(), ApiError> {
    for master in console.masters().await? {
        if !console.is_checkback(&master).await? {
            let detail = format!("only Checkback's broker can limit or pause a group, and {} is not one", master.name);
            return Err(ApiError::new(ProblemKind::NeedsCheckback, detail));
        }
    }
    groups::existing(console, group).await.map(drop)
}
