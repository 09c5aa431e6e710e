//! The numbers that a name server reports about itself.

use std::sync::Arc;

use crate::controller::{Controller, ControllerStats};
use crate::server::NamesrvState;

/// Has only counts, so that a reader learns no name or address.
#[derive(Clone, Copy, Debug)]
pub struct NameServerStats {
    pub is_ready: bool,
    /// Registered masters, slaves and replicas.
    pub brokers: usize,
    pub topics: usize,
    /// `None` without a controller.
    pub controller: Option<ControllerStats>,
}

/// Reads the statistics of a running [`NameServer`](crate::NameServer).
#[derive(Clone)]
pub struct NameServerHandle(pub(crate) Arc<NamesrvState>);

impl NameServerHandle {
    #[must_use]
    pub fn stats(&self) -> NameServerStats {
        let (brokers, topics) = self.0.routes.lock().broker_and_topic_counts();
        NameServerStats {
            is_ready: self.0.readiness().is_ok(),
            brokers,
            topics,
            controller: self.0.controller.as_deref().map(Controller::stats),
        }
    }
}
