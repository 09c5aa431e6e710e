//! The broker's settings, read from `broker.conf` under RocketMQ's names. `table.rs` has all of them.
//!
//! Defaults are RocketMQ's, with two exceptions that keep data and machines safe: `flushDiskType` is SYNC_FLUSH and
//! `bindAddress` is loopback.

pub use mq_protocol::java_properties;

/// Declares a struct of settings. `empty` makes one for the table to write its defaults to. A field whose default is
/// not in the table has it here.
macro_rules! fields {
    (
        $(#[$doc:meta])*
        pub struct $name:ident { $($(#[$field_doc:meta])* pub $field:ident: $type:ty $(= $value:expr)?,)+ }
    ) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct $name { $($(#[$field_doc])* pub $field: $type),+ }

        impl $name {
            pub(in crate::config) fn empty() -> Self {
                Self { $($field: fields!(@ $($value)?)),+ }
            }
        }
    };
    (@ $value:expr) => { $value };
    (@) => { Default::default() };
}

mod ambiguity;
pub(crate) mod delay_levels;
mod host;
mod hours;
mod identity;
mod keys;
mod kinds;
mod live;
mod memory;
mod pop;
mod replication;
mod security;
mod setting;
mod table;
mod tier;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use mq_store::IndexOptions;

pub use ambiguity::{AmbiguousPathError, check_data_path};
use delay_levels::DelayLevels;
pub use host::{Host, HostError};
pub(crate) use hours::DeleteHours;
pub use identity::StoredNameError;
pub(crate) use keys::{change_of, scope_of};
pub use keys::{is_secret, key_of_variable};
pub use live::LiveConfig;
pub(crate) use live::UNLIMITED_SLOT;
pub use memory::memory_limit_bytes;
pub(crate) use memory::usable_memory_bytes;
pub use pop::PopConfig;
pub use replication::{BrokerRole, ReplicationConfig};
pub use security::{Security, SecurityError, SecuritySettings};
pub use setting::{Setting, SettingChangePolicy, SettingScope};
pub use table::settings;
pub use tier::{BucketSettings, SharedObjectStore, TierConfig};

/// Limit of a topic's queues. Each costs files and memory, and no topic needs more.
pub(crate) const MAX_QUEUES_PER_TOPIC: u32 = 16_384;

/// When a message counts as stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FlushDiskType {
    /// When it is on disk.
    #[default]
    Sync,
    /// When it is in memory. A crash of the machine loses the last acknowledged messages.
    Async,
}

/// The ports of Apache RocketMQ's broker and of its proxy.
const USUAL_PORT: u16 = 10911;
const USUAL_GRPC_PORT: u16 = 8081;

fields! {
    /// The settings of a start. Only [`LiveConfig`] can change before the next one.
    pub struct BrokerConfig {
        pub live: LiveConfig = LiveConfig::empty(),
        pub cluster_name: String,
        pub broker_name: String = host_name(),
        /// The broker's address for clients, if it differs from the listening one.
        pub advertised_host: Option<Host>,
        /// The address in message ids if a lookup of the advertised name fails: the name's address at the start, or the machine's.
        pub advertised_ip: Option<IpAddr>,
        pub bind_address: Host = Host::LOOPBACK,
        pub listen_port: u16,
        /// 0: gRPC has no port of its own. Every port for clients serves it. See [`BrokerConfig::port_for_grpc`].
        pub grpc_port: Option<u16>,
        pub security_settings: SecuritySettings,
        /// What the broker acts on. It is no setting: [`Security::resolve`] derives it from `security_settings`.
        pub security: Security,
        /// `host:port` of each name server.
        pub name_servers: Vec<String>,
        pub store_root: PathBuf = home().join("store"),
        pub flush_disk_type: FlushDiskType,
        pub flush_interval: Duration,
        pub commit_log_segment_bytes: u64,
        pub consume_queue_file_bytes: u64,
        pub clean_interval: Duration,
        /// True if messages can be found by key.
        pub index_messages: bool,
        pub index: IndexOptions,
        pub max_message_bytes: usize,
        /// True if the whole log has checksums in extra files. RocketMQ does not have this setting.
        pub range_checksums: bool,
        /// The share of the machine's or container's memory that counts as holding the newest messages.
        pub memory_hot_percent: u8,
        pub trace_topic: bool,
        /// Sends are rejected while earlier ones of their connection have waited longer for the disk, because clients
        /// have timed out by then.
        pub disk_busy_after: Duration,
        pub delay_levels: DelayLevels,
        /// True if messages may be sent for an arbitrary time.
        pub timer_wheel: bool,
        /// The length of a slot: 100, 200, 500 or 1000 ms.
        pub timer_precision: Duration,
        /// A drained broker delivers the timers that are due within this time itself.
        pub drain_timer_horizon: Duration,
        /// A drain gives clients this long to read a changed route.
        pub drain_route_refresh: Duration,
        pub timer_log_file_bytes: u64,
        /// True if producers may recall waiting messages.
        pub recall: bool,
        pub flush_offsets_interval: Duration,
        pub register_interval: Duration,
        /// How long the response to a topic's creation waits for the name servers. After that the broker responds
        /// without them, as Apache's does. Only tests change it.
        pub route_timeout: Duration = Duration::from_secs(3),
        /// The longest hold of a pull. Only tests change it.
        pub max_hold: Duration = crate::limits::MAX_HOLD,
        /// The longest wait of a pop or notification. Only tests change it.
        pub max_poll: Duration = crate::limits::MAX_POLL,
        /// True if the broker serves metrics to Prometheus. Without `metrics_host` it uses the listening address.
        pub metrics_enabled: bool,
        pub metrics_host: Option<Host>,
        pub metrics_port: u16,
        pub replication: ReplicationConfig = ReplicationConfig::empty(),
        pub pop: PopConfig = PopConfig::empty(),
        pub tier: TierConfig = TierConfig::empty(),
        /// The values from `broker.conf` of the replicated settings that [`BrokerConfig::apply_changed`] has overwritten.
        pub overridden: BTreeMap<String, String>,
        /// The keys that a flag or an environment variable has set. Tools cannot change them.
        pub pinned: BTreeSet<String>,
    }
}

impl Default for BrokerConfig {
    fn default() -> Self {
        let mut config = Self::empty();
        for setting in settings().filter(|setting| setting.has_fixed_default()) {
            setting.set(&mut config, setting.default).expect("a default is a value");
        }
        config
    }
}

fn home() -> PathBuf {
    std::env::var_os("HOME").map_or_else(|| PathBuf::from("."), PathBuf::from)
}

/// Returns the machine's name without characters that a broker's name cannot have, because topics are named after it.
fn host_name() -> String {
    let name = rustix::system::uname();
    let name = name.nodename().to_string_lossy();
    let legal = |c: char| if c.is_ascii_alphanumeric() || matches!(c, '_' | '.') { c } else { '-' };
    Some(name.chars().map(legal).collect())
        .filter(|name: &String| !name.is_empty())
        .unwrap_or_else(|| "broker-a".into())
}

/// An invalid setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error("{key}={value}: {expected} is expected")]
    Value { key: &'static str, value: String, expected: Cow<'static, str> },
    /// It does not quote the value, which has a password.
    #[error("{key}: {expected} is expected")]
    Secret { key: &'static str, expected: Cow<'static, str> },
    /// It does not quote the value, which may have a password.
    #[error("{key}: {cause}")]
    Ambiguous { key: &'static str, cause: &'static str },
    #[error("{key}={value}: {cause}")]
    AmbiguousPath { key: &'static str, value: String, cause: AmbiguousPathError },
    #[error("{key}={value} is not supported: {reason}")]
    Unsupported { key: &'static str, value: String, reason: &'static str },
    #[error(
        "bindAddress={0} says where to listen, not where clients find the broker, and this machine has no address in a \
         network: set brokerIP1 as well"
    )]
    NoAddressForClients(Host),
    #[error(
        "minFreeDiskBytes={requested} leaves no room for messages: the disk has {disk_bytes} bytes, and a file of the \
         log takes {segment_bytes}"
    )]
    MinFreeExceedsDisk { requested: u64, disk_bytes: u64, segment_bytes: u64 },
    #[error(
        "brokerRole={role} does not go with brokerId={id}: a master has 0, and each slave has a number of its own \
         above 0"
    )]
    RoleAndId { role: &'static str, id: u64 },
    #[error("a slave cannot find its master: set namesrvAddr or haMasterAddress")]
    NoMaster,
    #[error("enableControllerMode=true needs namesrvAddr: the name servers are the controller")]
    NoController,
    #[error("tlsCertPath and tlsKeyPath belong together: set both, or neither for a self-signed certificate")]
    IncompleteTlsFiles,
    #[error(
        "objectStoreBucket and tieredStoreFilePath are both set, and the archive has one place: remove one of them"
    )]
    TwoTierLocations,
    #[error("objectStoreEndpoint is set without objectStoreBucket, so nothing would be archived: name the bucket")]
    EndpointWithoutBucket,
    #[error(
        "objectStoreAccessKey and objectStoreSecretKey belong together: set both, or neither for the AWS_* variables"
    )]
    IncompleteBucketCredentials,
    #[error(
        "the log has the signing keys of users, and they must not reach the bucket in plain text: write a key to a file \
         with `openssl rand -hex 32`, keep a copy of it elsewhere, and start every node of this broker with \
         tieredStoreEncryptionKeyFile"
    )]
    UsersWithoutTierKey,
    #[error(
        "this store has messages in an archive, and no bucket is named, so consumers would skip them: set \
         objectStoreBucket or tieredStoreFilePath as before or as at the master, or set tieredStorageLevel=DISABLE to go \
         on without the archived messages"
    )]
    ArchiveWithoutTier,
    #[error(
        "the group has an archive, so this replica cannot lead with tieredStorageLevel=DISABLE: restart it without \
         that setting, or turn the tier off for the group with `mq admin broker set tieredStorageLevel=DISABLE`"
    )]
    TierDisabledOnReplica,
}

