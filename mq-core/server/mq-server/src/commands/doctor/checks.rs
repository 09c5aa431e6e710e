//! Decides what the facts mean for a broker. It reads nothing itself, so equal facts give equal findings.

use std::collections::BTreeMap;
use std::time::Duration;

use mq_admin::{ConsumerLag, GroupRateStatus};
use mq_broker::FlushDiskType;

use super::CheckResult;
use super::facts::{ClusterHealthFacts, PortProbe, PortState, StoreDirectoryStatus, SystemFacts};

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
/// The segment in use, and the next one, which is preallocated.
const SEGMENTS_NEEDED: u64 = 2;
/// Free space below which a disk fills within hours under load.
const RECOMMENDED_FREE_BYTES: u64 = 20 * GIB;
/// Below this a broker fails soon: each connection takes a descriptor, and files take a few hundred.
const MIN_OPEN_FILES: u64 = 1024;
const RECOMMENDED_OPEN_FILES: u64 = 65_536;
/// Memory maps that are not segments of the log: libraries, stacks of threads, the allocator.
const OTHER_MAPS: u64 = 4096;
const LOW_SWAPPINESS: u64 = 10;
const MIN_MEMORY_BYTES: u64 = 512 * MIB;
/// Every acknowledged send waits for a sync, which it shares with others of its group.
const SLOW_SYNC: Duration = Duration::from_millis(20);
/// A clock that was set back by less than this gets no warning.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(5);

/// A group with a larger lag gets a warning.
const LAG_WARNING_THRESHOLD: u64 = 10_000;
/// At most this many groups get a line of their own.
const MAX_LAG_WARNINGS: usize = 10;

pub(super) fn all(facts: &SystemFacts) -> Vec<CheckResult> {
    let mut findings = vec![settings(facts), store(facts), space(facts), file_system(facts), sync(facts), clock(facts)];
    findings.extend(durability(facts));
    findings.extend(carried(facts));
    findings.extend(scheduled(facts));
    findings.extend(facts.ports.iter().map(port));
    findings.extend([open_files(facts), map_count(facts), overcommit(facts), swappiness(facts), memory(facts)]);
    if let Some(ClusterHealthFacts {
        lags, registration_warnings, mixed_group_warnings, throttles, differences, ..
    }) = &facts.running
    {
        findings.extend(registration_warnings.iter().map(|warning| registration(warning)));
        findings.extend(mixed_group_warnings.iter().map(|warning| mixed_group(warning)));
        findings.extend(throttles.iter().filter_map(|(group, status)| throttle(group, status)));
        findings.extend(differences.iter().map(|found| difference(found)));
        findings.extend(lag(lags, throttles));
    }
    findings
}

fn settings(facts: &SystemFacts) -> CheckResult {
    match &facts.settings {
        Ok(()) => CheckResult::ok("settings", "valid"),
        Err(error) => {
            let fix =
                "correct the line in broker.conf, or in config/broker.properties of the store if a tool changed it";
            CheckResult::fail("settings", error.to_string(), fix)
        }
    }
}

/// Warns of the settings that can lose messages. Both are Apache's defaults, so a copied `broker.conf` often has them.
fn durability(facts: &SystemFacts) -> Vec<CheckResult> {
    let mut warnings = Vec::new();
    if facts.flush_disk_type == FlushDiskType::Async {
        let found = "a power cut can lose acknowledged sends";
        warnings.push(CheckResult::warn("durability", found, "set flushDiskType=SYNC_FLUSH"));
    }
    if facts.clean_forcibly {
        let found = "the broker deletes unread messages when the disk fills up";
        warnings.push(CheckResult::warn("durability", found, "set cleanFileForciblyEnable=false"));
    }
    warnings
}

/// Warns of carried messages, in the store of a stopped broker or on a running one.
fn carried(facts: &SystemFacts) -> Vec<CheckResult> {
    let store = facts.has_carried_messages.then(|| facts.store_root.display().to_string());
    let brokers = facts.running.iter().flat_map(|running| running.carrying_brokers.iter().cloned());
    let fix = "fine with Checkback; before you give the store to Apache RocketMQ, let the groups finish what `mq admin group \
               list` shows as held";
    let warning = |place: String| {
        CheckResult::warn("carried messages", format!("{place} has some, and Apache RocketMQ would not see them"), fix)
    };
    store.into_iter().chain(brokers).map(warning).collect()
}

