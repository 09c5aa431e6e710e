//! Reads and changes the broker's settings.

use std::collections::BTreeMap;

use mq_protocol::body::DataVersion;

use crate::broker::is_replicated;
use crate::config::java_properties;
use crate::peers::connection::Connection;
use crate::service::barrier::once_routed;
use crate::service::completion::ready;
use crate::service::{Completion, Operation, PendingResult, Service};

#[derive(Clone, Debug)]
pub struct BrokerSettingsSnapshot {
    /// Changed settings have their new values, even if they wait for a restart.
    pub values: BTreeMap<&'static str, String>,
    pub version: DataVersion,
    /// The settings that slaves copy from their master, as JSON.
    pub replicated: String,
}

impl Service {
    /// Saves and applies settings in the format of `broker.conf`. Returns a message for the operator, if there is one.
    pub fn change_settings(&self, from: &Connection, text: String) -> PendingResult<'_, Option<String>> {
        let is_shared = java_properties::parse(&text).iter().any(|(key, _)| is_replicated(key));
        let operation = if is_shared { Operation::ChangeReplicatedSettings } else { Operation::ChangeSettings };
        let by = from.audit_name();
        self.run_blocking(from, operation, move |broker| {
            let changed = Completion::Ready(broker.change_settings(&by, &text)?);
            Ok(if is_shared { once_routed(broker, changed) } else { changed })
        })
    }

    pub fn settings(&self, from: &Connection) -> PendingResult<'_, BrokerSettingsSnapshot> {
        self.run(from, Operation::DescribeBroker, |broker| {
            let values = broker.settings.next_config().values();
            ready(BrokerSettingsSnapshot {
                values,
                version: broker.settings.version(),
                replicated: serde_json::to_string(&broker.shared_settings()).expect("settings have text keys"),
            })
        })
    }
}