/// An ignored setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigWarning {
    Unknown { key: String, nearest: Option<&'static str> },
    NoEffect { key: String, instead: Option<&'static str> },
}

impl std::fmt::Display for ConfigWarning {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Unknown { key, nearest: Some(nearest) } => write!(f, "unknown key {key}; did you mean {nearest}?"),
            Self::Unknown { key, nearest: None } => write!(f, "unknown key {key}"),
            Self::NoEffect { key, instead: None } => write!(f, "{key} has no effect on this broker"),
            Self::NoEffect { key, instead: Some(instead) } => {
                write!(f, "{key} has no effect on this broker: {instead}")
            }
        }
    }
}

impl BrokerConfig {
    /// Applies the lines of a `broker.conf`. If a key occurs twice, the last one counts, as in Java.
    pub fn apply(&mut self, text: &str) -> Result<Vec<ConfigWarning>, ConfigError> {
        self.apply_pairs(java_properties::parse(text))
    }

    /// Applies the settings of flags and environment variables. They override the changes of tools, so call this before
    /// [`BrokerConfig::apply_changed`].
    pub fn pin(&mut self, settings: BTreeMap<String, String>) -> Result<Vec<ConfigWarning>, ConfigError> {
        self.pinned.extend(settings.keys().cloned());
        self.apply_pairs(settings)
    }

