//! Finds the addresses at which a slave reaches its master. The address that clients use may be closed to the slave.

use std::time::Duration;

use mq_net::{Connector, RpcError};
use mq_protocol::body::MASTER_ID;
use mq_protocol::group::ReplicaAddresses;
use tokio::time::timeout;

use super::FollowError;
use super::master::MasterClient;
use crate::config::BrokerConfig;
use crate::peers::name_servers::MasterAddresses;

/// Limit for one connection attempt, so that an address that drops packets does not hold up the next one for long.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct MasterAddressCandidates {
    /// The `host:port` from which the log is copied.
    pub(super) slaves: String,
    /// Where the master may serve requests, in the order of the attempts.
    requests: Vec<String>,
    /// The name that the master has to confirm. `None` without name servers, which leaves only one address.
    broker_name: Option<String>,
    connector: Connector,
}

impl MasterAddressCandidates {
    /// Combines the settings with the addresses that the name servers have `registered`. `None`: neither names a
    /// master.
    pub(super) fn new(config: &BrokerConfig, registered: Option<MasterAddresses>) -> Option<Self> {
        let configured = config.replication.master_address.clone();
        let slaves = configured.or_else(|| registered.as_ref().map(|registered| registered.slaves.clone()))?;
        let mut requests = Vec::new();
        if let Some(MasterAddresses { clients, .. }) = registered {
            let addresses = ReplicaAddresses { clients, slaves: slaves.clone() };
            requests.extend([addresses.clients.clone(), addresses.for_replicas()]);
        }
        requests.extend(port_below(&slaves));
        requests.dedup();
        let broker_name = (!config.name_servers.is_empty()).then(|| config.broker_name.clone());
        Some(Self { slaves, requests, broker_name, connector: config.security.connector() })
    }

    /// Connects to the first address at which the master responds. Returns the error of the first address if there is
    /// none.
    pub(super) async fn connect(&self) -> Result<MasterClient, FollowError> {
        let mut first_error = None;
        for address in &self.requests {
            match self.connect_to(address).await {
                Ok(master) => return Ok(master),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error.unwrap_or(FollowError::NoMaster))
    }

    async fn connect_to(&self, address: &str) -> Result<MasterClient, FollowError> {
        let connecting = timeout(CONNECT_TIMEOUT, MasterClient::connect(&self.connector, address.to_owned()));
        let late = |_| FollowError::Call { address: address.to_owned(), error: RpcError::Timeout };
        let mut master = connecting.await.map_err(late)??;
        let Some(name) = &self.broker_name else { return Ok(master) };
        // From here, the address may lead to another broker, or to this slave itself.
        for (key, expected) in [("brokerName", name.clone()), ("brokerId", MASTER_ID.to_string())] {
            if master.setting(key).await?.is_some_and(|value| value != expected) {
                return Err(FollowError::OtherBroker(address.to_owned()));
            }
        }
        Ok(master)
    }

    /// Returns true if the port for slaves accepts a connection.
    pub(super) async fn accepts_slaves(&self) -> bool {
        self.connector.clone().timeout(CONNECT_TIMEOUT).connect(&self.slaves).await.is_ok()
    }
}

/// By default, a master's port for clients is the one below its port for slaves.
fn port_below(address: &str) -> Option<String> {
    let (host, port) = address.rsplit_once(':')?;
    Some(format!("{host}:{}", port.parse::<u16>().ok()?.checked_sub(1)?))
}
