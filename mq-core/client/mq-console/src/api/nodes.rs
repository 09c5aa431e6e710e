//! Finds every master, slave and replica, asks all of them at the same time, and makes a row of each.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use mq_admin::{Admin, Master, RuntimeStats};
use mq_client::ClientError;
use mq_protocol::body::{ClusterInfo, MASTER_ID, ReplicationStatus, TierStatus};
use mq_protocol::group::{Replica, ReplicaGroupReports, ReplicaRole};
use schemars::JsonSchema;
use serde::Serialize;

use crate::error_text::sentence;
use crate::problem::is_denial;

/// By default Apache's broker rejects sends on a disk that is this full.
const APACHE_FULL_PERCENT: u64 = 90;

/// A master, a slave or a replica.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BrokerNodeRow {
    pub(super) cluster: String,
    pub(super) name: String,
    pub(super) id: Option<u64>,
    pub(super) address: String,
    pub(super) role: Option<String>,
    pub(super) is_master: bool,
    /// True if it is Checkback's broker, which supports our own requests.
    pub(super) checkback: bool,
    pub(super) version: Option<String>,
    pub(super) started_at: Option<u64>,
    pub(super) in_per_second: Option<f64>,
    pub(super) out_per_second: Option<f64>,
    pub(super) in_today: Option<u64>,
    pub(super) out_today: Option<u64>,
    /// True if a slave is in sync with its master. A master has no value.
    pub(super) in_sync: Option<bool>,
    /// The bytes of its master's log that a slave lacks.
    pub(super) lag_bytes: Option<u64>,
    pub(super) problem: Option<String>,
    pub(super) is_reachable: bool,
    pub(super) store: Option<StoreStatus>,
    /// It has no value if the tier is off.
    pub(super) archive: Option<ArchiveStatus>,
    /// The settings whose saved change waits for the node's next start.
    pub(super) pending_settings: Vec<String>,
    /// True from the start of the broker's drain until its removal.
    pub(super) is_draining: bool,
    /// True if the name servers no longer list the node. Its address is empty if only other brokers know it.
    pub(super) is_offline: bool,
    /// When this console last found an offline node listed.
    pub(super) seen_at: Option<i64>,
}

/// What a node knows about its archive in object storage.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ArchiveStatus {
    bucket: String,
    branch: Option<String>,
    is_encrypted: bool,
    log_start: u64,
    log_end: u64,
    /// The store time of the oldest archived message.
    oldest_at: Option<i64>,
    /// The committed bytes that are not uploaded.
    pub(super) pending_bytes: u64,
    /// The age of the oldest of these bytes.
    pub(super) pending_ms: u64,
    /// The number of ranges of the log that were removed before they were archived.
    gaps: u64,
    pub(super) damaged_reads: u64,
    pub(super) error: Option<String>,
    /// True if the error lasts until an operator acts.
    pub(super) is_conflict: bool,
}

impl From<TierStatus> for ArchiveStatus {
    fn from(status: TierStatus) -> Self {
        Self {
            bucket: status.bucket,
            branch: status.branch,
            is_encrypted: status.is_encrypted,
            log_start: status.start.0,
            log_end: status.uploaded_end.0,
            oldest_at: status.oldest_time.map(|time| time.0),
            pending_bytes: status.committed_end.0.saturating_sub(status.uploaded_end.0),
            pending_ms: status.pending_ms,
            gaps: status.gaps,
            damaged_reads: status.damaged_reads,
            error: status.error,
            is_conflict: status.is_conflict,
        }
    }
}

#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct StoreStatus {
    pub(super) log_start: u64,
    pub(super) log_end: u64,
    /// The store time of the oldest message.
    pub(super) oldest_at: Option<u64>,
    /// The bytes of the log that are not on disk yet.
    pub(super) flush_lag_bytes: Option<u64>,
    /// The bytes of the log that consumers do not see yet.
    pub(super) dispatch_lag_bytes: Option<u64>,
    pub(super) disk_used_percent: Option<u64>,
    pub(super) disk_total_bytes: Option<u64>,
    pub(super) disk_free_bytes: Option<u64>,
    /// True if the disk has no room for the next file of the log. Sends are rejected when the last file is nearly used up.
    pub(super) is_full: bool,
}

