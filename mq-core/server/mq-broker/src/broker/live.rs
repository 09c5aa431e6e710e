//! Changes settings while the broker runs. A change is saved first and then applied.

use std::collections::BTreeMap;
use std::io;
use std::ops::Deref;
use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use mq_protocol::body::DataVersion;
use mq_protocol::ids::UnixMillis;
use mq_tier::Archive;
use parking_lot::Mutex;
use tracing::{info, warn};

use super::Broker;
use super::config_update::{self, ConfigUpdateError, SettingOverridesFile, is_replicated};
use super::settings::{timer_settings, transaction_schedule};
use super::shared_settings::{InheritedSettings, SharedSettings};
use crate::config::{
    BrokerConfig, ConfigError, LiveConfig, SettingChangePolicy, SettingScope, change_of, java_properties, scope_of,
};
use crate::tables::audit::AuditEntry;
use crate::tables::config_file::ConfigFile;
use crate::tables::topics::next_version;

/// The settings of the start, and the changes that tools have made since.
pub(crate) struct Settings {
    /// The settings of the start. [`Self::live`] has those that a tool may change.
    pub(crate) config: BrokerConfig,
    /// The configuration with the changes of all tools. Running code reads only [`Self::live`].
    next: ArcSwap<BrokerConfig>,
    /// The live part of `next`, with the inherited retention.
    live: ArcSwap<LiveConfig>,
    inherited: Mutex<InheritedSettings>,
    inherited_file: ConfigFile,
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
        let inherited_file = ConfigFile::new(&config.config_directory(), "inheritedSettings.json");
        let inherited: InheritedSettings = inherited_file.load()?.unwrap_or_default();
        Ok(Self {
            config: config.clone(),
            next: ArcSwap::from_pointee(config.clone()),
            live: ArcSwap::from_pointee(effective_settings(&config.live, &inherited)),
            inherited: Mutex::new(inherited),
            inherited_file,
            changed: Mutex::new(changed),
            replicated: Mutex::new(replicated),
            version: Mutex::new(DataVersion { timestamp: now.0, ..DataVersion::default() }),
        })
    }

    pub(crate) fn live(&self) -> LiveConfigGuard {
        LiveConfigGuard(self.live.load())
    }

    /// Returns the settings of the next start, for tools only.
    pub(crate) fn next_config(&self) -> BrokerConfig {
        BrokerConfig { live: self.live().clone(), ..BrokerConfig::clone(&self.next.load()) }
    }

    /// Returns the running values of the settings whose change waits for the next start. One without a value is empty.
    pub(crate) fn until_restart(&self) -> Vec<(&'static str, String)> {
        let running = self.config.values();
        let next = self.next.load().values();
        let mut waiting = Vec::new();
        for setting in crate::config::settings() {
            let value = running.get(setting.key);
            if setting.change == SettingChangePolicy::NextStart && value != next.get(setting.key) {
                waiting.push((setting.key, value.cloned().unwrap_or_default()));
            }
        }
        waiting
    }

    /// Adds the changes that wait for the next start to the settings of a reopened broker, before it serves tools.
    pub(crate) fn restore_pending(&self, pending: Vec<(String, String)>) -> Result<(), ConfigError> {
        let mut next = self.config.clone();
        next.apply_pairs(pending)?;
        self.next.store(Arc::new(next));
        Ok(())
    }

    /// Returns the settings that tools have changed and that slaves copy.
    pub(super) fn replicated(&self) -> BTreeMap<String, String> {
        self.replicated.lock().clone()
    }

    pub(super) fn inherited(&self) -> InheritedSettings {
        self.inherited.lock().clone()
    }

    /// Returns true if a flag or an environment variable forbids this change. A tool may set a retention to its pinned
    /// value, because that is the only way to drop a longer retention inherited from another node.
    fn is_pinned_against(&self, key: &str, value: &str) -> bool {
        let is_repeated = || self.config.values().get(key).is_some_and(|pinned| pinned == value);
        self.config.pinned.contains(key) && !(scope_of(key) == SettingScope::Retention && is_repeated())
    }

    pub(crate) fn version(&self) -> DataVersion {
        *self.version.lock()
    }
}

/// The present values of the settings that can change while the broker runs.
pub(crate) struct LiveConfigGuard(Guard<Arc<LiveConfig>>);

impl Deref for LiveConfigGuard {
    type Target = LiveConfig;

    fn deref(&self) -> &LiveConfig {
        &self.0
    }
}

