//! Settings of masters and slaves.

use std::time::Duration;

use mq_protocol::body::MASTER_ID;

use super::{ConfigError, Host};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BrokerRole {
    /// Responds without waiting for slaves. A single broker has this role.
    #[default]
    AsyncMaster,
    /// Responds once every slave that is in sync has the message.
    SyncMaster,
    Slave,
}

impl BrokerRole {
    /// Returns its name in `broker.conf`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::AsyncMaster => "ASYNC_MASTER",
            Self::SyncMaster => "SYNC_MASTER",
            Self::Slave => "SLAVE",
        }
    }
}

fields! {
    /// Settings of masters and slaves. The numbers of replicas include the master.
    pub struct ReplicationConfig {
        /// True for a replica of a group, whose controller gives it its role and its id.
        pub in_group: bool,
        pub role: BrokerRole,
        pub broker_id: u64,
        /// The master's port for slaves. `None`: the one above the port for clients.
        pub listen_port: Option<u16>,
        /// `host:port` of the master's port for slaves. `None`: the name servers report it.
        pub master_address: Option<String>,
        /// The host at which slaves and other replicas reach this broker. `None`: the one for clients.
        pub advertised_host: Option<Host>,
        /// `None`: 1 until a slave has been connected, and 2 from then on.
        pub wanted_replicas: Option<usize>,
        /// True if `wanted_replicas` falls to the number in sync, but not below `min_replicas`.
        pub adapts_wanted_replicas: bool,
        pub min_replicas: usize,
        /// How long a response waits for slaves.
        pub slave_timeout: Duration,
        /// How long a slave that is in sync may owe an acknowledgement.
        pub max_lag: Duration,
    }
}

impl ReplicationConfig {
    /// Returns true if sends time out before the master stops waiting for a silent slave.
    pub(crate) fn times_out_before_dropping_a_slave(&self) -> bool {
        self.role == BrokerRole::SyncMaster && self.max_lag >= self.slave_timeout
    }

    pub(super) fn check(&self, has_name_server: bool) -> Result<(), ConfigError> {
        if self.in_group {
            return if has_name_server { Ok(()) } else { Err(ConfigError::NoController) };
        }
        let is_slave = self.role == BrokerRole::Slave;
        if is_slave == (self.broker_id == MASTER_ID) {
            return Err(ConfigError::RoleAndId { role: self.role.name(), id: self.broker_id });
        }
        if is_slave && !has_name_server && self.master_address.is_none() {
            return Err(ConfigError::NoMaster);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::config::BrokerConfig;

    #[test]
    fn only_a_sync_master_whose_lag_reaches_its_timeout_is_warned() {
        for (settings, is_warned) in [
            ("brokerRole=SYNC_MASTER", false),
            ("brokerRole=SYNC_MASTER\nhaMaxTimeSlaveNotCatchup=2499", false),
            ("brokerRole=SYNC_MASTER\nhaMaxTimeSlaveNotCatchup=2500", true),
            ("haMaxTimeSlaveNotCatchup=2500", false),
        ] {
            let mut config = BrokerConfig::default();
            config.apply(settings).expect("valid settings");
            assert_eq!(config.replication.times_out_before_dropping_a_slave(), is_warned, "{settings}");
        }
    }
}