/// A row, and the responses from which it was made.
#[derive(Clone, Debug, Default)]
pub(super) struct NodeStatus {
    pub(super) row: BrokerNodeRow,
    pub(super) stats: BTreeMap<String, String>,
    /// The controller's entry, if a controller decides its role.
    replica: Option<Replica>,
    replication: Option<ReplicationStatus>,
}

#[derive(Debug)]
pub(super) struct ClusterNodes {
    /// Ordered by broker name. Each broker's master comes first.
    pub(super) all: Vec<NodeStatus>,
    /// Why the controller does not respond, if there is one.
    pub(super) controller_error: Option<ClientError>,
}

impl NodeStatus {
    /// Returns the target for `Admin`'s requests, most of which only a master serves.
    pub(super) fn target(&self) -> Master {
        Master {
            cluster: self.row.cluster.clone(),
            name: self.row.name.clone(),
            address: self.row.address.as_str().into(),
        }
    }

    pub(super) fn number(&self, name: &str) -> Option<u64> {
        RuntimeStats(&self.stats).number(name)
    }
}

/// Asks the nodes of one broker, or of all. A node that does not respond has a row that says so.
pub(super) async fn gather(admin: &Admin, name: Option<&str>) -> Result<ClusterNodes, ClientError> {
    let (clusters, controller) = tokio::join!(admin.clusters(), admin.find_controller());
    let (groups, controller_error) = match controller {
        Ok(controller) => (controller.map(|controller| controller.groups).unwrap_or_default(), None),
        Err(error) => (ReplicaGroupReports::new(), Some(error)),
    };
    let mut known = known(&clusters?, &groups);
    known.retain(|node| name.is_none_or(|name| node.row.name == name));
    let mut all = try_join_all(known.into_iter().map(|node| query_node(admin, node))).await?;
    all.sort_by_cached_key(|node| (node.row.name.clone(), !node.row.is_master, node.row.id));
    all.chunk_by_mut(|one, next| one.row.name == next.row.name).for_each(compare_with_master);
    Ok(ClusterNodes { all, controller_error })
}

/// Returns the replicas that the controller knows, also dead ones, and the other brokers that are registered.
fn known(clusters: &ClusterInfo, groups: &ReplicaGroupReports) -> Vec<NodeStatus> {
    let row = |cluster: &str, name: &str, id, address: &str| BrokerNodeRow {
        cluster: cluster.to_owned(),
        name: name.to_owned(),
        id: Some(id),
        address: address.to_owned(),
        ..BrokerNodeRow::default()
    };
    let mut nodes = Vec::new();
    for (name, group) in groups {
        for (id, replica) in &group.state.replicas {
            let is_master = group.state.master == Some(*id);
            let in_sync = (!is_master).then(|| group.state.in_sync.contains(id));
            let row =
                BrokerNodeRow { is_master, in_sync, ..row(&group.cluster, name, id.0, &replica.addresses.clients) };
            nodes.push(NodeStatus { row, replica: Some(replica.clone()), ..NodeStatus::default() });
        }
    }
    for broker in clusters.broker_addr_table.values().filter(|broker| !groups.contains_key(&broker.broker_name)) {
        for (id, address) in &broker.broker_addrs {
            let row = BrokerNodeRow {
                is_master: *id == MASTER_ID,
                ..row(&broker.cluster, &broker.broker_name, *id, address)
            };
            nodes.push(NodeStatus { row, ..NodeStatus::default() });
        }
    }
    nodes
}

