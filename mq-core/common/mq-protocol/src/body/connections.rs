//! Connected members of consumer and producer groups, as tools read them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{ConsumeFromWhere, ConsumeType, MessageModel, Subscription};
use crate::command::release_name;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Connection {
    pub client_addr: String,
    pub client_id: String,
    /// The version of a gRPC client's library. Other clients have none, and Apache's broker does not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grpc_version: Option<String>,
    /// Checkback's own field: the time since a gRPC client's last heartbeat.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub heartbeat_age_ms: Option<u64>,
    pub language: String,
    /// Checkback's own field: a consumer's filters for the topics on which the members of its group differ.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub subscriptions: Vec<Subscription>,
    /// The number that Apache gives each release.
    pub version: i32,
}

impl Connection {
    /// Returns `grpc` and the version of the client's library, or `remoting` and the release that the client names.
    #[must_use]
    pub fn protocol_and_version(&self) -> (&'static str, String) {
        protocol_and_version(self.grpc_version.as_deref(), self.version)
    }
}

pub(super) fn protocol_and_version(grpc_version: Option<&str>, version: i32) -> (&'static str, String) {
    grpc_version.map_or_else(|| ("remoting", release_name(version)), |version| ("grpc", version.to_owned()))
}

/// The response to GET_CONSUMER_CONNECTION_LIST (203).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ConsumerConnections {
    pub connection_set: Vec<Connection>,
    pub consume_from_where: ConsumeFromWhere,
    pub consume_type: ConsumeType,
    pub message_model: MessageModel,
    /// Keyed by topic.
    pub subscription_table: BTreeMap<String, Subscription>,
}

/// The response to GET_PRODUCER_CONNECTION_LIST (204).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProducerConnections {
    pub connection_set: Vec<Connection>,
}
