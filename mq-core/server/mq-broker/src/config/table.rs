//! All settings of the broker, one row each.
//!
//! To add a setting, write its row here and the field that it names. Everything else follows from the row: valid lines
//! of `broker.conf`, what tools read and change, the errors, and the tables of `docs/reference/settings.md`, which
//! `BLESS=1 cargo test -p mq-broker settings_page` writes. A row without `shared` is local to each node.

use std::borrow::Cow;
use std::ops::{RangeFrom, RangeFull, RangeInclusive};
use std::path::{Path, PathBuf};
use std::time::Duration;

use mq_auth::AuthenticationMode;
use mq_net::TlsMode;
use mq_protocol::body::{RequestMode, UserInfo, perm};

use super::delay_levels::DEFAULT_LEVELS;
use super::kinds::{
    ADDRESSES, BoolCodec, DurationCodec, EnumCodec, FnCodec, FromStrCodec, HOST, IntegerCodec, MILLISECONDS, NAME,
    SECONDS, SettingCodec, SettingValueError, ValidatingCodec, has_port,
};
use super::setting::SettingChangePolicy::{AtOnce, Never, NextStart};
use super::setting::SettingScope::{Archive, Identical, Replicated, Retention};
use super::setting::{ConfigField, FixedValueSetting, Setting, SettingAccessor, setting};
use super::tier::{DEFAULT_REGION, EndpointCodec};
use super::{BrokerConfig, BrokerRole, DeleteHours, FlushDiskType, Host, MAX_QUEUES_PER_TOPIC};
use crate::limits::{MAX_PULL_BYTES, MAX_PULL_MESSAGES};

/// The rows, by the sections of the page.
pub(super) static SECTIONS: &[(&str, &[Setting])] = &[
    ("Name and addresses", NAME_AND_ADDRESSES),
    ("Security", SECURITY),
    ("Master and slave", REPLICATION),
    ("Files", FILES),
    ("Object storage", TIER),
    ("Topics, messages and consumers", MESSAGES),
    ("Delay", DELAY),
    ("Transactions", TRANSACTIONS),
    ("Pop", POP),
    ("Metrics", METRICS),
];

/// Returns all settings in the order of the page.
pub fn settings() -> impl Iterator<Item = &'static Setting> {
    SECTIONS.iter().flat_map(|(_, settings)| *settings)
}

/// The keys that decide which values other keys may have. They are applied first, because a file has no order in Java.
pub(super) const APPLIED_FIRST: [&str; 2] = ["enableControllerMode", "storePathRootDir"];

pub(super) fn find(key: &str) -> Option<&'static Setting> {
    settings().find(|setting| setting.key == key)
}

const NO_DLEDGER: &str = "replicas of this broker fail over with enableControllerMode=true";
/// The limit of RocketMQ, which counts in `int`.
const MAX_JAVA_INT: u32 = i32::MAX as u32;
const PORT: FromStrCodec = FromStrCodec("a port");
const PERCENTAGE: FnCodec<u8> = FnCodec {
    expected: "a percentage",
    read: |text| text.parse().ok().filter(|percent| *percent <= 100),
    show: |percent| Some(percent.to_string()),
};

const NAME_AND_ADDRESSES: &[Setting] = &[
    setting("brokerClusterName", "DefaultCluster", Never, &ConfigField(|c| &mut c.cluster_name, NAME))
        .shared(Identical)
        .help("The cluster that the broker belongs to. The store remembers it, and rejects another."),
    setting("brokerName", "$HOSTNAME", Never, &ConfigField(|c| &mut c.broker_name, NAME))
        .shared(Identical)
        .help("Name servers and clients know the broker by this name. The store remembers it, and rejects another."),
    setting("bindAddress", "127.0.0.1", Never, &ConfigField(|c| &mut c.bind_address, HOST))
        .help("The broker listens on this address; RocketMQ listens on all addresses."),
    setting("listenPort", "10911", Never, &ConfigField(|c| &mut c.listen_port, PORT)).help(
        "The broker listens on this port, and on the port two below for clients with `vipChannelEnabled`. If \
         that one is taken, the log says so.",
    ),
    setting("grpcServerPort", "", Never, &ConfigField(|c| &mut c.grpc_port, OPTIONAL_PORT)).help(
        "The broker opens this port for gRPC clients, or none with 0. Without it, it opens 8081 if that is free and \
         `listenPort` is 10911. `listenPort` always serves gRPC, too.",
    ),
    setting("brokerIP1", "", Never, &ConfigField(|c| &mut c.advertised_host, ADVERTISED_HOST)).help(
        "Clients are told this address. Without it they are told `bindAddress`, or, if the broker listens on \
         all addresses, the one from which the machine reaches its name servers or the network.",
    ),
    setting("namesrvAddr", "", NextStart, &ConfigField(|c| &mut c.name_servers, ADDRESSES))
        .help("The broker registers with these name servers. It looks up their names at each connection."),
    setting(
        "registerNameServerPeriod",
        "30000",
        NextStart,
        &ConfigField(|c| &mut c.register_interval, REGISTER_INTERVAL),
    )
    .help("The time between two registrations. A value below 10,000 or above 60,000 counts as that limit."),
    setting("serverChannelMaxIdleTimeSeconds", "120", AtOnce, &ConfigField(|c| &mut c.live.max_idle, IDLE_TIME)).help(
        "The broker closes a connection after this time of silence. With 0 it closes none. A change applies to new \
             connections.",
    ),
    setting("brokerPermission", "6", AtOnce, &ConfigField(|c| &mut c.live.permission, PERMISSION))
        .shared(Replicated)
        .help("What clients may do on this broker, even if a topic allows more."),
];

