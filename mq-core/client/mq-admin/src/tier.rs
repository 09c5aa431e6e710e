//! The archive in object storage: its status on a broker, and the fork that ends a conflict. Only Checkback's brokers
//! support these requests.

use std::time::Duration;

use mq_client::ClientError;
use mq_protocol::body::TierStatus;
use mq_protocol::codes::request;
use mq_protocol::command::Command;

use crate::{Admin, Master, from_json};

/// A broker waits 20 s for its bucket. Its response says what became of the fork, so this client waits longer.
const FORK_TIMEOUT: Duration = Duration::from_secs(30);

impl Admin {
    /// Returns what the master or slave at this address knows about its archive. The broker does not ask the bucket.
    pub async fn tier_status_at(&self, address: &str) -> Result<TierStatus, ClientError> {
        self.read_at(address, request::GET_TIER_STATUS).await
    }

    /// Has a master begin a new branch at the last archived part that equals its log. Returns its status afterwards.
    pub async fn fork_tier_branch(&self, broker: &Master) -> Result<TierStatus, ClientError> {
        let code = request::FORK_TIER_BRANCH;
        let response = self.0.call_broker(&broker.address, Command::request(code), FORK_TIMEOUT).await?;
        from_json(&broker.address, code, &response)
    }
}