async fn query_node(admin: &Admin, mut node: NodeStatus) -> Result<NodeStatus, ClientError> {
    let responses = async {
        let stats = admin.runtime_at(&node.row.address).await?;
        // This fails if another broker has the replica's address now.
        let status = match &node.replica {
            Some(replica) => Some(admin.status_of(replica).await?),
            None => None,
        };
        Ok::<_, ClientError>((stats, status))
    }
    .await;
    let (stats, status) = match responses {
        Ok(responses) => responses,
        // A row would report the node as down.
        Err(error) if is_denial(&error) => return Err(error),
        Err(error) => {
            node.row.problem = Some(sentence(&error));
            return Ok(node);
        }
    };
    node.stats = stats;
    node.row = with_stats(node.row, RuntimeStats(&node.stats));
    if node.row.checkback {
        let tier = admin.tier_status_at(&node.row.address).await.ok();
        node.row.archive = tier.filter(|tier| tier.enabled).map(ArchiveStatus::from);
    }
    if let Some(status) = status {
        node.row.role = Some(role_name(status.role).to_owned());
        node.row.problem = status.problem.or(node.row.problem);
    } else {
        node.replication = admin.replication_at(&node.row.address).await.ok();
        let following = node.replication.as_ref().and_then(|status| status.ha_client_runtime_info.problem.clone());
        node.row.problem = following.or(node.row.problem);
    }
    Ok(node)
}

fn role_name(role: ReplicaRole) -> &'static str {
    match role {
        ReplicaRole::Waiting => "WAITING",
        ReplicaRole::Slave => "SLAVE",
        ReplicaRole::Elected => "ELECTED",
        ReplicaRole::Master => "MASTER",
    }
}

fn with_stats(row: BrokerNodeRow, stats: RuntimeStats<'_>) -> BrokerNodeRow {
    let (disk_total_bytes, disk_free_bytes) = stats.disk_bytes().unzip();
    let disk_used_percent = stats.disk_used_percent();
    let store = StoreStatus {
        log_start: stats.number("commitLogMinOffset").unwrap_or(0),
        log_end: stats.number("commitLogMaxOffset").unwrap_or(0),
        oldest_at: stats.number("earliestMessageTimeStamp").filter(|at| *at > 0),
        flush_lag_bytes: stats.bytes("remainHowManyDataToFlush"),
        dispatch_lag_bytes: stats.number("dispatchBehindBytes"),
        disk_used_percent,
        disk_total_bytes,
        disk_free_bytes,
        is_full: stats.text("diskFull").map_or(disk_used_percent > Some(APACHE_FULL_PERCENT), |full| full == "true"),
    };
    BrokerNodeRow {
        role: Some(stats.text("brokerRole").unwrap_or(if row.is_master { "MASTER" } else { "SLAVE" }).to_owned()),
        checkback: stats.is_checkback(),
        version: stats.text("brokerVersionDesc").map(str::to_owned),
        started_at: stats.number("bootTimestamp"),
        in_per_second: stats.rate("putTps"),
        out_per_second: stats.rate("getTransferredTps").or(stats.rate("getTransferedTps")),
        in_today: stats.difference("msgPutTotalTodayMorning", "msgPutTotalTodayNow"),
        out_today: stats.difference("msgGetTotalTodayMorning", "msgGetTotalTodayNow"),
        problem: stats.warning(),
        pending_settings: stats.settings_until_restart().into_keys().map(str::to_owned).collect(),
        is_reachable: true,
        store: Some(store),
        ..row
    }
}

/// Computes the lag of each slave of one broker. For replicas, the controller has reported who is in sync.
fn compare_with_master(nodes: &mut [NodeStatus]) {
    let Some((master, slaves)) = nodes.split_first_mut().filter(|(first, _)| first.row.is_master) else { return };
    let is_only_slave = slaves.len() == 1;
    for slave in slaves {
        let ends = master.row.store.as_ref().zip(slave.row.store.as_ref());
        slave.row.lag_bytes = ends.map(|(master, slave)| master.log_end.saturating_sub(slave.log_end));
        let Some((master, own)) = master.replication.as_ref().zip(slave.replication.as_ref()) else { continue };
        let following = &own.ha_client_runtime_info;
        slave.row.in_sync = match following.problem.is_some() || master.ha_connection_info.is_empty() {
            true => Some(false),
            false => master.connection_of(following, is_only_slave).map(|connection| connection.in_sync),
        };
    }
}
