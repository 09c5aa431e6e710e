//! The pages of brokers: their list, the settings and the store of one, and what frees a full disk.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::{Extension, Path};
use mq_admin::{Admin, CleanupTarget, RuntimeStats};
use mq_client::ClientError;
use mq_protocol::cluster::{BrokerState, ClusterView};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::nodes::{self, BrokerNodeRow, NodeStatus};
use crate::console::{Console, SettingEffectTime};
use crate::error_text;
use crate::json_body::JsonBody;
use crate::problem::{ApiError, ApiResult, ProblemKind, confirmed};
use crate::seen_nodes::NodeIdentity;
use crate::tables::Table;

pub(super) const RETENTION: &str = "fileReservedTime";
const FILE_BYTES: &str = "mappedFileSizeCommitLog";

#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct BrokerPath {
    name: String,
}

/// One broker. Settings and statistics are those of its master, or of another node while no master responds.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BrokerDetails {
    /// The master comes first.
    replicas: Table<BrokerNodeRow>,
    /// The number of the log's files.
    files: Option<u64>,
    file_bytes: Option<u64>,
    retention_hours: Option<u64>,
    /// The command that shows the archive.
    archive_command: String,
    settings: Table<BrokerSettingEntry>,
    stats: Table<RuntimeStat>,
}

/// A key of `broker.conf`. Only a setting of Checkback's broker has more than its value.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct BrokerSettingEntry {
    key: String,
    value: String,
    /// The value that applies until the next start, if a change waits for it.
    until_restart: Option<String>,
    default: Option<&'static str>,
    meaning: Option<&'static str>,
    /// The allowed values.
    expected: Option<String>,
    change: Option<SettingEffectTime>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct RuntimeStat {
    name: String,
    value: String,
}

/// The outcome of a change that several nodes may have got.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BrokerChangeResponse {
    /// The response of each node.
    done: String,
    /// The command that does the same.
    command: String,
    /// True if the change has failed on some of the nodes.
    is_partial: bool,
    /// The number of files that the master's log has lost by a cleanup. Apache's broker removes them later, and has no value.
    removed_files: Option<u64>,
}

/// Returns a setting that is a number.
pub(super) fn number(settings: &BTreeMap<String, String>, key: &str) -> Option<u64> {
    settings.get(key)?.parse().ok()
}

/// Lists the nodes, and as offline those that only this console or the other brokers remember.
pub(super) fn table(console: &Console, nodes: Vec<NodeStatus>, view: &ClusterView) -> Table<BrokerNodeRow> {
    let mut rows: Vec<BrokerNodeRow> = nodes.into_iter().map(|node| node.row).collect();
    let identity = |row: &BrokerNodeRow| NodeIdentity {
        cluster: row.cluster.clone(),
        name: row.name.clone(),
        id: row.id,
        address: row.address.clone(),
    };
    let missing = console.seen_nodes.lock().update(rows.iter().map(identity).collect(), mq_client::now());
    let state = |name: &str| view.brokers.get(name).map(|record| record.state);
    let offline = |name: String| BrokerNodeRow { name, is_offline: true, ..BrokerNodeRow::default() };
    for (NodeIdentity { cluster, name, id, address }, seen_at) in missing {
        if state(&name) != Some(BrokerState::Removed) {
            rows.push(BrokerNodeRow { cluster, id, address, seen_at: Some(seen_at.0), ..offline(name) });
        }
    }
    for record in view.members() {
        if rows.iter().all(|row| row.name != record.name) {
            rows.push(offline(record.name.clone()));
        }
    }
    for row in &mut rows {
        row.is_draining = matches!(state(&row.name), Some(BrokerState::Draining | BrokerState::Moved));
    }
    rows.sort_by(|one, other| one.name.cmp(&other.name));
    Table { rows, command: console.lines.admin("cluster list").end() }
}

pub(crate) async fn list(Extension(console): Extension<Console>) -> ApiResult<Table<BrokerNodeRow>> {
    let admin = &console.fast_admin;
    let (nodes, view) = tokio::try_join!(nodes::gather(admin, None), Box::pin(admin.cluster_view()))?;
    Ok(Json(table(&console, nodes.all, &view)))
}

/// Returns the nodes of a broker, with the master first. There is at least one.
async fn nodes_of(admin: &Admin, name: &str) -> Result<Vec<NodeStatus>, ApiError> {
    let nodes = nodes::gather(admin, Some(name)).await?.all;
    if nodes.is_empty() {
        return Err(ApiError::not_found(format!("the name servers know no broker {name}")));
    }
    Ok(nodes)
}

