//! The pages of consumer groups: their list, the queues and members of one, and adding and deleting.

use std::cmp::Reverse;

use axum::Json;
use axum::extract::{Extension, Path, Query};
use futures_util::future::try_join_all;
use mq_admin::QueueProgress;
use mq_client::ClientError;
use mq_protocol::body::{GroupSummary, SubscriptionGroupConfig, name_matches};
use mq_protocol::codes::response;
use mq_protocol::throttle::GroupThrottle;
use mq_protocol::topic::{self, is_system_group};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::held::HeldTopic;
use super::members::{self, ConsumerGroupMember};
use super::{ConfirmationBody, GroupPath};
use crate::console::Console;
use crate::json_body::JsonBody;
use crate::problem::{ApiError, ApiResult, confirmed};
use crate::tables::{ActionResponse, Page, PageQuery, Table};

#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct GroupFilter {
    /// A part of the name, in any case.
    search: Option<String>,
    /// The default is `lag`.
    sort: Option<GroupSortOrder>,
    /// With true, the brokers' own groups are listed too.
    system: Option<bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
enum GroupSortOrder {
    Lag,
    Name,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Group {
    name: String,
    /// The number of connected consumers.
    members: u32,
    lag: u64,
    in_flight: u64,
    /// The store time of the oldest message that the group has not consumed.
    waiting_since: Option<i64>,
    out_per_second: f64,
    /// The dead letters that no operator has resent or dismissed.
    dead_letters: u64,
    /// The unread messages and open dead letters that are not kept for the group, and expire soon. Apache's brokers report 0.
    expiring: u64,
    restriction: Option<GroupRestriction>,
}

/// What keeps the brokers from delivering to a group at full speed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) enum GroupRestriction {
    // The strongest one is first.
    Disabled,
    Paused,
    Throttled,
}

impl GroupRestriction {
    /// Returns the strongest one.
    fn of(group: &GroupSummary) -> Option<Self> {
        if group.is_disabled {
            Some(Self::Disabled)
        } else if group.is_paused {
            Some(Self::Paused)
        } else {
            group.is_throttled.then_some(Self::Throttled)
        }
    }

    /// Returns the strongest one in a group's settings on one broker.
    pub(super) fn from_settings(group: &SubscriptionGroupConfig) -> Option<Self> {
        let throttle = GroupThrottle::from_group(group, mq_client::now());
        if !group.consume_enable {
            Some(Self::Disabled)
        } else if throttle.pause.is_some() {
            Some(Self::Paused)
        } else {
            throttle.is_active().then_some(Self::Throttled)
        }
    }
}

pub(crate) async fn list(
    Extension(console): Extension<Console>,
    Query(GroupFilter { search, sort, system }): Query<GroupFilter>,
    Query(paging): Query<PageQuery>,
) -> ApiResult<Page<Group>> {
    let search = search.unwrap_or_default();
    let has_system = system == Some(true);
    let mut groups = console.admin.group_summaries(&console.masters().await?).await?;
    groups.retain(|group| name_matches(&group.name, &search) && (has_system || !is_system_group(&group.name)));
    let words = match (sort, has_system) {
        (Some(GroupSortOrder::Name), false) => "group list",
        (Some(GroupSortOrder::Name), true) => "group list --all",
        (_, false) => "group lag",
        (_, true) => "group lag --all",
    };
    if sort != Some(GroupSortOrder::Name) {
        groups.sort_by_key(|group| Reverse(group.lag));
    }
    let mut page = paging.cut(groups, console.lines.admin(words).end())?;
    try_join_all(page.rows.iter_mut().map(|group| console.admin.complete_summary(group))).await?;
    Ok(Json(page.map(|group: GroupSummary| Group {
        restriction: GroupRestriction::of(&group),
        name: group.name,
        members: group.members.unwrap_or(0),
        lag: group.lag,
        in_flight: group.in_flight,
        waiting_since: group.waiting_since,
        out_per_second: group.rate,
        dead_letters: group.open_dead_letters,
        expiring: group.expiring + group.expiring_dead_letters,
    })))
}

/// Returns a group's settings. `None`: no broker has the group.
async fn settings(console: &Console, group: &str) -> Result<Option<SubscriptionGroupConfig>, ApiError> {
    // Apache's broker creates a group when it is asked for the group's settings.
    if !console.are_checkback(&console.masters().await?).await? {
        return Ok(console.admin.groups().await?.remove(group));
    }
    match console.admin.group(group).await {
        Err(ClientError::Call(error)) if error.code() == Some(response::SUBSCRIPTION_GROUP_NOT_EXIST) => Ok(None),
        found => Ok(found?.pop().map(|(_, settings)| settings)),
    }
}

