//! `mq admin cluster status`: the master and the slaves of each broker. `group_status` has the rows of replica groups.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use mq_admin::{Admin, RuntimeStats};
use mq_client::{CallError, ClientError};
use mq_protocol::body::{BrokerData, MASTER_ID, ReplicationStatus};
use mq_protocol::cluster::BrokerState;
use mq_protocol::codes::response;
use serde_json::Value;

use super::{drain, group_status};
use crate::output::OutputTable;

const COLUMNS: [&str; 11] =
    ["broker", "id", "address", "role", "state", "end", "durable", "committed", "lag bytes", "lag ms", "version"];

const NO_BROKER_REMARK: &str = "no broker is registered at these name servers: start one, and check its namesrvAddr. A \
    replica group begins with `mq admin cluster bootstrap`. `--replica ADDRESS` asks a running replica why it is not registered";

/// What a master or slave reports about itself.
struct ReplicaReport {
    stats: BTreeMap<String, String>,
    status: ReplicationStatus,
}

/// The replicas at `extra_addresses` are queried even if the name servers do not know them.
pub(super) async fn status(admin: &Admin, extra_addresses: &[String]) -> Result<OutputTable> {
    let controller = admin.find_controller().await;
    let mut brokers = match admin.clusters().await {
        Err(_) if !extra_addresses.is_empty() => BTreeMap::new(),
        clusters => clusters?.broker_addr_table,
    };
    let mut addresses: BTreeSet<String> = extra_addresses.iter().cloned().collect();
    if !matches!(controller, Ok(None)) {
        addresses.extend(brokers.values().flat_map(|broker| broker.broker_addrs.values().cloned()));
    }
    let mut remarks = Vec::new();
    let controller = controller.unwrap_or_else(|error| {
        remarks.push(no_leader_remark(&error));
        None
    });
    let (leader, reports) = controller.map(|controller| (controller.leader, controller.groups)).unzip();
    remarks.extend(leader.iter().map(|leader| format!("the controller's leader is {leader}")));
    let ((groups, errors), view) = tokio::join!(
        group_status::gather(admin, reports.unwrap_or_default(), addresses),
        Box::pin(admin.cluster_view())
    );
    remarks.extend(extra_addresses.iter().filter_map(|address| errors.get(address)).map(ToString::to_string));
    brokers.retain(|name, _| !groups.contains_key(name));
    let mut rows = Vec::new();
    for (name, group) in &groups {
        rows.extend(group.rows(name, leader.as_deref()));
        remarks.extend(group.remarks(name, leader.is_some()));
    }
    for broker in brokers.values() {
        rows.extend(master_and_slaves(admin, broker, &mut remarks).await);
    }
    for (name, record) in view.unwrap_or_default().brokers {
        let has_rows = groups.contains_key(&name) || brokers.contains_key(&name);
        let is_gone = record.state == BrokerState::Removed && !has_rows;
        if record.state != BrokerState::Active && !is_gone {
            remarks.push(drain::describe_state(&record));
        }
    }
    if rows.is_empty() {
        remarks.push(NO_BROKER_REMARK.into());
    }
    Ok(table(rows, !groups.is_empty()).remarks(remarks))
}

fn no_leader_remark(error: &ClientError) -> String {
    let reason = match error {
        // The whole error would add the general advice for its code to the name server's own.
        ClientError::Call(CallError::Rejected(rejection)) if rejection.code == response::CONTROLLER_NOT_LEADER => {
            format!("{} reports: {}", rejection.address, rejection.remark)
        }
        other => other.to_string(),
    };
    format!("the controller has no leader, so no replica can take over or leave the in-sync set: {reason}")
}

fn table(rows: Vec<Vec<Value>>, has_groups: bool) -> OutputTable {
    let columns = if has_groups { [&COLUMNS[..], &group_status::COLUMNS].concat() } else { COLUMNS.to_vec() };
    let mut table = OutputTable::new(&columns);
    if has_groups {
        // The remarks below a table have these.
        table = table.json_only(&["min", "controller"]);
    }
    for mut row in rows {
        row.resize(columns.len(), Value::Null);
        table.row(row);
    }
    table.optional(&["version", "durable"])
}

/// Returns the rows of a broker without a controller, and adds what is wrong with it to `remarks`.
async fn master_and_slaves(admin: &Admin, broker: &BrokerData, remarks: &mut Vec<String>) -> Vec<Vec<Value>> {
    let name = &broker.broker_name;
    let mut replicas = BTreeMap::new();
    for (id, address) in &broker.broker_addrs {
        replicas.insert(*id, (address, ReplicaReport::query(admin, address).await));
    }
    let master = replicas.get(&MASTER_ID).and_then(|(_, master)| master.as_ref().ok());
    if master.is_none() {
        remarks.push(format!(
            "{name} has no master and accepts no messages: start it, or make a slave the master \
             (docs/operate/repairs.md#promote-a-slave)"
        ));
    }
    let mut rows = Vec::new();
    for (id, (address, replica)) in &replicas {
        let mut row = vec![name.as_str().into(), (*id).into(), address.as_str().into()];
        let problem = match replica {
            Ok(replica) => {
                row.extend(replica.cells(master, replicas.len() == 2));
                replica.status.ha_client_runtime_info.problem.clone().or_else(|| RuntimeStats(&replica.stats).warning())
            }
            Err(error) => {
                row.extend([Value::Null, "no response".into()]);
                Some(error.to_string())
            }
        };
        remarks.extend(problem.map(|problem| format!("{name} {id}: {problem}")));
        rows.push(row);
    }
    rows
}

impl ReplicaReport {
    async fn query(admin: &Admin, address: &str) -> Result<Self, ClientError> {
        let (stats, status) = tokio::try_join!(admin.runtime_at(address), admin.replication_at(address))?;
        Ok(Self { stats, status })
    }

    fn offset(&self, name: &str) -> Option<i64> {
        self.stats.get(name)?.parse().ok()
    }

    /// Returns the cells from the role on. Apache's broker does not report all of them.
    fn cells(&self, master: Option<&Self>, is_only_slave: bool) -> [Value; 8] {
        let (status, following) = (&self.status, &self.status.ha_client_runtime_info);
        let master = if status.master { None } else { master.map(|master| &master.status) };
        let connection = master.and_then(|master| master.connection_of(following, is_only_slave));
        let state = match connection {
            _ if status.master => format!("{} in sync", slaves(status.in_sync_slave_nums)),
            _ if following.problem.is_some() || master.is_none_or(|master| master.ha_connection_info.is_empty()) => {
                "not connected".into()
            }
            Some(connection) if connection.in_sync => "in sync".into(),
            Some(_) => "behind".into(),
            None => "unknown".into(),
        };
        let lag = master.map(|master| (master.master_commit_log_max_offset - following.max_offset).max(0));
        let role = self.stats.get("brokerRole").map_or(if status.master { "MASTER" } else { "SLAVE" }, String::as_str);
        [
            role.into(),
            state.into(),
            self.offset("commitLogMaxOffset").into(),
            self.offset("commitLogDurableOffset").into(),
            self.offset("commitLogCommittedOffset").filter(|_| status.master).into(),
            connection.map(|connection| connection.diff).or(lag).into(),
            connection.and_then(|connection| connection.lag_ms).into(),
            self.stats.get("brokerVersionDesc").cloned().into(),
        ]
    }
}

fn slaves(count: u32) -> String {
    if count == 1 { "1 slave".into() } else { format!("{count} slaves") }
}