const OPTIONAL_FILE: FnCodec<Option<PathBuf>> = FnCodec {
    expected: "a file",
    read: |text| Some((!text.is_empty()).then(|| text.into())),
    show: |path| path.as_ref().map(|path| path.display().to_string()),
};
const ADVERTISED_HOST: ValidatingCodec<FnCodec<Option<Host>>, Option<Host>> = ValidatingCodec(
    FnCodec {
        expected: HOST.0,
        read: |text| text.parse().ok().map(Some),
        show: |host| host.as_ref().map(Host::to_string),
    },
    |host| match host {
        Some(host) if host.is_unspecified() => {
            Err(SettingValueError::Expected("an address that clients can connect to".into()))
        }
        host => Ok(host),
    },
);
/// RocketMQ has the same limits.
const REGISTER_INTERVAL: ValidatingCodec<DurationCodec, Duration> =
    ValidatingCodec(MILLISECONDS, |time| Ok(time.clamp(Duration::from_secs(10), Duration::from_secs(60))));
/// No connection is silent for this long.
const NEVER_IDLE: Duration = Duration::from_secs(u32::MAX as u64);
/// As in RocketMQ, 0 switches the idle timeout off.
const IDLE_TIME: FnCodec<Duration> = FnCodec {
    expected: "a number of seconds",
    read: |text| {
        let seconds: u32 = text.parse().ok()?;
        Some(if seconds == 0 { NEVER_IDLE } else { Duration::from_secs(seconds.into()) })
    },
    show: |time| Some(if *time == NEVER_IDLE { 0 } else { time.as_secs() }.to_string()),
};
const PERMISSION: FnCodec<u32> = FnCodec {
    expected: "2 (write), 4 (read) or 6 (both)",
    read: |text| text.parse().ok().filter(|bits| bits & !perm::READ_WRITE == 0),
    show: |bits| Some(bits.to_string()),
};

const SECURITY: &[Setting] = &[
    setting(
        "authenticationMode",
        "auto",
        Never,
        &ConfigField(|c| &mut c.security_settings.authentication_mode, AUTHENTICATION_MODE),
    )
    .help(
        "`auto` is `enforcing` if the store has a user or `tlsCaPath` is set, and otherwise `disabled`. \
         `permissive` accepts and counts unsigned requests, for a migration.",
    ),
    setting("tlsMode", "auto", Never, &ConfigField(|c| &mut c.security_settings.tls_mode, TLS_MODE)).help(
        "`permissive` accepts TLS and plain text. `preferred` also connects to other nodes with TLS. `enforcing` \
         also rejects plain text, except from loopback. `auto` is `enforcing` if authentication is, and otherwise \
         `permissive`.",
    ),
    setting("tlsCertPath", "", Never, &ConfigField(|c| &mut c.security_settings.certificate, OPTIONAL_FILE)).help(
        "The certificate chain of all ports, in PEM format. Without it the broker generates a self-signed \
         certificate and keeps it. Changed TLS files need no restart.",
    ),
    setting("tlsKeyPath", "", Never, &ConfigField(|c| &mut c.security_settings.key, OPTIONAL_FILE))
        .help("The unencrypted private key of `tlsCertPath`, in PEM format."),
    setting("tlsCaPath", "", Never, &ConfigField(|c| &mut c.security_settings.ca, OPTIONAL_FILE))
        .help("The CA that signs the certificates of all nodes, in PEM format."),
    setting(
        "tlsNodeName",
        "node.checkback.internal",
        Never,
        &ConfigField(|c| &mut c.security_settings.node_name, DNS_NAME),
    )
    .help("A peer is a node, with all rights, if `tlsCaPath` has signed its certificate for this name."),
    setting(
        "initAuthenticationUser",
        "",
        Never,
        &ConfigField(|c| &mut c.security_settings.initial_user, InitialUserCodec),
    )
    .help("The broker creates this Super user if it has none. Tools cannot read this setting."),
    setting(
        "authenticationEnabled",
        "",
        Never,
        &ConfigField(|c| &mut c.security_settings.authentication_enabled, OPTIONAL_SWITCH),
    )
    .help(
        "RocketMQ's switch. `true` makes `authenticationMode=auto` mean `enforcing`, and `false` makes it mean \
         `disabled`.",
    ),
    setting(
        "authorizationEnabled",
        "",
        Never,
        &ConfigField(|c| &mut c.security_settings.authorization_enabled, OPTIONAL_SWITCH),
    )
    .help("`true` acts as `authenticationEnabled=true`. `false` has no effect: access lists apply to every user."),
    setting("aclEnable", "", Never, &ConfigField(|c| &mut c.security_settings.acl_enabled, OPTIONAL_SWITCH)).help(
        "`true` acts as `authenticationEnabled=true`. The broker does not read `plain_acl.yml`; `mq acl import` \
         does.",
    ),
];

const AUTHENTICATION_MODE: EnumCodec<Option<AuthenticationMode>> = EnumCodec(&[
    ("auto", None),
    ("disabled", Some(AuthenticationMode::Disabled)),
    ("permissive", Some(AuthenticationMode::Permissive)),
    ("enforcing", Some(AuthenticationMode::Enforcing)),
]);
const TLS_MODE: EnumCodec<Option<TlsMode>> = EnumCodec(&[
    ("auto", None),
    ("disabled", Some(TlsMode::Disabled)),
    ("permissive", Some(TlsMode::Permissive)),
    ("preferred", Some(TlsMode::Preferred)),
    ("enforcing", Some(TlsMode::Enforcing)),
]);
const DNS_NAME: FromStrCodec = FromStrCodec("a DNS name");
const OPTIONAL_SWITCH: FnCodec<Option<bool>> = FnCodec {
    expected: "true or false",
    read: |text| text.to_ascii_lowercase().parse().ok().map(Some),
    show: |switch| switch.map(|switch| switch.to_string()),
};

