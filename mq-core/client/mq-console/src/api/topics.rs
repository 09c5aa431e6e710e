//! The pages of topics: their list, the route, queues and readers of one, and adding and deleting.

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use axum::extract::{Extension, Path, Query};
use mq_admin::{Master, QueueProgress, TopicSettings, concurrently};
use mq_client::{ClientError, RouteError};
use mq_protocol::body::{self, TopicKind, TopicListQuery, TopicSummary, perm};
use mq_protocol::topic::{self, is_system_group};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::groups::GroupRestriction;
use super::{ConfirmationBody, TopicPath};
use crate::console::Console;
use crate::json_body::JsonBody;
use crate::problem::{ApiError, ApiResult, ProblemKind, confirmed, none_if_denied};
use crate::tables::{ActionResponse, MAX_ROWS, Page, PageQuery, Table};

#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct TopicFilter {
    /// The default is `user`.
    kind: Option<TopicKindFilter>,
    /// A part of the name, in any case.
    search: Option<String>,
}

#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(untagged, expecting = "user, all, or a kind of topics is expected")]
enum TopicKindFilter {
    Several(TopicKindPreset),
    One(TopicKind),
}

#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
enum TopicKindPreset {
    /// All kinds but retries, dead letters and the system's topics.
    User,
    All,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Topic {
    name: String,
    kind: TopicKind,
    queues: u32,
    /// `rw`, `r`, `w` or `none`.
    perm: &'static str,
    /// The messages on disk. Apache's broker does not report them in a list.
    messages: Option<u64>,
    in_per_second: Option<f64>,
}

pub(crate) async fn list(
    Extension(console): Extension<Console>,
    Query(filter): Query<TopicFilter>,
    Query(paging): Query<PageQuery>,
) -> ApiResult<Page<Topic>> {
    let kinds = match filter.kind {
        None | Some(TopicKindFilter::Several(TopicKindPreset::User)) => TopicKind::USER_KINDS.into(),
        Some(TopicKindFilter::Several(TopicKindPreset::All)) => Vec::new(),
        Some(TopicKindFilter::One(kind)) => vec![kind],
    };
    let is_user_kind = kinds.first().is_some_and(|kind| TopicKind::USER_KINDS.contains(kind));
    let query = TopicListQuery {
        kinds,
        search: filter.search.unwrap_or_default(),
        skip: paging.number()?,
        limit: paging.limit(),
    };
    let page = console.admin.topic_page(&console.masters().await?, &query).await?;
    let row = |TopicSummary { name, kind, queues, perm, messages, rate }| Topic {
        name,
        kind,
        queues,
        perm: perm::letters(perm),
        messages,
        in_per_second: rate,
    };
    Ok(Json(Page {
        rows: page.rows.into_iter().map(row).collect(),
        next: paging.after(query.skip, page.total),
        total: Some(page.total as u64),
        command: console.lines.admin(if is_user_kind { "topic list" } else { "topic list --all" }).end(),
    }))
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TopicDetails {
    name: String,
    kind: TopicKind,
    in_per_second: f64,
    /// How long the archive keeps the topic's messages. Without a value, the broker's setting applies.
    retention_hours: Option<u64>,
    route: Table<TopicBrokerRoute>,
    queues: Table<TopicQueue>,
    /// The first 200 groups that read the topic, by name.
    groups: Table<TopicGroupLag>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct TopicBrokerRoute {
    cluster: Option<String>,
    broker: String,
    addresses: Vec<String>,
    read_queues: u32,
    write_queues: u32,
    perm: &'static str,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct TopicQueue {
    broker: String,
    queue: u32,
    /// The offset of the oldest message on disk.
    first: u64,
    /// The offset that the next message gets.
    next: u64,
    last_stored_at: Option<i64>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct TopicGroupLag {
    group: String,
    /// It has no value if the user lacks Get on the group.
    lag: Option<u64>,
    restriction: Option<GroupRestriction>,
}

pub(crate) async fn details(
    Extension(console): Extension<Console>,
    Path(TopicPath { topic }): Path<TopicPath>,
) -> ApiResult<TopicDetails> {
    let configs = console.admin.topic_configs(&topic).await?;
    let (master, config) =
        configs.first().ok_or_else(|| ApiError::not_found(format!("no broker has the topic {topic}")))?;
    let stats = console.admin.topic_stats(&topic).await?;
    let route = match console.admin.route(&topic).await {
        // The broker of a new topic has not registered it yet.
        Err(ClientError::Route(RouteError::NoTopic { .. })) => Vec::new(),
        route => route_rows(route?),
    };
    let masters: Vec<Master> = configs.iter().map(|(master, _)| master.clone()).collect();
    let readers = readers(&console, &masters, &topic).await?;
    let queues = stats.offset_table.into_iter().map(|(queue, offsets)| TopicQueue {
        broker: queue.0.broker_name,
        queue: queue.0.queue_id,
        first: offsets.min_offset,
        next: offsets.max_offset,
        last_stored_at: Some(offsets.last_update_timestamp).filter(|at| *at > 0),
    });
    let line = |words| console.lines.admin(words).argument(&topic).end();
    Ok(Json(TopicDetails {
        name: topic.clone(),
        kind: TopicKind::from_config(config, &master.cluster, &master.name),
        in_per_second: stats.topic_put_tps,
        retention_hours: TopicSettings::retention_hours(config),
        route: Table { rows: route, command: line("topic route") },
        queues: Table { rows: queues.collect(), command: line("topic status") },
        groups: Table { rows: readers, command: line("topic rates") },
    }))
}

fn route_rows(route: body::TopicRoute) -> Vec<TopicBrokerRoute> {
    let brokers: BTreeMap<&str, _> =
        route.broker_datas.iter().map(|broker| (broker.broker_name.as_str(), broker)).collect();
    let row = |queues: body::QueueData| {
        let broker = brokers.get(queues.broker_name.as_str());
        TopicBrokerRoute {
            cluster: broker.map(|broker| broker.cluster.clone()),
            addresses: broker.iter().flat_map(|broker| broker.broker_addrs.values().cloned()).collect(),
            broker: queues.broker_name,
            read_queues: queues.read_queue_nums,
            write_queues: queues.write_queue_nums,
            perm: perm::letters(queues.perm),
        }
    };
    route.queue_datas.into_iter().map(row).collect()
}

async fn readers(console: &Console, masters: &[Master], topic: &str) -> Result<Vec<TopicGroupLag>, ClientError> {
    let mut groups = BTreeSet::new();
    for master in masters {
        groups.extend(console.admin.groups_of(master, topic).await?);
    }
    groups.retain(|group| !is_system_group(group));
    let mut tables = Vec::new();
    // The list of groups shows no restrictions on Apache's brokers either.
    if console.are_checkback(masters).await? {
        for master in masters {
            tables.push(console.admin.all_groups(master).await?);
        }
    }
    let mut calls = Vec::new();
    for group in groups.into_iter().take(MAX_ROWS as usize) {
        let restriction = tables.iter().filter_map(|table| GroupRestriction::from_settings(table.get(&group)?)).min();
        calls.push(reader(console, topic, group, restriction));
    }
    concurrently(calls).await
}

async fn reader(
    console: &Console,
    topic: &str,
    group: String,
    restriction: Option<GroupRestriction>,
) -> Result<TopicGroupLag, ClientError> {
    let progress = none_if_denied(console.admin.progress(&group, Some(topic)).await)?;
    let lag = progress.map(|progress| progress.queues.iter().map(QueueProgress::lag).sum::<u64>());
    Ok(TopicGroupLag { group, lag, restriction })
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct NewTopic {
    name: String,
    /// The number of queues on each broker.
    queues: u32,
    /// One of the kinds of users.
    kind: Option<TopicKind>,
    /// `rw`, `r` or `w`.
    perm: Option<String>,
    /// How long the archive keeps the topic's messages. With 0, the broker's setting applies.
    retention_hours: Option<u64>,
    /// With true, the response is the problem `exists` if a broker has the topic.
    only_if_new: Option<bool>,
}

/// Adds a topic on every broker, or changes it there. What is not given stays as it is.
pub(crate) async fn put(
    Extension(console): Extension<Console>,
    JsonBody(NewTopic { name, queues, kind, perm, retention_hours, only_if_new }): JsonBody<NewTopic>,
) -> ApiResult<ActionResponse> {
    topic::check_topic(&name).map_err(ApiError::invalid)?;
    let bits = perm.as_deref().map(perm::parse).transpose().map_err(ApiError::invalid)?;
    let not_a_user_kind =
        || ApiError::invalid("only brokers make topics of retries, of dead letters and of the system");
    let attribute = kind.map(|kind| kind.attribute().ok_or_else(not_a_user_kind)).transpose()?;
    let known = console.admin.topic_settings(&name).await?;
    if known.is_some() && only_if_new == Some(true) {
        return Err(ApiError::exists(&name));
    }
    let known = known.unwrap_or_else(|| TopicSettings::with_queues(queues));
    if queues < known.read_queues {
        let why = format!(
            "topic {name} has {} queues, and nobody would read what is left in the removed ones; `mq admin topic create --shrink` \
             removes them anyway",
            known.read_queues
        );
        return Err(ApiError::new(ProblemKind::Rejected, why));
    }
    let attributes = attribute.map(|value| format!("+{}={value}", TopicKind::ATTRIBUTE));
    let line = console.lines.admin("topic create").argument(&name).option("queues", queues);
    let retention = retention_hours.map(|hours| if hours == 0 { "default".to_owned() } else { format!("{hours}h") });
    let line = line.optional("perm", perm).optional("retention", retention);
    let command = line.optional("attributes", attributes.as_ref()).end();
    let mut settings = TopicSettings {
        read_queues: queues,
        write_queues: queues,
        perm: bits.unwrap_or(known.perm),
        attributes,
        ..known
    };
    if let Some(hours) = retention_hours {
        settings.set_retention_hours(hours);
    }
    console.admin.create_topic(&name, settings).await?;
    Ok(Json(ActionResponse {
        done: format!("topic {name} has {queues} queues on every broker"),
        command: Some(command),
    }))
}

pub(crate) async fn delete(
    Extension(console): Extension<Console>,
    Path(TopicPath { topic }): Path<TopicPath>,
    JsonBody(ConfirmationBody { confirm }): JsonBody<ConfirmationBody>,
) -> ApiResult<ActionResponse> {
    confirmed(&confirm, &topic)?;
    console.admin.delete_topic(&topic).await?;
    let command = console.lines.admin("topic delete").argument(&topic).end();
    Ok(Json(ActionResponse { done: format!("topic {topic} and its messages are deleted"), command: Some(command) }))
}