    pub(crate) fn apply_pairs(
        &mut self,
        pairs: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Vec<ConfigWarning>, ConfigError> {
        let mut warnings = Vec::new();
        let mut pairs: Vec<_> = pairs.into_iter().collect();
        pairs.sort_by_key(|(key, _)| !table::APPLIED_FIRST.contains(&key.as_str()));
        for (key, value) in pairs {
            match table::find(&key) {
                Some(setting) => {
                    ambiguity::check_value(setting.key, &value)?;
                    setting.set(self, &value)?;
                }
                None => warnings.push(keys::explain(&key)),
            }
        }
        Ok(warnings)
    }

    /// Returns every setting that has an effect and a value, in the form of `broker.conf`.
    #[must_use]
    pub fn values(&self) -> BTreeMap<&'static str, String> {
        let mut config = self.clone();
        settings().filter_map(|setting| Some((setting.key, setting.show(&mut config)?))).collect()
    }

    /// Checks whether a broker can start with these settings on a disk of `disk_bytes`. Single values are checked when
    /// they are set. This checks their combination.
    pub fn check(&self, disk_bytes: u64) -> Result<(), ConfigError> {
        if self.bind_address.is_unspecified() && self.advertised_host.is_none() {
            return Err(ConfigError::NoAddressForClients(self.bind_address.clone()));
        }
        if self.security_settings.certificate.is_some() != self.security_settings.key.is_some() {
            return Err(ConfigError::IncompleteTlsFiles);
        }
        let requested = self.live.min_free_disk_bytes;
        let segment_bytes = self.commit_log_segment_bytes;
        if requested.saturating_add(segment_bytes) > disk_bytes {
            return Err(ConfigError::MinFreeExceedsDisk { requested, disk_bytes, segment_bytes });
        }
        self.tier.check()?;
        self.replication.check(!self.name_servers.is_empty())
    }