/// The value has a password, so it is neither shown nor quoted in an error.
struct InitialUserCodec;

impl SettingCodec<Option<UserInfo>> for InitialUserCodec {
    fn expected(&self) -> Cow<'static, str> {
        "a JSON object with username and password".into()
    }

    fn read(&self, text: &str) -> Result<Option<UserInfo>, SettingValueError> {
        if text.is_empty() {
            return Ok(None);
        }
        let is_complete = |user: &UserInfo| {
            !user.username.is_empty() && user.password.as_ref().is_some_and(|password| !password.0.is_empty())
        };
        let user = serde_json::from_str::<UserInfo>(text).ok().filter(is_complete);
        user.map(Some).ok_or_else(|| SettingValueError::Secret(self.expected()))
    }

    fn show(&self, _: &Option<UserInfo>) -> Option<String> {
        None
    }
}

const REPLICATION: &[Setting] = &[
    setting("brokerRole", "ASYNC_MASTER", NextStart, &ConfigField(|c| &mut c.replication.role, ROLE)).help(
        "A `SYNC_MASTER` responds once every slave that is in sync has the message; an `ASYNC_MASTER` does not wait. A \
         `SYNC_MASTER` and a `SLAVE` always flush as with `SYNC_FLUSH`.",
    ),
    setting("brokerId", "0", NextStart, &BrokerIdAccessor)
        .help("A master has 0. Each slave has the master's `brokerName` and a number of its own."),
    setting("brokerIP2", "", Never, &ConfigField(|c| &mut c.replication.advertised_host, ADVERTISED_HOST)).help(
        "Slaves and other replicas are told this address, for both ports. Without it they are told the address \
            for clients.",
    ),
    setting("haListenPort", "", Never, &ConfigField(|c| &mut c.replication.listen_port, OPTIONAL_PORT))
        .help("A master serves its slaves on this port. Without it, it takes the one above `listenPort`."),
    setting("haMasterAddress", "", NextStart, &ConfigField(|c| &mut c.replication.master_address, MASTER_ADDRESS)).help(
        "A slave copies the log from this address, and not from the one that name servers report. If it cannot reach \
         the master's address for clients, it reads the tables from this host.",
    ),
    setting("inSyncReplicas", "auto", NextStart, &ConfigField(|c| &mut c.replication.wanted_replicas, WANTED)).help(
        "If fewer replicas have a message, a `SYNC_MASTER` publishes it and responds with `FLUSH_SLAVE_TIMEOUT`. The \
         master counts as one. `auto` means 1 until a slave has been connected, and 2 from then on, also after a \
         restart. RocketMQ's default is 1.",
    ),
    setting(
        "enableAutoInSyncReplicas",
        "false",
        NextStart,
        &ConfigField(|c| &mut c.replication.adapts_wanted_replicas, BoolCodec),
    )
    .help(
        "While slaves are out of sync, `inSyncReplicas` falls as far as `minInSyncReplicas`, so that sends and \
         transactions succeed. RocketMQ also needs `enableSlaveActingMaster` for this.",
    ),
    setting("minInSyncReplicas", "1", NextStart, &ConfigField(|c| &mut c.replication.min_replicas, REPLICAS))
        .help("While fewer replicas are in sync, a master rejects sends. The master counts as one."),
    // With the defaults of Apache 5.5.0, a producer never gets FLUSH_SLAVE_TIMEOUT, although its message is stored.
    setting("slaveTimeout", "2500", NextStart, &ConfigField(|c| &mut c.replication.slave_timeout, MILLISECONDS)).help(
        "A `SYNC_MASTER` responds with an error once a request has waited this long. RocketMQ's default is 3000, when \
         clients have just timed out.",
    ),
    setting("haMaxTimeSlaveNotCatchup", "1000", NextStart, &ConfigField(|c| &mut c.replication.max_lag, MILLISECONDS))
        .help("A slave that owes an acknowledgement for longer is not in sync, until it has caught up."),
    setting("slaveReadEnable", "false", AtOnce, &ConfigField(|c| &mut c.live.slave_reads, BoolCodec)).help(
        "A master sends consumers that are far behind to a slave. A slave serves reads without this setting; \
         RocketMQ's slave needs it.",
    ),
    setting("enableDLegerCommitLog", "false", NextStart, &FixedValueSetting(&["false"], NO_DLEDGER))
        .help("The broker does not support DLedger."),
    setting("enableControllerMode", "false", Never, &ConfigField(|c| &mut c.replication.in_group, BoolCodec)).help(
        "The broker is a replica of a group, which fails over by itself. Its name servers are the controller. \
         `brokerRole`, `brokerId`, `inSyncReplicas`, `minInSyncReplicas` and `slaveReadEnable` have no effect then, \
         and it always flushes synchronously.",
    ),
];

/// RocketMQ's files for controller mode have -1, because the controller assigns the id.
struct BrokerIdAccessor;

impl SettingAccessor for BrokerIdAccessor {
    fn expected(&self) -> Cow<'static, str> {
        "a number from 0 on, or -1 with enableControllerMode=true,".into()
    }

    fn set(&self, config: &mut BrokerConfig, text: &str) -> Result<(), SettingValueError> {
        if text != "-1" || !config.replication.in_group {
            config.replication.broker_id = text.parse().map_err(|_| SettingValueError::Expected(self.expected()))?;
        }
        Ok(())
    }

    fn show(&self, config: &mut BrokerConfig) -> Option<String> {
        Some(config.replication.broker_id.to_string())
    }
}