/// Fails while no node responds, so that a page keeps what it shows, and its open dialog.
pub(crate) async fn details(
    Extension(console): Extension<Console>,
    Path(BrokerPath { name }): Path<BrokerPath>,
) -> ApiResult<BrokerDetails> {
    let nodes = nodes_of(&console.fast_admin, &name).await?;
    let Some(shown) = nodes.iter().find(|node| node.row.is_reachable).cloned() else {
        let why = nodes[0].row.problem.as_deref().unwrap_or_default();
        return Err(ApiError::new(ProblemKind::Unreachable, format!("no node of {name} responds: {why}")));
    };
    let settings = console.admin.settings(&shown.target()).await?;
    let file_bytes = number(&settings, FILE_BYTES).filter(|bytes| *bytes > 0);
    let log_bytes = shown.row.store.as_ref().map(|store| store.log_end.saturating_sub(store.log_start));
    let until_restart = RuntimeStats(&shown.stats).settings_until_restart();
    let setting = |(key, value): (&String, &String)| {
        let doc = if shown.row.checkback { console.setting_doc(key) } else { None };
        BrokerSettingEntry {
            key: key.clone(),
            value: value.clone(),
            until_restart: until_restart.get(key.as_str()).copied().map(str::to_owned),
            default: doc.map(|doc| doc.default),
            meaning: doc.map(|doc| doc.help),
            expected: doc.map(|doc| doc.expected.clone()),
            change: doc.map(|doc| doc.change),
        }
    };
    let entries = settings.iter().map(setting).collect();
    let mut replicas = table(&console, nodes, &ClusterView::default()).rows;
    replicas.retain(|row| row.name == name);
    let line = |words| console.lines.admin(words).option("broker", &name).end();
    Ok(Json(BrokerDetails {
        replicas: Table { rows: replicas, command: console.lines.admin("cluster status").end() },
        files: log_bytes.zip(file_bytes).map(|(log, file)| log.div_ceil(file)),
        file_bytes,
        retention_hours: number(&settings, RETENTION),
        archive_command: console.lines.mq("tier status").option("broker", &name).end(),
        settings: Table { rows: entries, command: line("broker config") },
        stats: Table {
            rows: shown.stats.into_iter().map(|(name, value)| RuntimeStat { name, value }).collect(),
            command: line("broker status"),
        },
    }))
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ChangeSettingRequest {
    key: String,
    value: String,
    /// The broker's name.
    confirm: String,
}

/// A setting that counts at once goes to the slaves too, because each of them removes its own files. Other settings may
/// differ between the nodes, and go to the master only.
pub(crate) async fn set(
    Extension(console): Extension<Console>,
    Path(BrokerPath { name }): Path<BrokerPath>,
    JsonBody(ChangeSettingRequest { key, value, confirm }): JsonBody<ChangeSettingRequest>,
) -> ApiResult<BrokerChangeResponse> {
    confirmed(&confirm, &name)?;
    let mut nodes = nodes_of(&console.admin, &name).await?;
    let doc = console.setting_doc(&key);
    // Slaves copy a replicated setting from their master, and would reject the request.
    let is_copied = doc.is_some_and(|doc| doc.is_replicated) && nodes.iter().any(|node| node.row.checkback);
    if is_copied || doc.is_none_or(|doc| doc.change != SettingEffectTime::AtOnce) {
        nodes.truncate(1);
    }
    let command = console.lines.admin("broker set").argument(&format!("{key}={value}")).option("broker", &name).end();
    let setting = [(key.clone(), value.clone())];
    let mut responses = Vec::new();
    for node in &nodes {
        responses.push(console.admin.change_settings(&node.target(), &setting).await);
    }
    outcome(&format!("{key} is {value}"), command, &nodes, responses).map(Json)
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CleanupRequest {
    what: CleanupKind,
    /// The broker's name.
    confirm: String,
}

#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
enum CleanupKind {
    /// Files of the log that are older than fileReservedTime. The statistic maxFilesPerCleaning limits their number.
    Log,
    /// Files of queues and indexes whose messages the log no longer has.
    Queues,
    /// Messages of deleted topics.
    Topics,
}

pub(crate) async fn clean(
    Extension(console): Extension<Console>,
    Path(BrokerPath { name }): Path<BrokerPath>,
    JsonBody(CleanupRequest { what, confirm }): JsonBody<CleanupRequest>,
) -> ApiResult<BrokerChangeResponse> {
    confirmed(&confirm, &name)?;
    let (what, word) = match what {
        CleanupKind::Log => (CleanupTarget::Log, "log"),
        CleanupKind::Queues => (CleanupTarget::Queues, "queues"),
        CleanupKind::Topics => (CleanupTarget::Topics, "topics"),
    };
    let mut nodes = nodes_of(&console.admin, &name).await?;
    // Slaves follow their master in which topics they keep.
    if what == CleanupTarget::Topics {
        nodes.truncate(1);
    }
    let mut responses = Vec::new();
    let mut removed_files = None;
    for node in &nodes {
        let response = console.admin.clean(&node.target(), what).await;
        if responses.is_empty() {
            removed_files = response.as_ref().ok().and_then(|cleaned| cleaned.removed_files);
        }
        responses.push(response.map(|cleaned| cleaned.remark));
    }
    let command = console.lines.admin("broker clean").argument(word).option("broker", &name).end();
    Ok(Json(BrokerChangeResponse { removed_files, ..outcome("cleaned", command, &nodes, responses)? }))
}

/// Fails with the first node's error if no node did what was asked.
fn outcome(
    done: &str,
    command: String,
    nodes: &[NodeStatus],
    responses: Vec<Result<String, ClientError>>,
) -> Result<BrokerChangeResponse, ApiError> {
    if responses.iter().all(Result::is_err)
        && let Some(Err(error)) = responses.first()
    {
        return Err(error.clone().into());
    }
    let sentence = |(node, response): (&NodeStatus, Result<String, ClientError>)| match response {
        Ok(remark) if remark.is_empty() => format!("{}: {done}", node.row.address),
        Ok(remark) => format!("{}: {done}; {remark}", node.row.address),
        Err(error) => format!("{}: failed: {}", node.row.address, error_text::sentence(&error)),
    };
    let is_partial = responses.iter().any(Result::is_err);
    let done = nodes.iter().zip(responses).map(sentence).collect::<Vec<_>>().join(". ");
    Ok(BrokerChangeResponse { done, command, is_partial, removed_files: None })
}