fn scheduled(facts: &SystemFacts) -> Option<CheckResult> {
    let found =
        format!("{} has some, and Apache RocketMQ would not deliver what they have begun", facts.store_root.display());
    let fix = "fine with Checkback; before you give the store to Apache RocketMQ, let `mq admin group lag` fall to 0 for them";
    facts.has_scheduled_groups.then(|| CheckResult::warn("groups with order by key", found, fix))
}

fn store(facts: &SystemFacts) -> CheckResult {
    let path = facts.store_root.display();
    match &facts.store {
        StoreDirectoryStatus::Absent => CheckResult::ok("store", format!("{path} will be created at the first start")),
        StoreDirectoryStatus::Free => CheckResult::ok("store", format!("{path}, not in use")),
        StoreDirectoryStatus::Locked => {
            let fix = "if you did not start that broker, find it with `fuser` on the lock file; a store serves one broker only";
            CheckResult::warn("store", format!("{path} is open in another process"), fix)
        }
        StoreDirectoryStatus::Unusable(error) => CheckResult::fail(
            "store",
            format!("{path}: {error}"),
            "give the broker's user the right to read and write it",
        ),
    }
}

fn space(facts: &SystemFacts) -> CheckResult {
    let Some(disk) = &facts.disk else {
        return CheckResult::fail("disk space", "unknown", "check that the path of the store can be reached");
    };
    let found = format!("{} of {} free", bytes(disk.free_bytes), bytes(disk.total_bytes));
    let needed = facts.segment_bytes.saturating_mul(SEGMENTS_NEEDED);
    if disk.free_bytes < needed {
        let segment = bytes(facts.segment_bytes);
        let needed = bytes(needed);
        let otherwise = if facts.segments == 0 {
            "choose another storePathRootDir, or set mappedFileSizeCommitLog lower"
        } else {
            "move the store to a larger disk while the broker is stopped"
        };
        let fix = format!("the log is preallocated in segments of {segment}: free at least {needed}, or {otherwise}");
        CheckResult::fail("disk space", found, fix)
    } else if disk.free_bytes < RECOMMENDED_FREE_BYTES {
        let fix =
            "give the store more room, or lower fileReservedTime and release what `mq admin group list` shows as held";
        CheckResult::warn("disk space", found, fix)
    } else {
        CheckResult::ok("disk space", found)
    }
}

fn file_system(facts: &SystemFacts) -> CheckResult {
    let name = facts.disk.as_ref().and_then(|disk| disk.file_system.as_deref()).unwrap_or("unknown");
    match name {
        "tmpfs" | "ramfs" => CheckResult::warn(
            "file system",
            name,
            "it keeps files in memory, so a reboot loses every message: use a disk",
        ),
        "nfs" | "nfs4" | "cifs" | "9p" | "fuse.sshfs" => {
            CheckResult::warn("file system", name, "locks and syncs are not reliable over a network: use a local disk")
        }
        "overlay" => CheckResult::warn("file system", name, "the files are lost with the container: mount a volume"),
        _ => CheckResult::ok("file system", name),
    }
}

fn sync(facts: &SystemFacts) -> CheckResult {
    let times = match &facts.syncs {
        Ok(times) => times,
        Err(error) => {
            return CheckResult::fail("fdatasync", error, "the broker's user must be able to write to the disk");
        }
    };
    let found = format!("4 KiB in {:.1?}, the slowest {:.1?}", times.median, times.slowest);
    if times.median > SLOW_SYNC {
        let fix = "each acknowledgement waits for a sync: use an SSD";
        let alternative =
            if facts.allows_async_flush { ", or accept losses with flushDiskType=ASYNC_FLUSH" } else { "" };
        CheckResult::warn("fdatasync", found, format!("{fix}{alternative}"))
    } else {
        CheckResult::ok("fdatasync", found)
    }
}