const ROLE: EnumCodec<BrokerRole> = EnumCodec(&[
    (BrokerRole::AsyncMaster.name(), BrokerRole::AsyncMaster),
    (BrokerRole::SyncMaster.name(), BrokerRole::SyncMaster),
    (BrokerRole::Slave.name(), BrokerRole::Slave),
]);
const REPLICAS: IntegerCodec<RangeInclusive<usize>> = IntegerCodec(1..=16, "replicas");
const WANTED: FnCodec<Option<usize>> = FnCodec {
    expected: "auto or 1 to 16 replicas",
    read: |text| if text == "auto" { Some(None) } else { SettingCodec::<usize>::read(&REPLICAS, text).ok().map(Some) },
    show: |replicas| Some(replicas.map_or_else(|| "auto".to_owned(), |replicas| replicas.to_string())),
};
const OPTIONAL_PORT: FnCodec<Option<u16>> = FnCodec {
    expected: PORT.0,
    read: |text| text.parse().ok().map(Some),
    show: |port| port.map(|port| port.to_string()),
};
/// RocketMQ prints an empty value if it has none.
const MASTER_ADDRESS: FnCodec<Option<String>> = FnCodec {
    expected: "host:port of the master's haListenPort",
    read: |text| if text.is_empty() { Some(None) } else { has_port(text).then(|| Some(text.to_owned())) },
    show: Clone::clone,
};

const FILES: &[Setting] = &[
    setting("storePathRootDir", "$HOME/store", Never, &ConfigField(|c| &mut c.store_root, DIRECTORY))
        .help("All files of the broker are in this directory."),
    setting("storePathCommitLog", "$HOME/store/commitlog", Never, &CommitLogPathAccessor)
        .help("The log cannot be in another place."),
    setting(
        "storeType",
        "default",
        NextStart,
        &FixedValueSetting(&["default"], "messages are kept in RocketMQ's file format only"),
    )
    .help("The broker keeps messages in RocketMQ's files."),
    setting("flushDiskType", "SYNC_FLUSH", NextStart, &ConfigField(|c| &mut c.flush_disk_type, FLUSH_DISK_TYPE))
        .help("`ASYNC_FLUSH`, RocketMQ's default, acknowledges messages that a power cut may lose."),
    setting("flushIntervalCommitLog", "500", NextStart, &ConfigField(|c| &mut c.flush_interval, MILLISECONDS))
        .help("The time between two syncs of the log with `ASYNC_FLUSH`."),
    setting(
        "mappedFileSizeCommitLog",
        "1073741824",
        Never,
        &ConfigField(|c| &mut c.commit_log_segment_bytes, LOG_FILE),
    )
    .shared(Identical)
    .help("The length of a file of the log. The files of an existing store keep their length."),
    setting(
        "mappedFileSizeConsumeQueue",
        "6000000",
        Never,
        &ConfigField(|c| &mut c.consume_queue_file_bytes, QUEUE_FILE),
    )
    .help(
        "The length of a file of a queue, 20 bytes for each message. The files of an existing store keep \
         their length.",
    ),
    setting(
        "mappedFileSizeTimerLog",
        "104857600",
        NextStart,
        &ConfigField(|c| &mut c.timer_log_file_bytes, TIMER_LOG_FILE),
    )
    .help("The length of a file of the timer log. The files of an existing store keep their length."),
    setting("rangeChecksumEnable", "true", NextStart, &ConfigField(|c| &mut c.range_checksums, BoolCodec))
        .help("The broker keeps checksums of the whole log beside it. RocketMQ does not have this setting."),
    setting("messageIndexEnable", "true", NextStart, &ConfigField(|c| &mut c.index_messages, BoolCodec))
        .help("Tools find messages by key."),
    setting(
        "maxHashSlotNum",
        "5000000",
        NextStart,
        &ConfigField(|c| &mut c.index.slots, IntegerCodec(1..=100_000_000, "slots")),
    )
    .help("The hash slots of an index file."),
    setting(
        "maxIndexNum",
        "20000000",
        NextStart,
        &ConfigField(|c| &mut c.index.entries, IntegerCodec(2..=MAX_JAVA_INT, "entries")),
    )
    .help("The entries of an index file."),
    setting("fileReservedTime", "72", AtOnce, &ConfigField(|c| &mut c.live.file_reserved_time, HOURS))
        .shared(Retention)
        .help(
            "The broker keeps messages for this time. It keeps one for longer while a group has not finished it. With a \
         tier, `tieredStoreFileReservedTime` does that.",
        ),
    setting("deleteWhen", "04", AtOnce, &ConfigField(|c| &mut c.live.delete_hours, HOURS_OF_THE_DAY))
        .help("The broker deletes expired files at these hours, local time, and at any hour once a message is a day late."),
    setting("diskMaxUsedSpaceRatio", "75", AtOnce, &ConfigField(|c| &mut c.live.max_used_disk_percent, USED_DISK))
        .help(
            "On a fuller disk, the broker deletes expired files at any hour. A value \
         below 10 or above 95 counts as that limit.",
        ),
    setting("cleanFileForciblyEnable", "false", AtOnce, &ConfigField(|c| &mut c.live.clean_forcibly, BoolCodec)).help(
        "On a nearly full disk, the broker deletes its oldest messages, even young or unread ones, \
         instead of rejecting sends. RocketMQ's default is true.",
    ),
    setting("cleanResourceInterval", "10000", NextStart, &ConfigField(|c| &mut c.clean_interval, MILLISECONDS))
        .help("The time between two scans for messages to delete."),
    setting(
        "minFreeDiskBytes",
        "268435456",
        AtOnce,
        &ConfigField(|c| &mut c.live.min_free_disk_bytes, IntegerCodec(.., "bytes")),
    )
    .help(
        "A new file of the log leaves this much of the disk free. A tool cannot set more than is free. \
         RocketMQ does not have this setting.",
    ),
    setting("accessMessageInMemoryMaxRatio", "40", NextStart, &ConfigField(|c| &mut c.memory_hot_percent, PERCENTAGE))
        .help("The newest messages count as being in memory, up to this part of the machine's memory, or of a cgroup's limit."),
    setting("osPageCacheBusyTimeOutMills", "10000", NextStart, &ConfigField(|c| &mut c.disk_busy_after, MILLISECONDS))
        .help("The broker rejects a connection's sends while earlier ones have waited longer for the disk."),
    setting(
        "flushConsumerOffsetInterval",
        "5000",
        NextStart,
        &ConfigField(|c| &mut c.flush_offsets_interval, MILLISECONDS),
    )
    .help("The time between two writes of the consumers' offsets."),
];