fn effective_settings(own: &LiveConfig, inherited: &InheritedSettings) -> LiveConfig {
    let live = inherited.apply_to(own);
    if live != InheritedSettings::default().apply_to(own) {
        warn!(
            ?inherited,
            "another node keeps messages for longer than this broker's settings say, so its retention applies; only \
             `mq admin broker set` shortens it"
        );
    }
    live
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
        if let Some((key, _)) = pairs.iter().find(|(key, value)| self.settings.is_pinned_against(key, value)) {
            return Err(ConfigUpdateError::Pinned(key.clone()));
        }
        let remark =
            self.update_settings(text, &[], |inherited| pairs.iter().for_each(|(key, _)| inherited.remove(key)))?;
        self.audit_completed(by, &AuditEntry::new("change settings", &describe(&pairs)));
        Ok(remark)
    }

    /// Applies and saves `text`. The `removed` keys no longer count as changed, so they are not saved or replicated.
    fn update_settings(
        &self,
        text: &str,
        removed: &[String],
        change_inherited: impl FnOnce(&mut InheritedSettings),
    ) -> Result<Option<String>, ConfigUpdateError> {
        let changed = self.settings.changed.lock();
        let disk = self.log.store.disk_usage()?;
        let planned = config_update::plan(&self.settings.config, &self.settings.next.load(), text, disk)?;
        if !planned.pairs.is_empty() {
            changed.update(&planned.pairs, removed)?;
            info!(settings = describe(&planned.pairs), "settings changed");
        }
        let mut inherited = self.settings.inherited();
        change_inherited(&mut inherited);
        if inherited != self.settings.inherited() {
            self.settings.inherited_file.save(&inherited)?;
        }
        let live = &effective_settings(&planned.config.live, &inherited);
        self.metadata.topics.apply_settings(&self.settings.config, live, self.clock.now())?;
        self.metadata.groups.apply_settings(live);
        self.log.store.set_min_free_bytes(live.min_free_disk_bytes);
        self.transactions.set_schedule(transaction_schedule(live));
        if let Some(timers) = &self.delivery.timer_state.timers {
            timers.apply_settings(timer_settings(&self.settings.config, live));
            self.leader_state.notifiers.timers.notify();
        }
        if let Some(archive) = &self.log.archive {
            archive.expect_branch(inherited.branch.as_deref());
            self.log.retention_clock.set_archive_retention(live.archive_retention());
        }
        *self.settings.inherited.lock() = inherited;
        self.settings.live.store(Arc::new(live.clone()));
        self.settings.next.store(Arc::new(planned.config));
        let mut replicated = self.settings.replicated.lock();
        replicated.extend(planned.pairs);
        replicated.retain(|key, _| is_replicated(key) && !removed.contains(key));
        drop(replicated);
        let mut version = self.settings.version.lock();
        *version = next_version(*version, self.clock.now());
        Ok(planned.remark)
    }

    /// Raises the retention of a group's master to the longest of its slaves, unless a tool has set it. It may wait for
    /// the disk.
    pub(crate) fn adopt_retention_of_slaves(&self) {
        let Some(leader) = self.replication.role.replica().and_then(|replica| replica.leader.get()) else { return };
        let reported = leader.slave_settings();
        let raise = |inherited: &mut InheritedSettings| {
            for (key, value) in reported.iter().filter_map(|setting| setting.split_once('=')) {
                if !self.settings.replicated.lock().contains_key(key) {
                    inherited.raise(key, value, &self.settings.live());
                }
            }
        };
        let mut raised = self.settings.inherited();
        raise(&mut raised);
        if raised != self.settings.inherited()
            && let Err(error) = self.update_settings("", &[], raise)
        {
            warn!(%error, "cannot raise this broker's retention to that of its slave; retrying");
        }
    }

    /// Returns what slaves copy.
    pub(crate) fn shared_settings(&self) -> SharedSettings {
        let archive = self.log.archive.as_ref();
        let branch = archive.and_then(Archive::known_branch);
        let inherited = self.settings.inherited().for_slaves(&self.settings.live(), archive.is_some(), branch);
        SharedSettings { changes: self.settings.replicated(), inherited }
    }

    /// Applies the master's [`Self::shared_settings`] on a slave. A setting that the master no longer has returns to
    /// its value in this broker's `broker.conf`.
    pub(crate) fn copy_settings(&self, shared: SharedSettings) -> Result<(), ConfigUpdateError> {
        let SharedSettings { changes: mut master, inherited } = shared;
        let own = self.settings.replicated();
        master.retain(|key, _| is_replicated(key));
        if master == own && inherited == self.settings.inherited() {
            return Ok(());
        }
        self.settings.config.warn_of_pinned(&master);
        let restored = self.settings.config.configured_values(|key| own.contains_key(key) && !master.contains_key(key));
        let removed: Vec<String> = restored.keys().cloned().collect();
        master.extend(restored);
        self.update_settings(&java_properties::print(master), &removed, |own| *own = inherited)?;
        let inherited = self.settings.inherited();
        if self.replication.role.slave().is_some()
            && inherited.branch.is_some()
            && self.log.archive.is_some()
            && inherited.expires_archive_before(&self.settings.live())
        {
            warn!("the master deletes archived messages sooner than this slave's settings say; raise its retention");
        }
        Ok(())
    }

    /// Returns the settings of the start.
    #[must_use]
    pub fn config(&self) -> &BrokerConfig {
        &self.settings.config
    }
}