fn clock(facts: &SystemFacts) -> CheckResult {
    let ahead = facts.newest.and_then(|newest| newest.duration_since(facts.now).ok()).unwrap_or_default();
    if ahead > MAX_CLOCK_SKEW {
        let found = format!("{ahead:.0?} behind the newest file of the store");
        CheckResult::warn(
            "clock",
            found,
            "synchronise it (chrony, systemd-timesyncd), because delays and checkbacks depend on it",
        )
    } else {
        CheckResult::ok("clock", "not behind the store")
    }
}

fn port(port: &PortProbe) -> CheckResult {
    let found = format!("{} for the {}", port.address, port.server);
    match &port.state {
        PortState::Free => CheckResult::ok("port", format!("{found} is free")),
        PortState::InUse => {
            let fix = format!(
                "fine if that is your {0}; otherwise find the process with `ss -ltnp`, or choose another port",
                port.server
            );
            CheckResult::warn("port", format!("{found} is in use"), fix)
        }
        PortState::BindFailed(error) if !port.is_required => {
            CheckResult::warn("port", format!("{found}: {error}"), "the broker starts without it; choose another port")
        }
        PortState::BindFailed(error) => {
            CheckResult::fail("port", format!("{found}: {error}"), "choose another address or port")
        }
    }
}

fn open_files(facts: &SystemFacts) -> CheckResult {
    let fix = "each connection takes one: `ulimit -n 1000000` in the shell, LimitNOFILE=1000000 in the systemd unit";
    match facts.open_files {
        None => CheckResult::ok("open files", "no limit"),
        Some(limit) if limit < MIN_OPEN_FILES => CheckResult::fail("open files", format!("at most {limit}"), fix),
        Some(limit) if limit < RECOMMENDED_OPEN_FILES => {
            CheckResult::warn("open files", format!("at most {limit}"), fix)
        }
        Some(limit) => CheckResult::ok("open files", format!("at most {limit}")),
    }
}

fn map_count(facts: &SystemFacts) -> CheckResult {
    let what = "vm.max_map_count";
    let Some(limit) = facts.max_map_count else { return unknown(what) };
    let needed = facts.segments as u64 + OTHER_MAPS;
    let found = format!("{limit}; {} segments of the log are mapped", facts.segments);
    if limit < needed {
        CheckResult::fail(what, found, format!("`sysctl -w vm.max_map_count={}`", needed.max(655_360)))
    } else {
        CheckResult::ok(what, found)
    }
}

fn overcommit(facts: &SystemFacts) -> CheckResult {
    let what = "vm.overcommit_memory";
    match facts.overcommit {
        None => unknown(what),
        Some(2) => CheckResult::warn(
            what,
            "2: the kernel never overcommits memory",
            "`sysctl -w vm.overcommit_memory=1`, because a Redis on this machine may fail to fork for its snapshots",
        ),
        Some(value) => CheckResult::ok(what, value.to_string()),
    }
}

fn swappiness(facts: &SystemFacts) -> CheckResult {
    let what = "vm.swappiness";
    match (facts.swappiness, facts.swap_bytes) {
        (None, _) => unknown(what),
        (Some(value), Some(0)) => CheckResult::ok(what, format!("{value}; there is no swap")),
        (Some(value), _) if value > LOW_SWAPPINESS => CheckResult::warn(
            what,
            value.to_string(),
            "`sysctl -w vm.swappiness=10`, because a broker stalls while its memory is swapped out",
        ),
        (Some(value), _) => CheckResult::ok(what, value.to_string()),
    }
}

fn memory(facts: &SystemFacts) -> CheckResult {
    let Some(available) = facts.available_bytes else { return unknown("memory") };
    let mut found = format!("{} available", bytes(available));
    if let Some(limit) = facts.memory_limit_bytes {
        found = format!("limited to {} by a cgroup; the machine has {found}", bytes(limit));
    }
    if facts.memory_limit_bytes.is_some_and(|limit| limit < MIN_MEMORY_BYTES) {
        CheckResult::warn("memory", found, "raise the limit to at least 512 MiB, because it includes the page cache")
    } else if available < MIN_MEMORY_BYTES {
        CheckResult::warn("memory", found, "free at least 512 MiB, because the page cache serves the consumers")
    } else {
        CheckResult::ok("memory", found)
    }
}