const DIRECTORY: FnCodec<PathBuf> =
    FnCodec { expected: "a directory", read: |text| Some(text.into()), show: |path| Some(path.display().to_string()) };
const FLUSH_DISK_TYPE: EnumCodec<FlushDiskType> =
    EnumCodec(&[("SYNC_FLUSH", FlushDiskType::Sync), ("ASYNC_FLUSH", FlushDiskType::Async)]);
const LOG_FILE: IntegerCodec<RangeFrom<u64>> = IntegerCodec(4096.., "bytes");
const QUEUE_FILE: IntegerCodec<RangeFrom<u64>> = IntegerCodec(20.., "bytes");
const TIMER_LOG_FILE: IntegerCodec<RangeInclusive<u64>> = IntegerCodec(4096..=MAX_JAVA_INT as u64, "bytes");
const HOURS: FnCodec<Duration> = FnCodec {
    expected: "a number of hours",
    read: |text| text.parse::<u32>().ok().map(|hours| Duration::from_secs(3600 * u64::from(hours))),
    show: |time| Some((time.as_secs() / 3600).to_string()),
};
const OPTIONAL_HOURS: FnCodec<Option<Duration>> = FnCodec {
    expected: HOURS.expected,
    read: |text| if text.is_empty() { Some(None) } else { (HOURS.read)(text).map(Some) },
    show: |time| time.as_ref().map_or(Some(String::new()), HOURS.show),
};
const HOURS_OF_THE_DAY: FnCodec<DeleteHours> = FnCodec {
    expected: "hours of the day like 04 or 04;16",
    read: DeleteHours::parse,
    show: |hours| Some(hours.to_string()),
};
const USED_DISK: ValidatingCodec<FnCodec<u8>, u8> = ValidatingCodec(PERCENTAGE, |percent| Ok(percent.clamp(10, 95)));

/// The log is under the root directory. Any path that means another place is an error. RocketMQ prints an
/// empty value for its default.
struct CommitLogPathAccessor;

impl SettingAccessor for CommitLogPathAccessor {
    fn expected(&self) -> Cow<'static, str> {
        "commitlog in storePathRootDir".into()
    }

    fn set(&self, config: &mut BrokerConfig, text: &str) -> Result<(), SettingValueError> {
        if text.is_empty() || config.store_root.join("commitlog") == Path::new(text) {
            return Ok(());
        }
        Err(SettingValueError::Unsupported("the commit log lives in storePathRootDir/commitlog"))
    }

    fn show(&self, config: &mut BrokerConfig) -> Option<String> {
        Some(config.store_root.join("commitlog").display().to_string())
    }
}

