//! Reads the facts that `mq doctor` checks. It decides nothing, and a fact that cannot be read is `None`.

use std::collections::BTreeMap;
use std::fs;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::{Duration, Instant, SystemTime};

use anyhow::Context;
use mq_admin::{Admin, ConsumerLag, GroupRateStatus};
use mq_auth::AuthenticationMode;
use mq_broker::{BrokerConfig, ConfigError, FlushDiskType, Host, has_carried_messages, has_scheduled_groups};
use mq_client::ClientOptions;
use mq_store::{Backend, FileBackend};
use rustix::process::{Resource, getrlimit};

use crate::options::credentials::ClientSecurityFlags;
use crate::options::settings::vip_port;
use crate::runtime::block_on;
use crate::store_directory::endpoint::{NodeFiles, StoreEndpoint};
use crate::store_directory::nodes;

/// Enough for a median and an outlier, and still quick on a slow disk.
const SYNCS: usize = 32;
const SYNC_BYTES: usize = 4096;
/// How long a name server and its brokers may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A port on which a server is going to listen.
pub(super) struct PortProbe {
    pub(super) server: &'static str,
    pub(super) address: String,
    pub(super) state: PortState,
    /// The server does not start without this port.
    pub(super) is_required: bool,
}

pub(super) enum PortState {
    Free,
    InUse,
    /// Binding failed for another reason.
    BindFailed(String),
}

pub(super) struct DiskInfo {
    pub(super) free_bytes: u64,
    pub(super) total_bytes: u64,
    /// The name in /proc/mounts, such as ext4, xfs or tmpfs.
    pub(super) file_system: Option<String>,
}

pub(super) struct SyncLatency {
    pub(super) median: Duration,
    pub(super) slowest: Duration,
}

pub(super) enum StoreDirectoryStatus {
    /// The directory does not exist yet.
    Absent,
    Free,
    /// Another process has it open.
    Locked,
    Unusable(String),
}

/// What running brokers report.
pub(super) struct ClusterHealthFacts {
    pub(super) lags: Vec<ConsumerLag>,
    /// Warnings of name servers about the brokers' registrations.
    pub(super) registration_warnings: Vec<String>,
    /// Warnings of brokers about groups in which some members pull and others pop.
    pub(super) mixed_group_warnings: Vec<String>,
    /// The consumer groups that have a rate or are paused.
    pub(super) throttles: BTreeMap<String, GroupRateStatus>,
    /// What differs between the brokers.
    pub(super) differences: Vec<String>,
    /// The masters that have carried messages.
    pub(super) carrying_brokers: Vec<String>,
}

pub(super) struct SystemFacts {
    /// The error with which a broker would reject these settings.
    pub(super) settings: Result<(), ConfigError>,
    pub(super) flush_disk_type: FlushDiskType,
    pub(super) allows_async_flush: bool,
    pub(super) clean_forcibly: bool,
    pub(super) store_root: PathBuf,
    pub(super) segment_bytes: u64,
    pub(super) store: StoreDirectoryStatus,
    /// True if the store is not in use, and has carried messages.
    pub(super) has_carried_messages: bool,
    /// True if the store is not in use, and has groups with order by key.
    pub(super) has_scheduled_groups: bool,
    pub(super) segments: usize,
    /// When the newest file of the store was changed.
    pub(super) newest: Option<SystemTime>,
    pub(super) now: SystemTime,
    pub(super) disk: Option<DiskInfo>,
    /// How long small writes with a sync take, or why they fail.
    pub(super) syncs: Result<SyncLatency, String>,
    pub(super) ports: Vec<PortProbe>,
    /// The brokers that are registered at the name servers, if one responds.
    pub(super) running: Option<ClusterHealthFacts>,
    pub(super) open_files: Option<u64>,
    pub(super) overcommit: Option<u64>,
    pub(super) max_map_count: Option<u64>,
    pub(super) swappiness: Option<u64>,
    pub(super) swap_bytes: Option<u64>,
    pub(super) available_bytes: Option<u64>,
    /// The limit of the container or service, if it is below the machine's memory.
    pub(super) memory_limit_bytes: Option<u64>,
}

