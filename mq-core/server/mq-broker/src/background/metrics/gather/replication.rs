//! Metrics of masters and slaves.

use mq_store::Store;

use super::{counter, gauge};
use crate::background::metrics::MetricFamily;
use crate::broker::ReplicationState;

pub(super) fn replication(store: &Store, replication: &ReplicationState) -> Vec<MetricFamily> {
    let is_following = replication.role.is_following();
    let status = replication.role.status(store);
    let slaves = || status.ha_connection_info.iter();
    let lag_bytes = slaves().map(|slave| slave.diff.cast_unsigned()).max().unwrap_or(0);
    let lag_ms = slaves().filter_map(|slave| slave.lag_ms).max().unwrap_or(0);
    let uncommitted = store.durable().0.saturating_sub(store.high_watermark().0);
    let group = replication.role.replica().and_then(|replica| replica.member.state()).unwrap_or_default();
    let min_replicas = replication.role.master().map_or(group.min, |master| master.rules().min_replicas);
    vec![
        gauge(
            "checkback_group_replicas",
            "Replicas that the controller knows in this group",
            group.replicas.len() as u64,
        ),
        gauge("checkback_min_in_sync_replicas", "Sends fail with fewer replicas in sync", min_replicas as u64),
        gauge("checkback_group_epoch", "Counts the masters that this replica's group has had", group.epoch.0),
        gauge("checkback_group_version", "Counts the controller's commands for this replica's group", group.version.0),
        gauge("checkback_broker_id", "0 on a master, a slave's number otherwise", replication.broker_id()),
        gauge("checkback_slave_connected", "1 on a slave that is connected to its master", is_following.into()),
        gauge("checkback_connected_slaves", "Slaves that are connected to this master", slaves().len() as u64),
        gauge(
            "checkback_in_sync_replicas",
            "This master and its slaves that are in sync",
            u64::from(status.in_sync_slave_nums) + u64::from(status.master),
        ),
        gauge("checkback_slave_lag_bytes", "Bytes of the log that the slowest connected slave lacks", lag_bytes),
        gauge("checkback_slave_lag_milliseconds", "The longest time for which a slave owes an acknowledgement", lag_ms),
        gauge("checkback_uncommitted_bytes", "Bytes on this master's disk that wait for slaves", uncommitted),
        counter(
            "checkback_unauthenticated_slave_connections",
            "Connections of slaves that were accepted without a node certificate",
            replication.role.unauthenticated_slaves(),
        ),
    ]
}
