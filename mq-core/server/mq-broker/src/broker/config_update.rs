//! Changes settings for a tool while the broker runs (25). They are checked together, saved in
//! `config/broker.properties`, and applied at once where that is possible.
//!
//! The file has only the changed settings. At a start they take precedence over `broker.conf`, but not over flags
//! and environment variables, which pin their keys.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use mq_store::DiskError;
use mq_store::backend::DiskUsage;
use tracing::{info, warn};

use crate::config::{
    BrokerConfig, BrokerRole, ConfigError, ConfigWarning, SettingChangePolicy, SettingScope, change_of,
    java_properties, scope_of,
};
use crate::tables::config_file::ConfigSaveError;
use crate::tables::topics::TopicError;

/// Limit of the bytes of one update, and of the file.
const MAX_BYTES: usize = 64 << 10;

/// The field in which the response to GET_BROKER_CONFIG (26) has the JSON of what slaves copy.
pub(crate) const REPLICATED_FIELD: &str = "checkbackReplicated";

/// Returns true if slaves copy a change of this setting from their master, and reject one from a tool.
#[must_use]
pub fn is_replicated(key: &str) -> bool {
    matches!(scope_of(key), SettingScope::Replicated | SettingScope::Retention)
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigUpdateError {
    #[error("{0} can only be set in broker.conf or on the command line; restart the broker with it")]
    Forbidden(String),
    #[error("{0} is set by a flag or an environment variable of the broker; change it there and restart the broker")]
    Pinned(String),
    #[error(transparent)]
    Value(#[from] ConfigError),
    #[error("a tool cannot turn a master into a slave, or back: set brokerRole and brokerId in broker.conf")]
    SwitchesRole,
    #[error(
        "namesrvAddr has none of the present name servers, so tools may not find the broker after a restart: keep one \
         of them, or change it in broker.conf"
    )]
    LeavesNameServers,
    #[error("metricsPromExporterPort={0}: the broker uses this port already, so it could not start")]
    PortInUse(u16),
    #[error(
        "minFreeDiskBytes={requested}: {free_bytes} bytes are free now, and a file of the log takes {segment_bytes} of \
         them, so the broker would reject sends, or would remove unread messages with cleanFileForciblyEnable; free \
         space first"
    )]
    RemovesMessages { requested: u64, free_bytes: u64, segment_bytes: u64 },
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("{0}; nothing was changed")]
    Unknown(ConfigWarning),
    #[error("the settings take {0} bytes, the limit is {MAX_BYTES}")]
    TooLarge(usize),
    #[error("cannot write {path}: {error}")]
    Save { path: String, error: io::Error },
    #[error(transparent)]
    Topics(#[from] TopicError),
    #[error(transparent)]
    Inherited(#[from] ConfigSaveError),
}

/// A checked update.
#[derive(Debug)]
pub(crate) struct ValidatedConfigUpdate {
    pub(crate) config: BrokerConfig,
    pub(crate) pairs: Vec<(String, String)>,
    /// A message for the tool's user: which settings wait for a restart, and which have no effect.
    pub(crate) remark: Option<String>,
}

/// Checks an update of `current` for a disk with this usage, without applying it. The next start accepts whatever this
/// accepts. A pinned key keeps its value. `current` has the changes that wait for that start, and `running` lacks them.
pub(crate) fn plan(
    running: &BrokerConfig,
    current: &BrokerConfig,
    text: &str,
    disk: DiskUsage,
) -> Result<ValidatedConfigUpdate, ConfigUpdateError> {
    if text.len() > MAX_BYTES {
        return Err(ConfigUpdateError::TooLarge(text.len()));
    }
    let pairs = java_properties::parse(text);
    if let Some((key, _)) = pairs.iter().find(|(key, _)| change_of(key) == Some(SettingChangePolicy::Never)) {
        return Err(ConfigUpdateError::Forbidden(key.clone()));
    }
    let mut config = current.clone();
    let warnings = config.apply_pairs(pairs.iter().filter(|(key, _)| !current.pinned.contains(key)).cloned())?;
    config.check(disk.limit_bytes)?;
    check_free_space(current, &config, disk)?;
    check_stays_reachable(running, current, &config)?;
    let mut remarks = Vec::new();
    for warning in warnings {
        match warning {
            ConfigWarning::Unknown { .. } => return Err(ConfigUpdateError::Unknown(warning)),
            ConfigWarning::NoEffect { .. } => remarks.push(warning.to_string()),
        }
    }
    let waits = |key: &&str| change_of(key) == Some(SettingChangePolicy::NextStart);
    let later: Vec<_> = pairs.iter().map(|(key, _)| &**key).filter(waits).collect();
    if !later.is_empty() {
        remarks.insert(0, format!("saved; takes effect at the next start: {}", later.join(", ")));
    }
    Ok(ValidatedConfigUpdate { config, pairs, remark: (!remarks.is_empty()).then(|| remarks.join("; ")) })
}

/// Rejects a `minFreeDiskBytes` that would make the disk count as full at once.
fn check_free_space(current: &BrokerConfig, changed: &BrokerConfig, disk: DiskUsage) -> Result<(), ConfigUpdateError> {
    let requested = changed.live.min_free_disk_bytes;
    let segment_bytes = changed.commit_log_segment_bytes;
    if requested > current.live.min_free_disk_bytes && !disk.has_room(segment_bytes, requested) {
        return Err(ConfigUpdateError::RemovesMessages { requested, free_bytes: disk.free_bytes(), segment_bytes });
    }
    Ok(())
}

/// Rejects a change that no tool could undo after the next start, because the broker would not start or not be found.
fn check_stays_reachable(
    running: &BrokerConfig,
    current: &BrokerConfig,
    changed: &BrokerConfig,
) -> Result<(), ConfigUpdateError> {
    let is_slave = |config: &BrokerConfig| !config.replication.in_group && config.replication.role == BrokerRole::Slave;
    if is_slave(current) != is_slave(changed) {
        return Err(ConfigUpdateError::SwitchesRole);
    }
    // A name server that waits for the next start may be a typo.
    let keeps_name_server = running.name_servers.iter().any(|address| changed.name_servers.contains(address));
    if changed.name_servers != current.name_servers && !running.name_servers.is_empty() && !keeps_name_server {
        return Err(ConfigUpdateError::LeavesNameServers);
    }
    let metrics_port = |config: &BrokerConfig| config.metrics_enabled.then_some(config.metrics_port);
    let used = [Some(changed.listen_port), Some(changed.port_for_slaves()), changed.port_for_grpc()];
    if let Some(port @ 1..) = metrics_port(changed)
        && metrics_port(current) != Some(port)
        && used.contains(&Some(port))
    {
        return Err(ConfigUpdateError::PortInUse(port));
    }
    Ok(())
}

/// The settings that tools changed cannot be added to the settings of a start.
#[derive(Debug, thiserror::Error)]
pub enum SettingOverridesError {
    #[error("{path}: {error}")]
    Read { path: String, error: io::Error },
    #[error("{path}: {error}; correct the line or remove it")]
    Value { path: String, error: ConfigError },
}

impl BrokerConfig {
    /// Overwrites these settings with those that tools changed while earlier brokers ran on this store. A pinned
    /// key keeps its value.
    pub fn apply_changed(&mut self) -> Result<(), SettingOverridesError> {
        let changed = SettingOverridesFile::in_directory(&self.config_directory());
        let path = || changed.path.display().to_string();
        let mut pairs = changed.load().map_err(|error| SettingOverridesError::Read { path: path(), error })?;
        self.warn_of_pinned(&pairs);
        pairs.retain(|key, _| !self.pinned.contains(key));
        for (key, value) in &pairs {
            info!(
                key,
                value, "a tool changed this setting (config/broker.properties); it takes precedence over broker.conf"
            );
        }
        let overridden = self.configured_values(|key| pairs.contains_key(key));
        // A replica calls this again when it reopens its store. A setting may have left the file by then.
        let former = std::mem::replace(&mut self.overridden, overridden);
        self.apply_pairs(former.into_iter().chain(pairs))
            .map_err(|error| SettingOverridesError::Value { path: path(), error })?;
        Ok(())
    }

    /// Updates the settings of a start with the later changes that apply at once, for a replica that reopens its store.
    /// Returns the other changes. They wait for the next start, because only a start checks them against the directory.
    pub(crate) fn apply_live_changes(&mut self) -> Result<Vec<(String, String)>, SettingOverridesError> {
        let mut next = self.clone();
        next.apply_changed()?;
        let next_values = next.values();
        self.live = next.live;
        self.overridden = next.overridden;
        let running = self.values();
        let pending = next_values.into_iter().filter(|(key, value)| {
            change_of(key) == Some(SettingChangePolicy::NextStart) && running.get(*key) != Some(value)
        });
        Ok(pending.map(|(key, value)| (key.to_owned(), value)).collect())
    }

    /// Logs the changes of tools that have no effect, because their keys are pinned.
    pub(super) fn warn_of_pinned(&self, changes: &BTreeMap<String, String>) {
        for key in changes.keys().filter(|key| self.pinned.contains(*key)) {
            warn!(
                key,
                "a flag or an environment variable overrides a tool's change of this setting (config/broker.properties)"
            );
        }
    }

    /// Returns the values that the selected replicated settings have without the changes of tools.
    pub(super) fn configured_values(&self, is_selected: impl Fn(&str) -> bool) -> BTreeMap<String, String> {
        let selected = self.values().into_iter().filter(|(key, _)| is_replicated(key) && is_selected(key));
        selected.map(|(key, value)| (key.to_owned(), self.overridden.get(key).cloned().unwrap_or(value))).collect()
    }
}

/// The file `config/broker.properties`.
#[derive(Debug)]
pub(crate) struct SettingOverridesFile {
    path: PathBuf,
}

impl SettingOverridesFile {
    pub(crate) fn in_directory(config_directory: &Path) -> Self {
        Self { path: config_directory.join("broker.properties") }
    }

    pub(super) fn load(&self) -> io::Result<BTreeMap<String, String>> {
        match mq_files::read_commented_text(&self.path, |_| ()) {
            Ok(text) => Ok(java_properties::parse(&text).into_iter().collect()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeMap::new()),
            Err(error) => Err(error),
        }
    }

    /// Adds settings to the file, and then takes the `removed` keys out of it.
    pub(crate) fn update(&self, pairs: &[(String, String)], removed: &[String]) -> Result<(), ConfigUpdateError> {
        let failed = |error| ConfigUpdateError::Save { path: self.path.display().to_string(), error };
        let mut all = self.load().map_err(failed)?;
        all.extend(pairs.iter().cloned());
        all.retain(|key, _| !removed.contains(key));
        let text = java_properties::print(all);
        if text.len() > MAX_BYTES {
            return Err(ConfigUpdateError::TooLarge(text.len()));
        }
        mq_files::replace(&self.path, text.as_bytes()).map_err(failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EMPTY: DiskUsage = DiskUsage { used_bytes: 0, limit_bytes: 100 << 30 };

    /// Plans an update of a master that registers at `a:1`.
    fn rejection(text: &str) -> Option<ConfigUpdateError> {
        let mut current = BrokerConfig::default();
        current.apply("namesrvAddr=a:1").expect("valid");
        plan(&current, &current, text, EMPTY).err()
    }

    #[test]
    fn tool_cannot_make_a_broker_a_replica() {
        assert!(matches!(rejection("enableControllerMode=true"), Some(ConfigUpdateError::Forbidden(_))));
    }

    #[test]
    fn tool_cannot_make_a_master_a_slave() {
        assert!(matches!(rejection("brokerRole=SLAVE\nbrokerId=1"), Some(ConfigUpdateError::SwitchesRole)));
        assert!(rejection("brokerRole=SYNC_MASTER").is_none());
    }

    #[test]
    fn tool_must_keep_one_name_server() {
        assert!(matches!(rejection("namesrvAddr=b:1"), Some(ConfigUpdateError::LeavesNameServers)));
        assert!(rejection("namesrvAddr=a:1;b:1").is_none());
    }

    #[test]
    fn tool_cannot_replace_the_running_name_servers_in_two_steps() {
        let mut running = BrokerConfig::default();
        running.apply("namesrvAddr=a:1").expect("valid");
        let pending = plan(&running, &running, "namesrvAddr=a:1;typo:1", EMPTY).expect("valid").config;
        let planned = plan(&running, &pending, "namesrvAddr=typo:1", EMPTY);
        assert!(matches!(planned, Err(ConfigUpdateError::LeavesNameServers)));
    }

    #[test]
    fn tool_cannot_give_the_metrics_a_port_of_the_broker() {
        let metrics = |port: u16| rejection(&format!("metricsExporterType=PROM\nmetricsPromExporterPort={port}"));
        assert!(matches!(metrics(10911), Some(ConfigUpdateError::PortInUse(10911))));
        assert!(metrics(5558).is_none());
    }

    #[test]
    fn update_is_atomic_and_reports_settings_that_need_a_restart() {
        let config = BrokerConfig::default();
        let waits = "saved; takes effect at the next start: ";
        for (text, expected) in [
            ("transactionCheckInterval=31000", Ok(None)),
            ("", Ok(None)),
            ("flushDiskType=ASYNC_FLUSH\nbrokerPermission=4", Ok(Some(format!("{waits}flushDiskType")))),
            (
                "sendMessageThreadPoolNums=4",
                Ok(Some(
                    "sendMessageThreadPoolNums has no effect on this broker: a connection's requests run on its task, \
                     on a thread for each core"
                        .to_owned(),
                )),
            ),
            ("brokerPermission=9", Err("brokerPermission=9: 2 (write), 4 (read) or 6 (both) is expected".to_owned())),
            (
                "brokerPermision=4",
                Err("unknown key brokerPermision; did you mean brokerPermission?; nothing was changed".to_owned()),
            ),
            (
                "brokerPermission=4\nstorePathRootDir=/tmp",
                Err("storePathRootDir can only be set in broker.conf or on the command line; restart the broker with it"
                    .to_owned()),
            ),
        ] {
            let planned = plan(&config, &config, text, EMPTY);
            assert_eq!(planned.map(|planned| planned.remark).map_err(|error| error.to_string()), expected, "{text}");
        }
        let planned = plan(&config, &config, "brokerPermission=4", EMPTY).expect("valid");
        assert_eq!(planned.config.live.permission, 4);
    }
}