    /// Returns the port on which a master serves its slaves. 0: the system chooses it.
    #[must_use]
    pub fn port_for_slaves(&self) -> u16 {
        let above = if self.listen_port == 0 { 0 } else { self.listen_port.wrapping_add(1) };
        self.replication.listen_port.unwrap_or(above)
    }

    /// Returns the port that the broker opens for gRPC beside its others, if it opens one.
    ///
    /// A broker that has left the usual port probably shares its machine with another, so it leaves gRPC's usual port, too.
    #[must_use]
    pub fn port_for_grpc(&self) -> Option<u16> {
        let usual = (self.listen_port == USUAL_PORT).then_some(USUAL_GRPC_PORT);
        self.grpc_port.or(usual).filter(|port| *port != 0 && *port != self.listen_port)
    }

    /// Returns the directory of `topics.json` and other tables.
    #[must_use]
    pub fn config_directory(&self) -> PathBuf {
        self.store_root.join("config")
    }

    /// Replicas send and acknowledge only synced bytes, so a slave, a `SYNC_MASTER` and a member of a replica group
    /// ignore `ASYNC_FLUSH`.
    pub fn allows_async_flush(&self) -> bool {
        !self.replication.in_group && self.replication.role == BrokerRole::AsyncMaster
    }

    /// Returns the flush mode that the broker uses.
    pub fn effective_flush_disk_type(&self) -> FlushDiskType {
        if self.allows_async_flush() { self.flush_disk_type } else { FlushDiskType::Sync }
    }
}