const TIER: &[Setting] = &[
    setting("objectStoreBucket", "", Never, &ConfigField(|c| &mut c.tier.bucket_settings.bucket, BUCKET_NAME))
        .shared(Archive)
        .help("The broker archives its log in this S3 bucket. Naming it turns the tier on."),
    setting("objectStoreEndpoint", "", Never, &ConfigField(|c| &mut c.tier.bucket_settings.endpoint, EndpointCodec))
        .shared(Archive)
        .help("The S3 server of the bucket. Without it the bucket is at AWS."),
    setting(
        "objectStoreRegion",
        DEFAULT_REGION,
        Never,
        &ConfigField(|c| &mut c.tier.bucket_settings.region, BUCKET_NAME),
    )
    .shared(Archive)
    .help("The region of the bucket."),
    setting("objectStoreAccessKey", "", Never, &ConfigField(|c| &mut c.tier.bucket_settings.access_key, CREDENTIAL))
        .help(
            "The id of the key for the bucket. Without it the `AWS_*` variables apply. Tools cannot read this \
         setting.",
        ),
    setting("objectStoreSecretKey", "", Never, &ConfigField(|c| &mut c.tier.bucket_settings.secret_key, CREDENTIAL))
        .help("The secret of `objectStoreAccessKey`. Tools cannot read this setting."),
    setting(
        "tieredStoreFilePath",
        "",
        Never,
        &ConfigField(|c| &mut c.tier.bucket_settings.directory, ARCHIVE_DIRECTORY),
    )
    .shared(Archive)
    .help("The broker archives its log in this directory instead of a bucket. Naming it turns the tier on."),
    setting("tieredStorageLevel", "NOT_IN_DISK", NextStart, &ConfigField(|c| &mut c.tier.is_disabled, TIER_LEVEL))
        .shared(Replicated)
        .help(
            "`DISABLE` turns the tier off, also for a store that has an archive. Consumers then skip the messages \
         that only the archive has.",
        ),
    setting(
        "tieredStoreEncryptionKeyFile",
        "",
        Never,
        &ConfigField(|c| &mut c.tier.encryption_key_file, OPTIONAL_FILE),
    )
    .help(
        "Each line has a key of 64 hex digits. The first key encrypts new objects, and all decrypt. A broker with \
         users or authentication needs it. RocketMQ does not have this setting.",
    ),
    setting(
        "tieredStoreFileReservedTime",
        "",
        AtOnce,
        &ConfigField(|c| &mut c.live.archive_reserved_time, OPTIONAL_HOURS),
    )
    .shared(Retention)
    .help(
        "The archive keeps messages for this time, and longer while a consumer group has not finished them, unless \
         their topic's `reserve.time` has a number of hours above 0. Without it, the time is 720 hours, or \
         `fileReservedTime` if that is longer. RocketMQ's default is 72.",
    ),
    setting("tieredStoreLocalReservedTime", "600", NextStart, &ConfigField(|c| &mut c.tier.local_retention, SECONDS))
        .help(
            "An archived file of the log stays on the disk for this time after its last message, unless the disk is \
         fuller than `diskMaxUsedSpaceRatio`. RocketMQ does not have this setting.",
        ),
    setting(
        "tieredStoreDeleteFileEnable",
        "true",
        AtOnce,
        &ConfigField(|c| &mut c.live.deletes_expired_objects, BoolCodec),
    )
    .shared(Retention)
    .help("The master deletes expired objects from the bucket."),
    setting(
        "tieredStoreGroupCommitTimeout",
        "30000",
        NextStart,
        &ConfigField(|c| &mut c.tier.archive.tail_interval, TAIL_INTERVAL),
    )
    .help(
        "The master uploads a message at the latest after this time, so a restore can lose this much. A value \
         below 10 counts as 10.",
    ),
    setting(
        "tieredStorePartBytes",
        "33554432",
        NextStart,
        &ConfigField(|c| &mut c.tier.archive.part_bytes, PART_BYTES),
    )
    .help(
        "One object has about this much of the log. An existing branch keeps its value. RocketMQ does not have \
         this setting.",
    ),
    setting(
        "readAheadMessageSizeThreshold",
        "4194304",
        NextStart,
        &ConfigField(|c| &mut c.tier.archive.read_ahead_bytes, IntegerCodec(.., "bytes")),
    )
    .help("The broker fetches this much ahead of a consumer that reads the archive."),
    setting(
        "tieredStoreCacheBytes",
        "33554432",
        NextStart,
        &ConfigField(|c| &mut c.tier.archive.cache_bytes, IntegerCodec(.., "bytes")),
    )
    .help("The broker keeps this much of the archive in memory. RocketMQ does not have this setting."),
    setting(
        "tieredStoreFooterCacheBytes",
        "1073741824",
        NextStart,
        &ConfigField(|c| &mut c.tier.archive.footer_cache_bytes, IntegerCodec(.., "bytes")),
    )
    .help("The broker keeps this much of the archive's indexes on its disk. RocketMQ does not have this setting."),
];

const BUCKET_NAME: FnCodec<Option<String>> =
    FnCodec { expected: "a name", read: |text| Some((!text.is_empty()).then(|| text.to_owned())), show: Clone::clone };
const ARCHIVE_DIRECTORY: FnCodec<Option<String>> = FnCodec { expected: DIRECTORY.expected, ..BUCKET_NAME };
/// Every text is valid, so no error quotes it.
const CREDENTIAL: FnCodec<Option<String>> = FnCodec { expected: "a text", show: |_| None, ..BUCKET_NAME };
const TIER_LEVEL: EnumCodec<bool> = EnumCodec(&[("NOT_IN_DISK", false), ("DISABLE", true)]);
const TAIL_INTERVAL: ValidatingCodec<DurationCodec, Duration> =
    ValidatingCodec(MILLISECONDS, |time| Ok(time.max(Duration::from_millis(10))));
/// A part is built in memory.
const PART_BYTES: IntegerCodec<RangeInclusive<u64>> = IntegerCodec(1024..=256 << 20, "bytes");

