//! The directory of `mq up --nodes` or `--brokers`, which holds the stores of several nodes.
//!
//! ```text
//! STORE/nodes.json          the ports; the file also says which groups are bootstrapped
//! STORE/config/tls/         the self-signed certificate that all children share, unless the user gives one
//! STORE/node1/broker.conf   the user's settings and this node's, written at each start
//! STORE/node1/store/        the replica
//! STORE/node1/controller/   the name server's part of the controller
//! ```
//!
//! The nodes are numbered through all groups. Only those of the first group have a name server.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use mq_broker::read_user_table;
use serde::{Deserialize, Serialize};

pub(crate) const PORTS_FILE: &str = "nodes.json";
/// The largest value of `--nodes`.
const MAX_NODES: usize = 5;
/// The largest value of `--brokers`.
pub(crate) const MAX_BROKERS: usize = BROKER_NAMES.len();
/// The broker names of the groups. The user may override the first. They are fixed because the default, the host name,
/// may differ at the next start.
pub(crate) const BROKER_NAMES: [&str; 8] =
    ["broker-a", "broker-b", "broker-c", "broker-d", "broker-e", "broker-f", "broker-g", "broker-h"];

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NodePorts {
    pub(crate) name_servers: Vec<u16>,
    pub(crate) replicas: Vec<u16>,
}

/// Fails if this directory belongs to `mq up --nodes`. A single broker would start there without its messages.
pub(crate) fn reject_multi_node_directory(store: &Path) -> Result<()> {
    ensure!(
        !is_multi_node_directory(store),
        "{} holds a replica group: start it with `mq up --nodes` or `--brokers`, or choose another --store",
        store.display()
    );
    Ok(())
}

pub(crate) fn is_multi_node_directory(store: &Path) -> bool {
    store.join(PORTS_FILE).exists()
}

/// Returns the ports of the last start in `root`. There are none if it has no group.
pub(crate) fn saved_ports(root: &Path) -> Result<NodePorts> {
    let saved = if is_multi_node_directory(root) { read_ports(&root.join(PORTS_FILE))? } else { None };
    Ok(saved.unwrap_or_default())
}

/// Returns the stores of the replicas in `root`, or `root` itself if it has no group.
pub(crate) fn stores(root: &Path) -> Vec<PathBuf> {
    if is_multi_node_directory(root) {
        (0..MAX_BROKERS * MAX_NODES).map(|node| store(root, node)).collect()
    } else {
        vec![root.to_owned()]
    }
}

/// Fails if a user file is damaged.
pub(crate) fn has_users(root: &Path) -> Result<bool> {
    stores(root).iter().try_fold(false, |found, store| Ok(!read_user_table(store)?.is_empty() || found))
}

/// `node` counts from 0.
pub(crate) fn store(root: &Path, node: usize) -> PathBuf {
    node_directory(root, node).join("store")
}

pub(crate) fn node_directory(root: &Path, node: usize) -> PathBuf {
    root.join(format!("node{}", node + 1))
}

/// Returns `None` if the directory has no group yet.
pub(crate) fn read_ports(path: &Path) -> Result<Option<NodePorts>> {
    let ports = match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read.and_then(|json| Ok(serde_json::from_slice(&json)?)),
    };
    ports.map(Some).with_context(|| format!("cannot read {}", path.display()))
}