impl SystemFacts {
    pub(super) fn gather(config: &BrokerConfig, namesrv_port: Option<u16>) -> Self {
        // In a directory of several nodes, the first one is checked.
        let store_root = nodes::stores(&config.store_root).remove(0);
        let directory = nearest_existing_directory(&store_root);
        let disk = disk(&directory);
        let bind = &config.bind_address;
        let name_server = namesrv_port.map(|number| port("name server", bind, number, true));
        let running = match &name_server {
            Some(PortProbe { address, state: PortState::InUse, .. }) => probe_cluster(&config.store_root, address),
            Some(_) => None,
            None => probe_cluster(&config.store_root, &config.name_servers.join(";")),
        };
        let mut ports: Vec<PortProbe> = name_server.into_iter().collect();
        ports.push(port("broker", bind, config.listen_port, true));
        ports.extend(vip_port(config).map(|vip| port("broker's VIP clients", bind, vip, false)));
        let is_explicit = config.grpc_port.is_some();
        ports.extend(config.port_for_grpc().map(|grpc| port("broker's gRPC clients", bind, grpc, is_explicit)));
        if config.metrics_enabled {
            let host = config.metrics_host.as_ref().unwrap_or(bind);
            ports.push(port("broker's metrics", host, config.metrics_port, false));
        }
        let store = store_state(&store_root);
        let stopped =
            if matches!(store, StoreDirectoryStatus::Free) { FileBackend::new(&store_root).ok() } else { None };
        Self {
            settings: config.check(disk.as_ref().map_or(u64::MAX, |disk| disk.total_bytes)),
            flush_disk_type: config.effective_flush_disk_type(),
            allows_async_flush: config.allows_async_flush(),
            clean_forcibly: config.live.clean_forcibly,
            segment_bytes: segment_bytes(&store_root).unwrap_or(config.commit_log_segment_bytes),
            store,
            has_carried_messages: stopped
                .as_ref()
                .is_some_and(|backend| has_carried_messages(backend).unwrap_or(false)),
            has_scheduled_groups: stopped
                .as_ref()
                .is_some_and(|backend| has_scheduled_groups(backend).unwrap_or(false)),
            segments: fs::read_dir(store_root.join("commitlog")).map_or(0, Iterator::count),
            newest: newest(&store_root),
            now: SystemTime::now(),
            disk,
            syncs: sync_times(&directory).map_err(|error| format!("{}: {error}", directory.display())),
            running,
            ports,
            open_files: getrlimit(Resource::Nofile).current,
            overcommit: number("/proc/sys/vm/overcommit_memory"),
            max_map_count: number("/proc/sys/vm/max_map_count"),
            swappiness: number("/proc/sys/vm/swappiness"),
            swap_bytes: memory("SwapTotal:"),
            available_bytes: memory("MemAvailable:"),
            memory_limit_bytes: mq_broker::config::memory_limit_bytes(),
            store_root,
        }
    }
}

/// The segment size of an existing store, which keeps it whatever the settings say.
fn segment_bytes(root: &Path) -> Option<u64> {
    let files = fs::read_dir(root.join("commitlog")).ok()?;
    files.flatten().filter_map(|file| Some(file.metadata().ok()?.len())).max()
}

/// Returns the directory itself, or the nearest existing one above it.
fn nearest_existing_directory(path: &Path) -> PathBuf {
    let here = path.ancestors().find(|part| part.is_dir()).filter(|part| !part.as_os_str().is_empty());
    here.map_or_else(|| PathBuf::from("."), Path::to_path_buf)
}

fn store_state(root: &Path) -> StoreDirectoryStatus {
    if !root.join("lock").exists() {
        return if root.is_dir() { StoreDirectoryStatus::Free } else { StoreDirectoryStatus::Absent };
    }
    match FileBackend::new(root).and_then(|backend| backend.lock("lock")) {
        Ok(_) => StoreDirectoryStatus::Free,
        Err(error) if error.kind() == ErrorKind::WouldBlock => StoreDirectoryStatus::Locked,
        Err(error) => StoreDirectoryStatus::Unusable(error.to_string()),
    }
}

fn newest(root: &Path) -> Option<SystemTime> {
    let files = ["", "commitlog", "config"].map(|part| fs::read_dir(root.join(part)));
    let entries = files.into_iter().flatten().flatten().flatten();
    entries.filter_map(|entry| entry.metadata().ok()?.modified().ok()).max()
}

