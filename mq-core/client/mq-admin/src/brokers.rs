//! Brokers: clusters, run-time statistics, settings.

use std::collections::BTreeMap;

use bytes::Bytes;
use mq_client::ClientError;
use mq_protocol::body::{ClusterInfo, KvTable, ReplicationStatus, ScheduledMessageSummary};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::{ByteString, java_properties};
use serde::de::DeserializeOwned;

use crate::{Admin, Master, from_json};

impl Admin {
    /// Returns all clusters and their brokers.
    pub async fn clusters(&self) -> Result<ClusterInfo, ClientError> {
        self.read_from_name_server(&Command::request(request::GET_BROKER_CLUSTER_INFO)).await
    }

    /// Returns a broker's run-time statistics, under Apache's names.
    pub async fn runtime(&self, broker: &Master) -> Result<BTreeMap<String, String>, ClientError> {
        self.runtime_at(&broker.address).await
    }

    /// Returns the run-time statistics of the master or slave at this address.
    pub async fn runtime_at(&self, address: &str) -> Result<BTreeMap<String, String>, ClientError> {
        let table: KvTable = self.read_at(address, request::GET_BROKER_RUNTIME_INFO).await?;
        Ok(table.table)
    }

    /// Returns what timers and delay levels deliver next. Only Checkback's brokers support this.
    pub async fn due(&self, broker: &Master) -> Result<ScheduledMessageSummary, ClientError> {
        self.read(broker, Command::request(request::LIST_DUE)).await
    }

    /// Returns the slaves of the master at this address, or the connection of the slave there.
    pub async fn replication_at(&self, address: &str) -> Result<ReplicationStatus, ClientError> {
        self.read_at(address, request::GET_BROKER_HA_STATUS).await
    }

    pub(crate) async fn read_at<T: DeserializeOwned>(&self, address: &str, code: i32) -> Result<T, ClientError> {
        let address = ByteString::from(address);
        from_json(
            &address,
            code,
            &self.0.call_broker(&address, Command::request(code), self.0.request_timeout()).await?,
        )
    }

    /// Returns a broker's settings, under the names of broker.conf.
    pub async fn settings(&self, broker: &Master) -> Result<BTreeMap<String, String>, ClientError> {
        let response = self.call(broker, Command::request(request::GET_BROKER_CONFIG)).await?;
        Ok(java_properties::parse(&String::from_utf8_lossy(&response.body)).into_iter().collect())
    }

    /// Has a broker remove now what it would remove later by itself.
    pub async fn clean(&self, broker: &Master, what: CleanupTarget) -> Result<CleanupResult, ClientError> {
        let code = match what {
            CleanupTarget::Queues => request::CLEAN_EXPIRED_CONSUMEQUEUE,
            CleanupTarget::Topics => request::CLEAN_UNUSED_TOPIC,
            CleanupTarget::Log => request::DELETE_EXPIRED_COMMITLOG,
        };
        let response = self.call(broker, Command::request(code)).await?;
        let removed_files = response.ext.get("removedFiles").and_then(|files| files.parse().ok());
        Ok(CleanupResult { remark: remark(response), removed_files })
    }

    /// Changes settings of a running broker. Returns the broker's response as text.
    pub async fn change_settings(&self, broker: &Master, settings: &[(String, String)]) -> Result<String, ClientError> {
        let text = java_properties::print(settings.iter().map(|(key, value)| (key, value)));
        let command = Command::request(request::UPDATE_BROKER_CONFIG).with_body(Bytes::from(text));
        Ok(remark(self.call(broker, command).await?))
    }
}

/// Data that a broker removes by itself, sooner or later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CleanupTarget {
    /// Files of queues and indexes whose messages the log no longer has.
    Queues,
    /// Messages of topics that do not exist any more.
    Topics,
    /// Files of the log that are older than fileReservedTime.
    Log,
}

/// A broker's response to a cleanup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CleanupResult {
    pub remark: String,
    /// The number of files that a cleanup of the log has removed. Apache's broker removes them later, and reports none.
    pub removed_files: Option<u64>,
}

fn remark(response: Command) -> String {
    response.remark.map_or_else(String::new, |remark| remark.to_string())
}
