//! Explains names in a `broker.conf` that this broker does not have: what it does instead, or which setting was
//! probably meant.

use super::{ConfigWarning, SettingChangePolicy, SettingScope, table};

/// Settings that tools may not change in RocketMQ either, and one with a secret, which a change would save and log.
const FORBIDDEN: &[&str] =
    &["brokerConfigPath", "configBlackList", "rocketmqHome", "innerClientAuthenticationCredentials"];
/// RocketMQ reads these keys from `tls.properties`.
const TLS_PREFIX: &str = "tls.";

/// Returns when a tool's change of `key` takes effect. `None`: it has no effect.
pub(crate) fn change_of(key: &str) -> Option<SettingChangePolicy> {
    if FORBIDDEN.contains(&key) || key.starts_with(TLS_PREFIX) {
        Some(SettingChangePolicy::Never)
    } else {
        table::find(key).map(|setting| setting.change)
    }
}

pub(crate) fn scope_of(key: &str) -> SettingScope {
    table::find(key).map_or(SettingScope::Local, |setting| setting.scope)
}

/// The most edits by which a typo differs from its key. Many keys differ from each other by a single short word.
const MAX_TYPO_DISTANCE: usize = 2;

/// Returns all keys that RocketMQ's broker knows. Those that `table.rs` lacks have no effect here.
fn apache_keys() -> impl Iterator<Item = &'static str> {
    include_str!("apache_keys.txt").lines().filter(|line| !line.starts_with('#'))
}

/// Returns what this broker does instead of a setting of RocketMQ.
fn instead_of(key: &str) -> Option<&'static str> {
    let threads = "a connection's requests run on its task, on a thread for each core";
    Some(match key {
        "serverSelectorThreads" | "serverWorkerThreads" | "serverCallbackExecutorThreads" => threads,
        "warmMapedFileEnable" => "files are allocated before they are used and written without a map: nothing to warm",
        "transientStorePoolEnable" | "transientStorePoolSize" | "fastFailIfNoBufferInStorePool" => {
            "each read of a socket is one write to the page cache, without buffers in between"
        }
        "commitIntervalCommitLog" | "commitCommitLogThoroughInterval" => "nothing waits to be committed",
        "useReentrantLockWhenPutMessage" => "one short lock for all messages of a read",
        "transferMsgByHeap" => "pulls are served from the mapped log, without a copy",
        "serverPooledByteBufAllocatorEnable" => "idle connections keep no buffer",
        "controllerAddr" | "fetchControllerAddrByDnsLookup" => "the name servers in namesrvAddr are the controller",
        "allAckInSyncStateSet" => "the master of a group always waits for its whole in-sync set",
        "useEpollNativeSelector" => "epoll is always used",
        "syncFlushTimeout" => "a response waits as long as the disk takes; see osPageCacheBusyTimeOutMills",
        "waitTimeMillsInSendQueue" | "waitTimeMillsInPullQueue" | "waitTimeMillsInTransactionQueue" => {
            "requests do not queue: a connection is read when its requests can be done"
        }
        "innerClientAuthenticationCredentials" => "nodes identify each other by their certificates; see tlsCaPath",
        "authenticationWhitelist" | "authorizationWhitelist" => "every request is authenticated and authorized",
        "migrateAuthFromV1Enabled" => "`mq acl import` reads plain_acl.yml",
        key if key == "useTLS" || key.starts_with(TLS_PREFIX) => "set tlsMode, tlsCertPath, tlsKeyPath and tlsCaPath",
        key if key.ends_with("ThreadPoolNums") || key.ends_with("ThreadPoolQueueCapacity") => threads,
        _ => return None,
    })
}

/// Returns true if the value of this setting contains a password.
#[must_use]
pub fn is_secret(key: &str) -> bool {
    let secrets = [
        "initAuthenticationUser",
        "innerClientAuthenticationCredentials",
        "objectStoreAccessKey",
        "objectStoreSecretKey",
    ];
    secrets.contains(&key) || key.ends_with("Password")
}

/// Returns the key that the name of an environment variable spells, such as `brokerIP1` for `BROKER_IP1`.
pub fn key_of_variable(name: &str) -> Result<&'static str, ConfigWarning> {
    let letters = name.replace('_', "");
    let mut known = table::settings().map(|setting| setting.key).chain(apache_keys());
    let key = known.find(|key| key.eq_ignore_ascii_case(&letters));
    key.ok_or_else(|| ConfigWarning::Unknown { key: name.into(), nearest: nearest_key(&letters) })
}

/// Explains why a key is ignored.
pub(super) fn explain(key: &str) -> ConfigWarning {
    if key.starts_with(TLS_PREFIX) || apache_keys().any(|known| known == key) {
        return ConfigWarning::NoEffect { key: key.into(), instead: instead_of(key) };
    }
    ConfigWarning::Unknown { key: key.into(), nearest: nearest_key(key) }
}

fn nearest_key(key: &str) -> Option<&'static str> {
    let known = table::settings().map(|setting| setting.key).chain(apache_keys());
    let lowercase = key.replace('_', "").to_lowercase();
    let length = lowercase.chars().count();
    // The distance is at least the difference of the lengths, and takes long to compute for a long text.
    let similar = known.filter(|name| name.len().abs_diff(length) <= MAX_TYPO_DISTANCE);
    let nearest = similar.map(|name| (strsim::levenshtein(&lowercase, &name.to_lowercase()), name)).min();
    nearest.filter(|(distance, _)| *distance <= MAX_TYPO_DISTANCE).map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_key_has_two_settings() {
        let mut names: Vec<&str> = table::settings().map(|setting| setting.key).collect();
        names.sort_unstable();
        let twice: Vec<_> = names.windows(2).filter(|pair| pair[0] == pair[1]).collect();
        assert_eq!(twice, [[""; 0]; 0]);
    }

    #[test]
    fn only_a_typo_gets_a_hint() {
        for (key, warning) in [
            ("brokerHeartbeatInterval", "brokerHeartbeatInterval has no effect on this broker"),
            ("maxMsgsNumBatch", "maxMsgsNumBatch has no effect on this broker"),
            ("mapedFileSizeCommitLog", "unknown key mapedFileSizeCommitLog; did you mean mappedFileSizeCommitLog?"),
            ("storePathIndex", "unknown key storePathIndex"),
            ("autoCreateGroupEnable", "unknown key autoCreateGroupEnable"),
        ] {
            assert_eq!(explain(key).to_string(), warning);
        }
    }
}
