//! What a front end in another crate needs besides operations: the clock, the settings, and the metrics of its calls.

use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::FixedState;
use mq_protocol::body::{SubscriptionGroupConfig, TopicConfig};
use mq_protocol::cluster::ClusterView;
use mq_protocol::ids::UnixMillis;
use tokio::sync::watch;

use super::{Operation, Service};
use crate::broker::Target;
use crate::config::BrokerConfig;
use crate::error::BrokerError;
use crate::peers::connection::{ClientProtocol, Connection};
use crate::stats::RpcMetricLabels;

/// No id of a remoting request has this bit.
const GRPC_ID_BIT: u64 = 1 << 63;

/// A kind of completed gRPC call.
#[derive(Clone, Copy, Debug, Hash)]
pub struct CallLabels {
    pub request: &'static str,
    pub response: &'static str,
    pub is_long_polling: bool,
}

impl Service {
    #[must_use]
    pub fn now(&self) -> UnixMillis {
        self.broker.clock.now()
    }

    /// Returns the time of a clock that is never set.
    #[must_use]
    pub fn uptime(&self) -> Duration {
        self.broker.clock.uptime()
    }

    /// Returns the settings with which the broker has started.
    #[must_use]
    pub fn config(&self) -> &BrokerConfig {
        &self.broker.settings.config
    }

    /// Returns the cluster's brokers and their masters, so that a front end can route calls. It takes no lock.
    #[must_use]
    pub fn known_cluster(&self) -> Arc<ClusterView> {
        self.broker.metadata.cluster.view()
    }

    /// Returns a channel that wakes when an operator has changed the settings of any group.
    #[must_use]
    pub fn group_changes(&self) -> watch::Receiver<()> {
        self.broker.metadata.groups.changes()
    }

    /// Returns a channel that wakes when a user or an access list has changed.
    #[must_use]
    pub fn user_changes(&self) -> watch::Receiver<u64> {
        self.broker.metadata.users.changes()
    }

    /// Returns the settings of a topic to a caller that may publish to it.
    pub fn topic_for_producer(&self, from: &Connection, topic: &str) -> Result<Arc<TopicConfig>, BrokerError> {
        self.broker.authorize(from, Operation::Send.requirement(), [Target::Topic(topic)])?;
        self.broker.metadata.topic(topic)
    }

    /// Returns the settings of a group to a caller that may join it, and may consume `topic` with it.
    pub fn group_for_consumer(
        &self,
        from: &Connection,
        group: &str,
        topic: Option<&str>,
    ) -> Result<Arc<SubscriptionGroupConfig>, BrokerError> {
        let target = topic.map_or(Target::Group(group), |topic| Target::GroupAndTopic(group, topic));
        self.broker.authorize(from, Operation::Heartbeat.requirement(), [target])?;
        self.broker.metadata.group(group)
    }

    /// Adds a gRPC call to the histograms of request latencies.
    pub fn record_call(&self, call: CallLabels, took: Duration) {
        let labels = RpcMetricLabels {
            protocol: ClientProtocol::Grpc.name(),
            request: Some(call.request),
            response: Some(call.response),
            long_polling: call.is_long_polling,
            oneway: false,
        };
        let id = FixedState::default().hash_one(call) | GRPC_ID_BIT;
        self.broker.metrics.instruments.rpc.add(id, labels, took, 1);
    }
}