fn disk(directory: &Path) -> Option<DiskInfo> {
    let stat = rustix::fs::statvfs(directory).ok()?;
    let unit = stat.f_frsize;
    let total_bytes = stat.f_blocks * unit;
    Some(DiskInfo { free_bytes: stat.f_bavail * unit, total_bytes, file_system: file_system(directory) })
}

/// The file system of the mount that contains `present`: the one with the longest path.
fn file_system(directory: &Path) -> Option<String> {
    let directory = directory.canonicalize().ok()?;
    let mounts = fs::read_to_string("/proc/mounts").ok()?;
    let mount = |line: &str| {
        let mut words = line.split(' ').skip(1);
        Some((PathBuf::from(words.next()?), words.next()?.to_owned()))
    };
    let holds = |(point, _): &(PathBuf, String)| directory.starts_with(point);
    mounts.lines().filter_map(mount).filter(holds).max_by_key(|(point, _)| point.as_os_str().len()).map(|found| found.1)
}

fn sync_times(directory: &Path) -> std::io::Result<SyncLatency> {
    let mut file = tempfile::tempfile_in(directory)?;
    let mut times = Vec::with_capacity(SYNCS);
    for _ in 0..SYNCS {
        let started = Instant::now();
        file.write_all(&[0; SYNC_BYTES])?;
        file.sync_data()?;
        times.push(started.elapsed());
    }
    times.sort();
    Ok(SyncLatency { median: times[SYNCS / 2], slowest: times[SYNCS - 1] })
}

fn port(server: &'static str, bind: &Host, port: u16, is_required: bool) -> PortProbe {
    let address = bind.with_port(port);
    let state = match bind.resolve().and_then(|ip| mq_net::probe_port((ip, port))) {
        Ok(()) => PortState::Free,
        Err(error) if error.kind() == ErrorKind::AddrInUse => PortState::InUse,
        Err(error) => PortState::BindFailed(error.to_string()),
    };
    PortProbe { server, address, state, is_required }
}

/// Acts as the node of a secured store, and otherwise has the credentials of any tool.
fn probe_cluster(store: &Path, name_server: &str) -> Option<ClusterHealthFacts> {
    let endpoint =
        StoreEndpoint::read(store).ok().filter(|endpoint| endpoint.authentication == AuthenticationMode::Enforcing);
    let as_node = endpoint.and_then(|endpoint| endpoint.node.as_ref().map(NodeFiles::client_options)?.ok());
    let query = async {
        let security = match as_node {
            Some(security) => security,
            None => ClientSecurityFlags::default().resolve(name_server).await?,
        };
        let admin = Admin::new(ClientOptions::new(name_server).security(security))?;
        tokio::time::timeout(RESPONSE_TIMEOUT, running(&admin)).await.context("the request timed out")?
    };
    block_on(query).ok()
}

async fn running(admin: &Admin) -> anyhow::Result<ClusterHealthFacts> {
    let mut registration_warnings = Vec::new();
    let mut mixed_group_warnings = Vec::new();
    let mut carrying_brokers = Vec::new();
    for broker in admin.masters().await? {
        let mut runtime = admin.runtime(&broker).await?;
        registration_warnings.extend(runtime.remove("registrationWarning"));
        mixed_group_warnings.extend(runtime.remove("mixedGroupWarning"));
        if runtime.remove("hasCarriedMessages").as_deref() == Some("true") {
            carrying_brokers.push(broker.name);
        }
    }
    let mut throttles = BTreeMap::new();
    for group in admin.group_summaries(&admin.masters().await?).await? {
        if group.is_throttled {
            let status = admin.group_rate(&group.name).await?;
            throttles.insert(group.name, status);
        }
    }
    Ok(ClusterHealthFacts {
        lags: admin.lags(&[]).await?,
        registration_warnings,
        mixed_group_warnings,
        throttles,
        carrying_brokers,
        differences: admin
            .differences()
            .await
            .unwrap_or_else(|error| vec![format!("the brokers cannot be compared: {error}")]),
    })
}

fn number<T: FromStr>(path: &str) -> Option<T> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

/// Reads a line of /proc/meminfo, in bytes.
fn memory(name: &str) -> Option<u64> {
    let text = fs::read_to_string("/proc/meminfo").ok()?;
    let line = text.lines().find(|line| line.starts_with(name))?;
    let kib: u64 = line.split_whitespace().nth(1)?.parse().ok()?;
    Some(kib * 1024)
}
