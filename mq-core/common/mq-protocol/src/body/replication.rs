//! The response to GET_BROKER_HA_STATUS (907), which is Apache's `HARuntimeInfo`. Offsets are those of the commit log.

use serde::{Deserialize, Serialize};

/// The `brokerId` of a master.
pub const MASTER_ID: u64 = 0;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ReplicationStatus {
    pub master: bool,
    pub master_commit_log_max_offset: i64,
    pub in_sync_slave_nums: u32,
    /// The slaves that are connected to a master.
    pub ha_connection_info: Vec<SlaveStatus>,
    /// A slave's connection to its master.
    pub ha_client_runtime_info: HaClientStatus,
}

impl ReplicationStatus {
    /// Finds a slave among a master's connections, which have no names. Apache's master writes a slash before their
    /// addresses.
    #[must_use]
    pub fn connection_of(&self, slave: &HaClientStatus, is_only_slave: bool) -> Option<&SlaveStatus> {
        match &self.ha_connection_info[..] {
            [only] if is_only_slave => Some(only),
            all => all.iter().find(|one| slave.local_addr.as_deref() == Some(one.addr.trim_start_matches('/'))),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SlaveStatus {
    /// Where the connection comes from. The slave serves clients on another port.
    pub addr: String,
    pub slave_ack_offset: i64,
    /// The bytes that the slave lacks.
    pub diff: i64,
    pub in_sync: bool,
    pub transferred_byte_in_second: u64,
    /// The next byte to send.
    pub transfer_from_where: i64,
    /// For how long the slave has been late with an acknowledgement. Checkback only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag_ms: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HaClientStatus {
    /// The master's port for slaves.
    pub master_addr: String,
    pub transferred_byte_in_second: u64,
    pub max_offset: i64,
    /// Milliseconds since 1970.
    pub last_read_timestamp: i64,
    pub last_write_timestamp: i64,
    pub master_flush_offset: i64,
    /// The slave's end of the connection, as in [`SlaveStatus::addr`]. Checkback only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub local_addr: Option<String>,
    /// Why the slave is not connected. Checkback only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}
