//! Settings that tools read (319) and change (318) while the name server runs, under Apache's names.
//!
//! Changed settings are saved in `namesrv.properties` beside the file of the key-value configuration, if there is one.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use mq_protocol::java_properties;
use parking_lot::Mutex;

/// The limit for one update and for the file, in bytes.
const MAX_BYTES: usize = 64 << 10;
/// Paths and ports of this server. A change is rejected with a permission error, as in Apache.
const FORBIDDEN: [&str; 5] = ["configBlackList", "configStorePath", "kvConfigPath", "rocketmqHome", "listenPort"];
/// Settings of Apache's name server that have no counterpart here.
const WITHOUT_EFFECT: [&str; 11] = [
    "clientRequestThreadPoolNums",
    "clusterTest",
    "deleteTopicWithBrokerRegistration",
    "defaultThreadPoolNums",
    "needWaitForService",
    "notifyMinBrokerIdChanged",
    "serverSelectorThreads",
    "serverWorkerThreads",
    "supportActingMaster",
    "useEpollNativeSelector",
    "waitSecondsForService",
];

#[derive(Debug, thiserror::Error)]
pub(crate) enum SettingsError {
    #[error("{0} cannot be changed while the name server runs")]
    Forbidden(String),
    #[error("{0} is not a setting of this name server; nothing was changed")]
    Unknown(String),
    #[error("{key}={value}: true or false is expected")]
    Value { key: String, value: String },
    #[error("the settings take {0} bytes, the limit is {MAX_BYTES}")]
    TooLarge(usize),
    #[error("the settings are not UTF-8")]
    NotText,
    #[error("{path}: {error}", path = path.display())]
    Write { path: PathBuf, error: io::Error },
}

/// Finds the flag of a setting, for reading and for writing.
type FlagAccessor = fn(&mut FeatureFlags) -> &mut bool;

/// The settings that a tool may change: name, default, and the flag that code reads.
const SWITCHES: [(&str, bool, FlagAccessor); 4] = [
    ("enableAllTopicList", true, |flags| &mut flags.list_all_topics),
    ("enableTopicList", true, |flags| &mut flags.list_topics),
    ("orderMessageEnable", false, |flags| &mut flags.order_messages),
    ("returnOrderTopicConfigToBroker", true, |flags| &mut flags.order_to_brokers),
];

/// All are off until the defaults are set.
#[derive(Clone, Debug, Default)]
pub(crate) struct FeatureFlags {
    /// Request 206 is allowed.
    pub(crate) list_all_topics: bool,
    /// Requests for other lists of topics are allowed.
    pub(crate) list_topics: bool,
    /// Routes contain the order configuration of their topic.
    pub(crate) order_messages: bool,
    /// A broker that registers gets the order configuration of all topics.
    pub(crate) order_to_brokers: bool,
}

impl FeatureFlags {
    fn with_defaults() -> Self {
        let mut flags = Self::default();
        SWITCHES.iter().for_each(|(_, default, flag)| *flag(&mut flags) = *default);
        flags
    }

    /// Returns false if the setting has no effect.
    fn set(&mut self, key: &str, value: &str) -> Result<bool, SettingsError> {
        let Some((_, _, flag)) = SWITCHES.iter().find(|(name, ..)| *name == key) else { return Ok(false) };
        let wrong = || SettingsError::Value { key: key.into(), value: value.into() };
        *flag(self) = value.to_ascii_lowercase().parse().map_err(|_| wrong())?;
        Ok(true)
    }
}

#[derive(Debug)]
pub(crate) struct Settings {
    /// A separate lock, so that readers never wait for the disk.
    flags: Mutex<FeatureFlags>,
    /// Settings that are shown but cannot be changed.
    fixed: BTreeMap<&'static str, String>,
    /// The contents of the file. Locked during a change and its write.
    changed: Mutex<BTreeMap<String, String>>,
    path: Option<PathBuf>,
}

impl Settings {
    /// `kv_config_path` is the file of the key-value configuration.
    pub(crate) fn open(kv_config_path: Option<&Path>, fixed: BTreeMap<&'static str, String>) -> io::Result<Self> {
        let path = kv_config_path.map(|path| path.with_file_name("namesrv.properties"));
        let mut flags = FeatureFlags::with_defaults();
        let mut fixed = fixed;
        let mut changed = BTreeMap::new();
        if let Some(path) = &path {
            fixed.insert("configStorePath", path.display().to_string());
            let on_file =
                |error: String| io::Error::new(io::ErrorKind::InvalidData, format!("{}: {error}", path.display()));
            match mq_files::read_commented_text(path, |_| ()) {
                Ok(text) => {
                    for (key, value) in java_properties::parse(&text) {
                        flags.set(&key, &value).map_err(|error| on_file(error.to_string()))?;
                        changed.insert(key, value);
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(on_file(error.to_string())),
            }
        }
        Ok(Self { flags: Mutex::new(flags), fixed, changed: Mutex::new(changed), path })
    }

    pub(crate) fn flags(&self) -> FeatureFlags {
        self.flags.lock().clone()
    }

    /// Applies the whole update or nothing. Returns a text about settings without effect.
    pub(crate) fn update(&self, body: &[u8]) -> Result<Option<String>, SettingsError> {
        if body.len() > MAX_BYTES {
            return Err(SettingsError::TooLarge(body.len()));
        }
        let text = std::str::from_utf8(body).map_err(|_| SettingsError::NotText)?;
        let mut held = self.changed.lock();
        let mut flags = self.flags();
        let mut changed = held.clone();
        let mut notes = Vec::new();
        for (key, value) in java_properties::parse(text) {
            if FORBIDDEN.contains(&&*key) {
                return Err(SettingsError::Forbidden(key));
            }
            if flags.set(&key, &value)? {
                changed.insert(key, value);
            } else if WITHOUT_EFFECT.contains(&&*key) {
                notes.push(format!("{key} has no effect on this name server"));
            } else {
                return Err(SettingsError::Unknown(key));
            }
        }
        if let Some(path) = &self.path {
            let written = mq_files::replace(path, java_properties::print(&changed).as_bytes());
            written.map_err(|error| SettingsError::Write { path: path.clone(), error })?;
        }
        *held = changed;
        *self.flags.lock() = flags;
        Ok((!notes.is_empty()).then(|| notes.join("; ")))
    }

    /// All settings as properties text.
    pub(crate) fn print(&self) -> String {
        let mut flags = self.flags();
        let mut all = self.fixed.clone();
        all.insert("configBlackList", FORBIDDEN.join(";"));
        all.extend(SWITCHES.iter().map(|(key, _, flag)| (*key, flag(&mut flags).to_string())));
        java_properties::print(all)
    }
}
