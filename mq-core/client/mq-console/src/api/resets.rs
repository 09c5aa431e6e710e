//! Moves a group's offsets: in all queues of a topic after a dry run, or past the one message at which a consumer is
//! stuck.

use axum::Json;
use axum::extract::{Extension, Path, Query};
use mq_admin::time::{TimeSpec, format_point};
use mq_admin::{GroupConsumers, InboxSkipCounts, OffsetResetTarget, QueueOffsetReset};
use mq_client::{MessageQueue, QueueOffset};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{GroupPath, groups};
use crate::console::Console;
use crate::json_body::JsonBody;
use crate::problem::{ApiError, ApiResult, confirmed};
use crate::tables::{ActionResponse, Table};

#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct OffsetResetPreviewQuery {
    topic: String,
    /// `start`, `end`, or a time.
    to: String,
}

#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct OffsetResetPlan {
    moves: Table<OffsetMove>,
    /// The number of messages that the group gets once more.
    again: u64,
    /// The number of messages that the group never gets.
    skipped: u64,
    /// The number of retries that the group still gets after a skip.
    retries: u64,
    inbox: InboxDedupForecast,
}

#[derive(Debug, Serialize, JsonSchema)]
struct OffsetMove {
    broker: String,
    queue: u32,
    from: Option<u64>,
    to: u64,
}

/// What the group's inbox says about a sample of the messages that come again.
#[derive(Debug, Serialize, JsonSchema)]
struct InboxDedupForecast {
    state: InboxSamplingStatus,
    sampled: u64,
    /// The inbox skips this many of the sampled messages, because it has their effects.
    skips: u64,
}

#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
enum InboxSamplingStatus {
    /// No message comes again.
    NotNeeded,
    NoConsumer,
    /// No consumer or relay has reported an inbox.
    NoResponse,
    Sampled,
}

fn target(to: &str) -> Result<OffsetResetTarget, ApiError> {
    let time = to.parse::<TimeSpec>().map_err(|reason| ApiError::invalid(format!("`to` is invalid: {reason}")))?;
    Ok(time.resolve(mq_client::now()))
}

/// Writes a point in time for people, and leaves the other forms as they are.
fn readable(to: &str) -> String {
    match to.parse::<TimeSpec>() {
        Ok(TimeSpec::At(time)) => format_point(time),
        _ => to.to_owned(),
    }
}

/// The dry run. It changes nothing.
pub(crate) async fn plan(
    Extension(console): Extension<Console>,
    Path(GroupPath { group }): Path<GroupPath>,
    Query(OffsetResetPreviewQuery { topic, to }): Query<OffsetResetPreviewQuery>,
) -> ApiResult<OffsetResetPlan> {
    groups::existing(&console, &group).await?;
    let target = target(&to)?;
    let moves = console.admin.plan_reset(&group, &topic, target).await?;
    let again = moves.iter().map(QueueOffsetReset::redelivered).sum();
    let unread: u64 = moves.iter().filter_map(|one| Some(one.to.0.saturating_sub(one.from?.0))).sum();
    let skipped = unread + console.admin.retries_dropped_by_reset(&group, &topic, target).await?;
    let retries = console.admin.retries_left_by_skip(&group, &topic, target).await?;
    let consumers = GroupConsumers::fetch(&console.admin, &group).await?;
    let InboxSkipCounts { sampled, skips } =
        if again == 0 { InboxSkipCounts::default() } else { consumers.sample(&moves).await };
    let state = match (again, consumers.is_empty(), sampled) {
        (0, ..) => InboxSamplingStatus::NotNeeded,
        (_, true, 0) => InboxSamplingStatus::NoConsumer,
        (_, false, 0) => InboxSamplingStatus::NoResponse,
        _ => InboxSamplingStatus::Sampled,
    };
    let row = |QueueOffsetReset { queue, from, to }| OffsetMove {
        broker: queue.broker_name,
        queue: queue.queue_id,
        from: from.map(|from| from.0),
        to: to.0,
    };
    let command =
        console.lines.admin("offset reset").argument(&group).argument(&topic).option("to", readable(&to)).end();
    let moves = Table { rows: moves.into_iter().map(row).collect(), command };
    Ok(Json(OffsetResetPlan { moves, again, skipped, retries, inbox: InboxDedupForecast { state, sampled, skips } }))
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ResetRequest {
    topic: String,
    /// `start`, `end`, or a time.
    to: String,
    /// The group's name.
    confirm: String,
}

pub(crate) async fn apply(
    Extension(console): Extension<Console>,
    Path(GroupPath { group }): Path<GroupPath>,
    JsonBody(ResetRequest { topic, to, confirm }): JsonBody<ResetRequest>,
) -> ApiResult<ActionResponse> {
    confirmed(&confirm, &group)?;
    console.admin.reset(&group, &topic, target(&to)?).await?;
    let to = readable(&to);
    let command = console.lines.admin("offset reset --apply").argument(&group).argument(&topic).option("to", &to).end();
    Ok(Json(ActionResponse { done: format!("group {group} continues in {topic} from {to}"), command: Some(command) }))
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct SkipMessageRequest {
    topic: String,
    broker: String,
    queue: u32,
    /// The offset of the message, at which the group's committed offset has to be.
    offset: u64,
    /// The group's name.
    confirm: String,
}

/// The request is rejected if the group has moved since the operator looked, because the reset would take it back or
/// skip another message.
pub(crate) async fn skip(
    Extension(console): Extension<Console>,
    Path(GroupPath { group }): Path<GroupPath>,
    JsonBody(SkipMessageRequest { topic, broker, queue, offset, confirm }): JsonBody<SkipMessageRequest>,
) -> ApiResult<ActionResponse> {
    confirmed(&confirm, &group)?;
    let location = format!("queue {queue} of {topic} on {broker}");
    let line = console.lines.admin("offset skip-one").argument(&group).argument(&topic);
    let command = line.option("broker", &broker).option("queue", queue).option("offset", offset).flag("apply").end();
    let queue = MessageQueue { topic, broker_name: broker, queue_id: queue };
    let skip = console.admin.plan_skip(&group, queue, QueueOffset(offset)).await?;
    console.admin.skip_message(&group, &skip.queue, QueueOffset(offset)).await?;
    Ok(Json(ActionResponse {
        done: format!("group {group} skips the message at offset {offset} of {location}"),
        command: Some(command),
    }))
}