fn registration(warning: &str) -> CheckResult {
    let fix = "set another brokerName in the broker.conf of one of them, and restart it";
    CheckResult::warn("registration", warning, fix)
}

fn mixed_group(warning: &str) -> CheckResult {
    CheckResult::warn("consumers", warning, "stop one kind of client, or give it a group of its own")
}

fn difference(found: &str) -> CheckResult {
    let fix = "start all brokers; if an unintended difference remains, repeat the change with `mq admin` or `mq user`";
    CheckResult::warn("brokers", found, fix)
}

/// Warns of a pause, and of a rate that differs between brokers.
fn throttle(group: &str, status: &GroupRateStatus) -> Option<CheckResult> {
    if !status.brokers_without_pause.is_empty() {
        let found = format!("the pause of {group} is missing on {}", status.brokers_without_pause.join(", "));
        let fix = format!("repeat `mq admin group pause {group}`, or resume the group");
        return Some(CheckResult::warn("consumers", found, fix));
    }
    if status.pause.is_some() {
        let fix = format!("`mq admin group resume {group}` ends the pause");
        return Some(CheckResult::warn("consumers", format!("{group} is paused"), fix));
    }
    if status.has_unequal_rates
        && let Some(rate) = status.rate
    {
        let found = format!("the rate of {group} differs between brokers");
        let fix = format!("`mq admin group rate {group} {rate}` sets it on all");
        return Some(CheckResult::warn("consumers", found, fix));
    }
    None
}

/// Warns of each group that is far behind.
fn lag(lags: &[ConsumerLag], throttles: &BTreeMap<String, GroupRateStatus>) -> Vec<CheckResult> {
    let far: Vec<CheckResult> = lags
        .iter()
        .filter(|lag| lag.messages > LAG_WARNING_THRESHOLD)
        .take(MAX_LAG_WARNINGS)
        .map(|lag| {
            let found = format!("{} is {} messages behind in {}", lag.group, lag.messages, lag.topic);
            if let Some(status) = throttles.get(&lag.group) {
                let cause = if status.pause.is_some() { "is paused" } else { "has a rate limit" };
                let fix = format!("`mq admin group rate {}` shows when the backlog will be drained", lag.group);
                return CheckResult::warn("consumers", format!("{found}, and {cause}"), fix);
            }
            let fix = format!(
                "`mq admin group status {0}` shows who consumes, how fast and with how many failures, and `mq admin group stuck \
                 {0}` its stuck keys; start more consumers, or skip messages that nobody needs with `mq admin offset skip {0} {1}`",
                lag.group, lag.topic
            );
            CheckResult::warn("consumers", found, fix)
        })
        .collect();
    if far.is_empty() {
        let found = format!("no group is more than {LAG_WARNING_THRESHOLD} messages behind");
        return vec![CheckResult::ok("consumers", found)];
    }
    far
}

fn unknown(what: &'static str) -> CheckResult {
    CheckResult::ok(what, "unknown on this system")
}