pub(super) async fn existing(console: &Console, group: &str) -> Result<SubscriptionGroupConfig, ApiError> {
    settings(console, group).await?.ok_or_else(|| ApiError::not_found(format!("no broker has the group {group}")))
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GroupDetails {
    name: String,
    lag: u64,
    out_per_second: f64,
    /// Retries before a message becomes a dead letter, unless the consumers have a number of their own.
    retries: Option<i32>,
    orderly: bool,
    /// The dead letters that no operator has resent or dismissed.
    dead_letters: u64,
    held: Vec<HeldTopic>,
    queues: Table<GroupQueueProgress>,
    members: Table<ConsumerGroupMember>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct GroupQueueProgress {
    topic: String,
    broker: String,
    queue: u32,
    /// The offset that the next message gets.
    next: u64,
    /// The offset of the oldest message that the group has not consumed.
    committed: u64,
    lag: u64,
    in_flight: u64,
    /// The store time of the last message that the group has consumed.
    consumed_at: Option<i64>,
    /// The store time of the message at `committed`.
    waiting_since: Option<i64>,
    /// The client that holds the queue.
    member: Option<String>,
    /// True if the row is no queue, but the sum of the group's lite topics.
    lite: bool,
}

pub(crate) async fn details(
    Extension(console): Extension<Console>,
    Path(GroupPath { group }): Path<GroupPath>,
) -> ApiResult<GroupDetails> {
    let admin = &console.admin;
    let settings = existing(&console, &group).await?;
    let progress = admin.progress(&group, None).await?;
    let since = admin.waiting_since(&group, &progress).await?;
    let members = members::gather(&console.fast_admin, &group, &progress).await?;
    let dead_letters = Box::pin(admin.open_dead_letters(&group)).await?;
    let row = |of: &QueueProgress| GroupQueueProgress {
        topic: of.queue.topic.clone(),
        broker: of.queue.broker_name.clone(),
        queue: of.queue.queue_id,
        next: of.end.0,
        committed: of.oldest.0,
        lag: of.lag(),
        in_flight: of.in_flight,
        consumed_at: of.consumed_at.map(|at| at.0),
        waiting_since: since.get(&of.queue).map(|at| at.0),
        member: members.iter().find(|member| member.held.contains(&of.queue)).map(|member| member.client.clone()),
        lite: progress.lite_parent.as_ref() == Some(&of.queue.topic),
    };
    let line = |words| console.lines.admin(words).argument(&group).end();
    let held = admin.held_messages(&console.masters().await?, &group).await?;
    Ok(Json(GroupDetails {
        name: group.clone(),
        lag: progress.queues.iter().map(QueueProgress::lag).sum(),
        out_per_second: progress.rate,
        retries: Some(settings.retry_max_times).filter(|retries| *retries >= 0),
        orderly: settings.consume_message_orderly,
        dead_letters,
        held: held.into_iter().map(|topic| HeldTopic::new(&group, topic, &console.lines)).collect(),
        queues: Table { rows: progress.queues.iter().map(row).collect(), command: line("group progress") },
        members: Table { rows: members, command: line("group status") },
    }))
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct NewGroup {
    name: String,
    /// Retries before a message becomes a dead letter.
    retries: Option<u16>,
    /// With true, the response is the problem `exists` if a broker has the group.
    only_if_new: Option<bool>,
}

/// Adds a group on every broker, or changes its retries there.
pub(crate) async fn put(
    Extension(console): Extension<Console>,
    JsonBody(NewGroup { name, retries, only_if_new }): JsonBody<NewGroup>,
) -> ApiResult<ActionResponse> {
    topic::check_group(&name).map_err(ApiError::invalid)?;
    let known = settings(&console, &name).await?;
    if known.is_some() && only_if_new == Some(true) {
        return Err(ApiError::exists(&name));
    }
    let known = known.unwrap_or_default();
    let retry_max_times = retries.map_or(known.retry_max_times, i32::from);
    // The attributes of a request are changes, so the group keeps those that it has.
    let settings =
        SubscriptionGroupConfig { group_name: name.clone(), retry_max_times, attributes: Default::default(), ..known };
    console.admin.put_group(&settings).await?;
    let words = if settings.consume_message_orderly { "group create --orderly" } else { "group create" };
    let command = console.lines.admin(words).argument(&name).option("retry-max-times", retry_max_times).end();
    Ok(Json(ActionResponse { done: format!("group {name} is set on every broker"), command: Some(command) }))
}

pub(crate) async fn delete(
    Extension(console): Extension<Console>,
    Path(GroupPath { group }): Path<GroupPath>,
    JsonBody(ConfirmationBody { confirm }): JsonBody<ConfirmationBody>,
) -> ApiResult<ActionResponse> {
    confirmed(&confirm, &group)?;
    console.admin.delete_group(&group).await?;
    let command = console.lines.admin("group delete").argument(&group).end();
    Ok(Json(ActionResponse { done: format!("group {group} and its offsets are deleted"), command: Some(command) }))
}