const MESSAGES: &[Setting] = &[
    setting("autoCreateTopicEnable", "true", AtOnce, &ConfigField(|c| &mut c.live.auto_create_topic, BoolCodec))
        .shared(Replicated)
        .help("A send creates its topic."),
    setting("autoCreateSubscriptionGroup", "true", AtOnce, &ConfigField(|c| &mut c.live.auto_create_group, BoolCodec))
        .shared(Replicated)
        .help("A consumer creates its group."),
    setting("defaultTopicQueueNums", "8", AtOnce, &ConfigField(|c| &mut c.live.default_topic_queues, QUEUES))
        .shared(Replicated)
        .help("A topic that a send creates has at most this many queues."),
    setting("traceTopicEnable", "false", NextStart, &ConfigField(|c| &mut c.trace_topic, BoolCodec))
        .help("The broker has the topic for clients' message traces."),
    setting(
        "maxMessageSize",
        "4194304",
        NextStart,
        &ConfigField(|c| &mut c.max_message_bytes, IntegerCodec(1024.., "bytes")),
    )
    .shared(Replicated)
    .help("The broker rejects longer messages."),
    setting(
        "maxTransferCountOnMessageInMemory",
        "32",
        AtOnce,
        &ConfigField(|c| &mut c.live.transfer_in_memory.messages, TRANSFER_COUNT),
    )
    .help(
        "One response to a pull has at most this many messages, whatever the consumer asks for. More than 1,024 \
         count as 1,024.",
    ),
    setting(
        "maxTransferBytesOnMessageInMemory",
        "262144",
        AtOnce,
        &ConfigField(|c| &mut c.live.transfer_in_memory.bytes, TRANSFER_BYTES),
    )
    .help("One response to a pull has at most this many bytes. A longer message comes alone."),
    setting(
        "maxTransferCountOnMessageInDisk",
        "32",
        AtOnce,
        &ConfigField(|c| &mut c.live.transfer_on_disk.messages, TRANSFER_COUNT),
    )
    .help(
        "The limit of messages if the first one comes from the disk (see `accessMessageInMemoryMaxRatio`). \
         RocketMQ has 8.",
    ),
    setting(
        "maxTransferBytesOnMessageInDisk",
        "262144",
        AtOnce,
        &ConfigField(|c| &mut c.live.transfer_on_disk.bytes, TRANSFER_BYTES),
    )
    .help("The limit of bytes if the first message comes from the disk. RocketMQ has 65,536."),
    setting("enablePropertyFilter", "false", AtOnce, &ConfigField(|c| &mut c.live.property_filter, BoolCodec))
        .shared(Replicated)
        .help("Consumers may filter by SQL92."),
    setting("longPollingEnable", "true", AtOnce, &ConfigField(|c| &mut c.live.long_polling, BoolCodec))
        .help("A pull that finds no message waits for one."),
    setting("storeReplyMessageEnable", "true", AtOnce, &ConfigField(|c| &mut c.live.store_replies, BoolCodec))
        .shared(Replicated)
        .help("The broker stores replies to requests, besides pushing them to the requester."),
    setting("useServerSideResetOffset", "true", AtOnce, &ConfigField(|c| &mut c.live.server_side_reset, BoolCodec))
        .help("The broker resets offsets itself, instead of asking the connected consumers to do it."),
];

const QUEUES: IntegerCodec<RangeInclusive<u32>> = IntegerCodec(1..=MAX_QUEUES_PER_TOPIC, "queues");
/// The value is clamped, because copied files ask for ten thousand and more. A response has at least one message,
/// whatever the setting.
const TRANSFER_COUNT: ValidatingCodec<IntegerCodec<RangeFull>, usize> =
    ValidatingCodec(IntegerCodec(.., "messages"), |count| Ok(count.clamp(1, MAX_PULL_MESSAGES)));
const TRANSFER_BYTES: ValidatingCodec<IntegerCodec<RangeFull>, usize> =
    ValidatingCodec(IntegerCodec(.., "bytes"), |bytes| Ok(bytes.min(MAX_PULL_BYTES)));

const DELAY: &[Setting] = &[
    setting("messageDelayLevel", DEFAULT_LEVELS, NextStart, &ConfigField(|c| &mut c.delay_levels, DELAY_LEVELS))
        .shared(Replicated)
        .help(
            "The delays of the levels, from level 1. From the third on they are also the waits before retries. A \
         message that waits in a level that is gone comes at its time.",
        ),
    setting("timerWheelEnable", "true", NextStart, &ConfigField(|c| &mut c.timer_wheel, BoolCodec))
        .shared(Identical)
        .help("Producers may send messages for any time."),
    setting("timerMaxDelaySec", "259200", AtOnce, &ConfigField(|c| &mut c.live.timer_max_delay, SECONDS))
        .shared(Replicated)
        .help("The broker rejects messages for a time that is farther ahead."),
    setting("transactionMaxDelaySec", "2592000", AtOnce, &ConfigField(|c| &mut c.live.transaction_max_delay, SECONDS))
        .shared(Replicated)
        .help("The longest delay from a commit. `timerMaxDelaySec` does not apply to it."),
    setting("timerPrecisionMs", "1000", NextStart, &ConfigField(|c| &mut c.timer_precision, TIMER_PRECISION))
        .shared(Identical)
        .help(
            "How exactly messages come at their time. The broker uses the next smaller one of 100, 200, 500 and \
         1000.",
        ),
    setting(
        "timerRollWindowSlot",
        "172800",
        AtOnce,
        &ConfigField(|c| &mut c.live.timer_roll_window_slots, IntegerCodec(.., "slots")),
    )
    .help(
        "A message waits for at most this many times `timerPrecisionMs`; then the broker rolls it, which appends it \
        to the log again.",
    ),
    setting(
        "timerCongestNumEachSlot",
        "2147483647",
        AtOnce,
        &ConfigField(|c| &mut c.live.timer_congestion, TIMER_CONGESTION),
    )
    .shared(Replicated)
    .help("One slot of the timer takes this many messages; the broker rejects further ones."),
    setting("recallMessageEnable", "false", NextStart, &ConfigField(|c| &mut c.recall, BoolCodec))
        .shared(Replicated)
        .help("Producers may recall messages that wait."),
    setting("drainTimerHorizonMs", "60000", NextStart, &ConfigField(|c| &mut c.drain_timer_horizon, MILLISECONDS))
        .help("A drained broker delivers the timers that are due within this time, and moves the others."),
    setting("drainRouteRefreshMs", "35000", NextStart, &ConfigField(|c| &mut c.drain_route_refresh, MILLISECONDS))
        .help("A drain gives clients this long to read a changed route."),
];

const DELAY_LEVELS: FromStrCodec = FromStrCodec("at most 256 times like 1s 5m 2h 1d");
const TIMER_CONGESTION: IntegerCodec<RangeInclusive<u64>> = IntegerCodec(1..=u32::MAX as u64, "messages");
/// Rounds down to one of the four values, as RocketMQ does.
const TIMER_PRECISION: ValidatingCodec<DurationCodec, Duration> = ValidatingCodec(MILLISECONDS, |requested| {
    let known = [1000, 500, 200].map(Duration::from_millis);
    Ok(known.into_iter().find(|known| requested >= *known).unwrap_or(Duration::from_millis(100)))
});