fn bytes(count: u64) -> String {
    if count >= GIB { format!("{:.1} GiB", count as f64 / GIB as f64) } else { format!("{} MiB", count / MIB) }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::time::SystemTime;

    use mq_broker::ConfigError;

    use super::*;
    use crate::commands::doctor::CheckStatus;
    use crate::commands::doctor::facts::{DiskInfo, SyncLatency};

    /// A machine without findings.
    fn healthy() -> SystemFacts {
        let port = |server: &'static str, address: &str, is_required| PortProbe {
            server,
            address: address.into(),
            state: PortState::Free,
            is_required,
        };
        SystemFacts {
            settings: Ok(()),
            flush_disk_type: FlushDiskType::Sync,
            allows_async_flush: true,
            clean_forcibly: false,
            store_root: PathBuf::from("store"),
            segment_bytes: GIB,
            store: StoreDirectoryStatus::Free,
            has_carried_messages: false,
            has_scheduled_groups: false,
            segments: 10,
            newest: Some(SystemTime::UNIX_EPOCH),
            now: SystemTime::UNIX_EPOCH + Duration::from_secs(1),
            disk: Some(DiskInfo { free_bytes: 100 * GIB, total_bytes: 200 * GIB, file_system: Some("ext4".into()) }),
            syncs: Ok(SyncLatency { median: Duration::from_millis(1), slowest: Duration::from_millis(3) }),
            ports: vec![
                port("broker", "127.0.0.1:10911", true),
                port("broker's VIP clients", "127.0.0.1:10909", false),
            ],
            running: Some(ClusterHealthFacts {
                lags: vec![ConsumerLag::new("packers", "orders", LAG_WARNING_THRESHOLD)],
                registration_warnings: Vec::new(),
                mixed_group_warnings: Vec::new(),
                throttles: BTreeMap::new(),
                differences: Vec::new(),
                carrying_brokers: Vec::new(),
            }),
            open_files: Some(1_000_000),
            overcommit: Some(1),
            max_map_count: Some(655_360),
            swappiness: Some(10),
            swap_bytes: Some(GIB),
            available_bytes: Some(8 * GIB),
            memory_limit_bytes: None,
        }
    }

    #[test]
    fn healthy_machine_passes_every_check() {
        for finding in all(&healthy()) {
            assert_eq!((finding.verdict, finding.fix.as_str()), (CheckStatus::Ok, ""), "{finding:?}");
        }
    }

    #[test]
    fn each_fault_yields_one_finding_with_its_fix() {
        type InjectFault = fn(&mut SystemFacts);
        let table: [(InjectFault, CheckStatus, &str, &str); 26] = [
            (|facts| facts.flush_disk_type = FlushDiskType::Async, CheckStatus::Warn, "durability", "SYNC_FLUSH"),
            (|facts| facts.clean_forcibly = true, CheckStatus::Warn, "durability", "cleanFileForciblyEnable"),
            (|facts| facts.settings = Err(config_error()), CheckStatus::Fail, "settings", "broker.conf"),
            (
                |facts| facts.ports[1].state = PortState::BindFailed("no".into()),
                CheckStatus::Warn,
                "port",
                "starts without",
            ),
            (|facts| facts.store = StoreDirectoryStatus::Locked, CheckStatus::Warn, "store", "serves one broker only"),
            (
                |facts| facts.store = StoreDirectoryStatus::Unusable("denied".into()),
                CheckStatus::Fail,
                "store",
                "right to read",
            ),
            (|facts| facts.disk = None, CheckStatus::Fail, "disk space", "can be reached"),
            (
                |facts| disk(facts).free_bytes = 2 * GIB - 1,
                CheckStatus::Fail,
                "disk space",
                "move the store to a larger disk",
            ),
            (|facts| fill_before_the_first_start(facts), CheckStatus::Fail, "disk space", "mappedFileSizeCommitLog"),
            (|facts| disk(facts).free_bytes = 2 * GIB, CheckStatus::Warn, "disk space", "fileReservedTime"),
            (|facts| disk(facts).file_system = Some("tmpfs".into()), CheckStatus::Warn, "file system", "use a disk"),
            (|facts| disk(facts).file_system = Some("nfs4".into()), CheckStatus::Warn, "file system", "a local disk"),
            (|facts| facts.syncs = Err("read-only".into()), CheckStatus::Fail, "fdatasync", "able to write"),
            (|facts| slow_down_syncs(facts), CheckStatus::Warn, "fdatasync", "ASYNC_FLUSH"),
            (
                |facts| facts.now = SystemTime::UNIX_EPOCH - Duration::from_secs(60),
                CheckStatus::Warn,
                "clock",
                "chrony",
            ),
            (|facts| facts.ports[0].state = PortState::InUse, CheckStatus::Warn, "port", "ss -ltnp"),
            (
                |facts| facts.ports[0].state = PortState::BindFailed("no".into()),
                CheckStatus::Fail,
                "port",
                "choose another",
            ),
            (|facts| facts.open_files = Some(1023), CheckStatus::Fail, "open files", "LimitNOFILE"),
            (|facts| facts.open_files = Some(1024), CheckStatus::Warn, "open files", "ulimit -n"),
            (
                |facts| facts.max_map_count = Some(4096),
                CheckStatus::Fail,
                "vm.max_map_count",
                "vm.max_map_count=655360",
            ),
            (|facts| facts.overcommit = Some(2), CheckStatus::Warn, "vm.overcommit_memory", "vm.overcommit_memory=1"),
            (|facts| facts.swappiness = Some(60), CheckStatus::Warn, "vm.swappiness", "vm.swappiness=10"),
            (|facts| facts.available_bytes = Some(MIB), CheckStatus::Warn, "memory", "page cache"),
            (|facts| facts.memory_limit_bytes = Some(MIB), CheckStatus::Warn, "memory", "raise the limit"),
            (|facts| add_lag(facts), CheckStatus::Warn, "consumers", "mq admin group status packers"),
            (|facts| duplicate_broker_name(facts), CheckStatus::Warn, "registration", "another brokerName"),
        ];
        for (inject, verdict, what, fix) in table {
            let mut facts = healthy();
            inject(&mut facts);
            let found: Vec<CheckResult> =
                all(&facts).into_iter().filter(|one| one.verdict != CheckStatus::Ok).collect();
            let [finding] = &found[..] else { panic!("{what}, {fix}: {found:?}") };
            assert_eq!((finding.verdict, finding.what), (verdict, what));
            assert!(finding.fix.contains(fix), "{finding:?}");
        }
    }

    #[test]
    fn async_flush_is_not_suggested_to_a_role_that_ignores_it() {
        let mut facts = SystemFacts { allows_async_flush: false, ..healthy() };
        slow_down_syncs(&mut facts);
        assert_eq!(sync(&facts).fix, "each acknowledgement waits for a sync: use an SSD");
    }

    #[test]
    fn throttled_group_is_named_with_its_command() {
        let limited = || GroupRateStatus { rate: Some(5), ..GroupRateStatus::default() };
        let pause = Some(mq_protocol::throttle::Pause::Indefinite);
        for (status, fix) in [
            (limited(), "group rate packers`"),
            (GroupRateStatus { has_unequal_rates: true, ..limited() }, "group rate packers 5`"),
            (GroupRateStatus { pause, ..limited() }, "group resume packers`"),
            (GroupRateStatus { pause, brokers_without_pause: vec!["b".into()], ..limited() }, "group pause packers`"),
        ] {
            let mut facts = healthy();
            add_lag(&mut facts);
            facts.running.as_mut().expect("brokers run").throttles.insert("packers".into(), status);
            assert!(all(&facts).iter().any(|finding| finding.fix.contains(fix)), "{fix}");
        }
    }

    #[test]
    fn swappiness_does_not_matter_without_swap() {
        let facts = SystemFacts { swappiness: Some(60), swap_bytes: Some(0), ..healthy() };
        assert!(all(&facts).iter().all(|finding| finding.verdict == CheckStatus::Ok));
    }

    fn disk(facts: &mut SystemFacts) -> &mut DiskInfo {
        facts.disk.as_mut().expect("a healthy machine has one")
    }

    fn fill_before_the_first_start(facts: &mut SystemFacts) {
        facts.segments = 0;
        disk(facts).free_bytes = GIB;
    }

    fn add_lag(facts: &mut SystemFacts) {
        let lags = vec![
            ConsumerLag::new("packers", "orders", LAG_WARNING_THRESHOLD + 1),
            ConsumerLag::new("others", "orders", 1),
        ];
        facts.running.as_mut().expect("brokers run").lags = lags;
    }

    fn duplicate_broker_name(facts: &mut SystemFacts) {
        let warnings = &mut facts.running.as_mut().expect("brokers run").registration_warnings;
        warnings.push("two brokers register as broker-a".into());
    }

    fn config_error() -> ConfigError {
        ConfigError::MinFreeExceedsDisk { requested: GIB, disk_bytes: GIB, segment_bytes: GIB }
    }

    fn slow_down_syncs(facts: &mut SystemFacts) {
        facts.syncs = Ok(SyncLatency { median: SLOW_SYNC + Duration::from_millis(1), slowest: Duration::from_secs(1) });
    }
}