#[cfg(test)]
mod cases;
#[cfg(test)]
mod page;

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<BrokerConfig, ConfigError> {
        let mut config = BrokerConfig::default();
        config.apply(text).map(|_| config)
    }

    #[test]
    fn apache_broker_conf_is_parsed() {
        let text = "brokerClusterName = C\nbrokerName=broker-a\nbrokerId = 0\nnamesrvAddr=a:9876; b:9876\n\
            deleteWhen=04\nfileReservedTime=48\nbrokerRole=ASYNC_MASTER\nflushDiskType=ASYNC_FLUSH\n\
            transactionTimeOut=1000\nstorePathRootDir=/data/store\nstorePathCommitLog=/data/store/commitlog\n";
        let config = parse(text).expect("valid");
        assert_eq!((&*config.cluster_name, &*config.broker_name), ("C", "broker-a"));
        assert_eq!(config.name_servers, ["a:9876", "b:9876"]);
        assert_eq!(config.live.file_reserved_time, Duration::from_secs(48 * 3600));
        assert_eq!(config.flush_disk_type, FlushDiskType::Async);
        assert_eq!(config.live.transaction_timeout, Duration::from_secs(1));
        assert_eq!(config.config_directory(), PathBuf::from("/data/store/config"));
    }

    #[test]
    fn order_of_lines_does_not_matter() {
        let lines =
            ["brokerId = -1", "storePathCommitLog=/a/commitlog/", "enableControllerMode = true", "storePathRootDir=/a"];
        let reversed: Vec<_> = lines.into_iter().rev().collect();
        assert_eq!(parse(&lines.join("\n")).expect("valid"), parse(&reversed.join("\n")).expect("valid"));
    }

    #[test]
    fn empty_file_means_safe_defaults() {
        let config = parse("").expect("valid");
        assert_eq!(config, BrokerConfig::default());
        assert_eq!(config.flush_disk_type, FlushDiskType::Sync);
        assert!(config.bind_address == Host::LOOPBACK);
        assert_eq!(config.live.timer_congestion, UNLIMITED_SLOT);
    }

    #[test]
    fn invalid_setting_is_rejected_with_its_key() {
        for (text, error) in [
            ("listenPort=70000", "listenPort=70000: a port is expected"),
            ("flushDiskType=SOMETIMES", "flushDiskType=SOMETIMES: SYNC_FLUSH or ASYNC_FLUSH is expected"),
            ("autoCreateTopicEnable=1", "autoCreateTopicEnable=1: true or false is expected"),
            ("transactionTimeOut=-1", "transactionTimeOut=-1: a number of milliseconds is expected"),
            ("brokerPermission=7", "brokerPermission=7: 2 (write), 4 (read) or 6 (both) is expected"),
            ("defaultTopicQueueNums=0", "defaultTopicQueueNums=0: 1 to 16384 queues is expected"),
            ("accessMessageInMemoryMaxRatio=101", "accessMessageInMemoryMaxRatio=101: a percentage is expected"),
            ("brokerName=a b", "brokerName=a b: a name of letters, digits and % | _ - . is expected"),
            (
                "storePathCommitLog=/elsewhere",
                "storePathCommitLog=/elsewhere is not supported: the commit log lives in storePathRootDir/commitlog",
            ),
        ] {
            assert_eq!(parse(text).expect_err(text).to_string(), error);
        }
    }

    #[test]
    fn idle_time_of_zero_closes_no_connection() {
        for (seconds, closes_after) in [("30", 30), ("0", u64::from(u32::MAX))] {
            let config = parse(&format!("serverChannelMaxIdleTimeSeconds={seconds}")).expect("valid");
            assert_eq!(config.live.max_idle, Duration::from_secs(closes_after));
        }
        assert!(parse("serverChannelMaxIdleTimeSeconds=99999999999").is_err(), "more than a clock can add");
    }

    #[test]
    fn unknown_keys_warn_with_the_nearest_known_name() {
        let mut config = BrokerConfig::default();
        let warnings =
            config.apply("flushDiskTyp=ASYNC_FLUSH\nzzzzzz=1\nsendMessageThreadPoolNums=4\n").expect("valid");
        let texts: Vec<_> = warnings.iter().map(ToString::to_string).collect();
        assert_eq!(
            texts,
            [
                "unknown key flushDiskTyp; did you mean flushDiskType?",
                "unknown key zzzzzz",
                "sendMessageThreadPoolNums has no effect on this broker: a connection's requests run on its task, on a \
                 thread for each core",
            ]
        );
        assert_eq!(config, BrokerConfig::default());
    }
}