const TRANSACTIONS: &[Setting] = &[
    setting("transactionTimeOut", "6000", AtOnce, &ConfigField(|c| &mut c.live.transaction_timeout, MILLISECONDS))
        .shared(Replicated)
        .help("The time from a half message to its first check. A check that is planned already keeps its time."),
    setting(
        "transactionCheckInterval",
        "30000",
        AtOnce,
        &ConfigField(|c| &mut c.live.transaction_check_interval, MILLISECONDS),
    )
    .shared(Replicated)
    .help("The time between two checks of a half message."),
    setting(
        "transactionCheckMax",
        "15",
        AtOnce,
        &ConfigField(|c| &mut c.live.transaction_check_max, IntegerCodec(.., "checks")),
    )
    .shared(Replicated)
    .help("The broker parks a half message after this many checks."),
    setting("rejectTransactionMessage", "false", AtOnce, &ConfigField(|c| &mut c.live.reject_transactions, BoolCodec))
        .shared(Replicated)
        .help("The broker rejects half messages."),
];

const POP: &[Setting] = &[
    setting("defaultMessageRequestMode", "PULL", NextStart, &ConfigField(|c| &mut c.pop.default_mode, REQUEST_MODE))
        .shared(Replicated)
        .help("With `POP`, groups whose queues the broker assigns pop instead of pulling."),
    setting(
        "defaultPopShareQueueNum",
        "-1",
        NextStart,
        &ConfigField(|c| &mut c.pop.default_share_queues, IntegerCodec(.., "queues")),
    )
    .shared(Replicated)
    .help("In a group that pops by this default, each consumer shares this many queues; -1 means all."),
    setting(
        "popPollingSize",
        "1024",
        NextStart,
        &ConfigField(|c| &mut c.pop.polling_size, IntegerCodec(.., "requests")),
    )
    .help("At most this many pops of a group wait for one queue."),
    setting(
        "maxPopPollingSize",
        "100000",
        NextStart,
        &ConfigField(|c| &mut c.pop.max_polling_size, IntegerCodec(.., "requests")),
    )
    .help("At most this many pops of all groups wait."),
    setting("popFromRetryProbability", "20", NextStart, &ConfigField(|c| &mut c.pop.retry_first_percent, PERCENTAGE))
        .help("Retries come first in this part of the pops."),
    setting("enableRetryTopicV2", "true", NextStart, &ConfigField(|c| &mut c.pop.retry_topic_v2, BoolCodec))
        .shared(Replicated)
        .help("Retries go to `%RETRY%group+topic`, which no two groups share. Authentication turns it on."),
    setting(
        "retrieveMessageFromPopRetryTopicV1",
        "true",
        NextStart,
        &ConfigField(|c| &mut c.pop.read_retry_topic_v1, BoolCodec),
    )
    .shared(Replicated)
    .help("With `enableRetryTopicV2`, pops read the old retry topic too."),
    setting("enablePopMessageThreshold", "false", NextStart, &ConfigField(|c| &mut c.pop.has_threshold, BoolCodec))
        .help("The broker applies `popInflightMessageThreshold`."),
    setting(
        "popInflightMessageThreshold",
        "10000",
        NextStart,
        &ConfigField(|c| &mut c.pop.threshold, IntegerCodec(.., "messages")),
    )
    .help("A group that has more unacknowledged messages of a queue gets no further ones of it."),
    setting(
        "initPopOffsetByCheckMsgInMem",
        "true",
        NextStart,
        &ConfigField(|c| &mut c.pop.start_of_young_queues, BoolCodec),
    )
    .help("A group that starts at the last message gets a young queue from its start."),
];

const REQUEST_MODE: EnumCodec<RequestMode> = EnumCodec(&[("PULL", RequestMode::Pull), ("POP", RequestMode::Pop)]);

const METRICS: &[Setting] = &[
    setting(
        "metricsExporterType",
        "DISABLE",
        NextStart,
        &ConfigField(|c| &mut c.metrics_enabled, MetricsExporterCodec),
    )
    .help("With `PROM`, Prometheus may read the broker's metrics."),
    setting("metricsPromExporterHost", "", Never, &ConfigField(|c| &mut c.metrics_host, METRICS_HOST))
        .help("The broker serves metrics on this address, or without it on `bindAddress`."),
    setting("metricsPromExporterPort", "5557", NextStart, &ConfigField(|c| &mut c.metrics_port, PORT)).help(
        "The broker serves metrics on this port. If it is taken, the broker starts without metrics, and the \
         log says so.",
    ),
];

const METRICS_HOST: FnCodec<Option<Host>> = FnCodec {
    expected: HOST.0,
    read: |text| if text.is_empty() { Some(None) } else { text.parse().ok().map(Some) },
    show: |host| host.as_ref().map(Host::to_string),
};

/// Switches the Prometheus metrics on. RocketMQ also accepts a number for each name.
struct MetricsExporterCodec;

impl SettingCodec<bool> for MetricsExporterCodec {
    fn expected(&self) -> Cow<'static, str> {
        "PROM or DISABLE".into()
    }

    fn read(&self, text: &str) -> Result<bool, SettingValueError> {
        match text {
            "PROM" | "3" => Ok(true),
            "DISABLE" | "0" => Ok(false),
            _ => {
                Err(SettingValueError::Unsupported("metrics are exported to Prometheus (PROM) or not at all (DISABLE)"))
            }
        }
    }

    fn show(&self, is_served: &bool) -> Option<String> {
        Some(if *is_served { "PROM" } else { "DISABLE" }.into())
    }
}
