//! Changes settings while the broker runs. A change is saved first and then applied.

use std::collections::BTreeMap;
use std::io;
use std::ops::Deref;
use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use mq_protocol::body::DataVersion;
use mq_protocol::ids::UnixMillis;
use parking_lot::Mutex;
use tracing::info;

use super::Broker;
use super::config_update::{self, ConfigUpdateError, SettingOverridesFile, is_replicated};
use super::settings::{timer_settings, transaction_schedule};
use crate::config::{BrokerConfig, LiveConfig, change_of, java_properties};
use crate::tables::audit::AuditEntry;
use crate::tables::topics::next_version;

/// The settings of the start, and the changes that tools have made since.
pub(crate) struct Settings {
    /// The settings of the start. [`Self::live`] has those that a tool may change.
    pub(crate) config: BrokerConfig,
    /// The configuration with the changes of all tools. Running code reads only [`Self::live`].
    next: ArcSwap<BrokerConfig>,
    /// The file of changed settings. Its lock is held during a change.
    changed: Mutex<SettingOverridesFile>,
    /// The part of that file which slaves copy.
    replicated: Mutex<BTreeMap<String, String>>,
    version: Mutex<DataVersion>,
}

impl Settings {
    pub(super) fn open(config: &BrokerConfig, now: UnixMillis) -> io::Result<Self> {
        let changed = SettingOverridesFile::in_directory(&config.config_directory());
        let mut replicated = changed.load()?;
        replicated.retain(|key, _| is_replicated(key));
        Ok(Self {
            config: config.clone(),
            next: ArcSwap::from_pointee(config.clone()),
            changed: Mutex::new(changed),
            replicated: Mutex::new(replicated),
            version: Mutex::new(DataVersion { timestamp: now.0, ..DataVersion::default() }),
        })
    }

    pub(crate) fn live(&self) -> LiveConfigGuard {
        LiveConfigGuard(self.next.load())
    }

    /// Returns the settings of the next start, for tools only.
    pub(crate) fn next_config(&self) -> Guard<Arc<BrokerConfig>> {
        self.next.load()
    }

    /// Returns the settings that tools have changed and that slaves copy.
    pub(crate) fn replicated(&self) -> BTreeMap<String, String> {
        self.replicated.lock().clone()
    }

    pub(crate) fn version(&self) -> DataVersion {
        *self.version.lock()
    }
}

/// The present values of the settings that can change while the broker runs.
pub(crate) struct LiveConfigGuard(Guard<Arc<BrokerConfig>>);

impl Deref for LiveConfigGuard {
    type Target = LiveConfig;

    fn deref(&self) -> &LiveConfig {
        &self.0.live
    }
}

/// Omits the values of settings that only Apache's broker has, because some of them are secrets.
fn describe(pairs: &[(String, String)]) -> String {
    let described =
        pairs.iter().map(|(key, value)| change_of(key).map_or_else(|| key.clone(), |_| format!("{key}={value}")));
    described.collect::<Vec<_>>().join(", ")
}

impl Broker {
    /// Changes settings for a tool: saves them, then applies them. Returns a message for the tool's user.
    pub(crate) fn change_settings(&self, by: &str, text: &str) -> Result<Option<String>, ConfigUpdateError> {
        let pairs = java_properties::parse(text);
        if let Some((key, _)) = pairs.iter().find(|(key, _)| self.settings.config.pinned.contains(key)) {
            return Err(ConfigUpdateError::Pinned(key.clone()));
        }
        let remark = self.update_settings(text, &[])?;
        self.audit_completed(by, &AuditEntry::new("change settings", &describe(&pairs)));
        Ok(remark)
    }

    /// Applies and saves `text`. The `removed` keys no longer count as changed, so they are not saved or replicated.
    fn update_settings(&self, text: &str, removed: &[String]) -> Result<Option<String>, ConfigUpdateError> {
        let changed = self.settings.changed.lock();
        let planned = config_update::plan(&self.settings.next.load(), text, self.log.store.disk_usage()?)?;
        changed.update(&planned.pairs, removed)?;
        info!(settings = describe(&planned.pairs), "settings changed");
        let live = &planned.config.live;
        self.metadata.topics.apply_settings(&self.settings.config, live, self.clock.now())?;
        self.metadata.groups.apply_settings(live);
        self.log.store.set_min_free_bytes(live.min_free_disk_bytes);
        self.transactions.set_schedule(transaction_schedule(live));
        if let Some(timers) = &self.delivery.timer_state.timers {
            timers.apply_settings(timer_settings(&self.settings.config, live));
            self.leader_state.notifiers.timers.notify();
        }
        self.settings.next.store(Arc::new(planned.config));
        let mut replicated = self.settings.replicated.lock();
        replicated.extend(planned.pairs);
        replicated.retain(|key, _| is_replicated(key) && !removed.contains(key));
        drop(replicated);
        let mut version = self.settings.version.lock();
        *version = next_version(*version, self.clock.now());
        Ok(planned.remark)
    }

    /// Applies the master's [`Settings::replicated`] on a slave. A setting that the master no longer has returns to
    /// its value in this broker's `broker.conf`.
    pub(crate) fn copy_settings(&self, mut master: BTreeMap<String, String>) -> Result<(), ConfigUpdateError> {
        let own = self.settings.replicated();
        master.retain(|key, _| is_replicated(key));
        if master == own {
            return Ok(());
        }
        self.settings.config.warn_of_pinned(&master);
        let restored =
            self.settings.config.configured_restrictions(|key| own.contains_key(key) && !master.contains_key(key));
        let removed: Vec<String> = restored.keys().cloned().collect();
        master.extend(restored);
        self.update_settings(&java_properties::print(master), &removed).map(drop)
    }

    /// Returns the settings of the start.
    #[must_use]
    pub fn config(&self) -> &BrokerConfig {
        &self.settings.config
    }
}
