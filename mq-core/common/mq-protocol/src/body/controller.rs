//! What Apache's tools read about a replica group, in Apache's shapes. [`crate::group`] has Checkback's own bodies.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::group::ReplicaStatus;

/// Apache counts epochs in a Java `int`. A larger number is shown as the largest one.
#[must_use]
pub fn java_epoch(number: u64) -> i32 {
    i32::try_from(number).unwrap_or(i32::MAX)
}

/// The response to CONTROLLER_ELECT_MASTER (1002).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BrokerMemberGroup {
    pub cluster: String,
    pub broker_name: String,
    pub broker_addrs: BTreeMap<u64, String>,
}

/// The response to CONTROLLER_GET_REPLICA_INFO (1004).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SyncStateSet {
    pub sync_state_set: Vec<u64>,
    pub sync_state_set_epoch: i32,
}

/// The response to CONTROLLER_GET_SYNC_STATE_DATA (1006), by broker name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BrokerReplicasInfo {
    pub replicas_info_table: BTreeMap<String, ReplicasInfo>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ReplicasInfo {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub master_broker_id: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub master_address: Option<String>,
    pub master_epoch: i32,
    pub sync_state_set_epoch: i32,
    pub in_sync_replicas: Vec<ReplicaIdentity>,
    pub not_in_sync_replicas: Vec<ReplicaIdentity>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ReplicaIdentity {
    pub broker_name: String,
    pub broker_id: u64,
    pub broker_address: String,
    pub alive: bool,
}

/// A broker's response to GET_BROKER_EPOCH_CACHE (1007).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct EpochEntryCache {
    pub cluster_name: String,
    pub broker_name: String,
    /// The id under which the broker registers at name servers.
    pub broker_id: u64,
    pub epoch_list: Vec<EpochEntry>,
    pub max_offset: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct EpochEntry {
    pub epoch: i32,
    pub start_offset: u64,
    pub end_offset: u64,
}

impl EpochEntryCache {
    /// Each epoch ends where the next one begins, and the last one at the end of the log.
    #[must_use]
    pub fn from_status(cluster_name: &str, broker_id: u64, status: &ReplicaStatus) -> Self {
        let ends = status.epochs.iter().skip(1).map(|next| next.start).chain([status.end]);
        let entries = status.epochs.iter().zip(ends).map(|(epoch, end)| EpochEntry {
            epoch: java_epoch(epoch.epoch.0),
            start_offset: epoch.start.0,
            end_offset: end.0,
        });
        Self {
            cluster_name: cluster_name.to_owned(),
            broker_name: status.group.clone(),
            broker_id,
            epoch_list: entries.collect(),
            max_offset: status.end.0,
        }
    }
}
