//! The brokers that are measured: each is a process with a directory of its own, started and stopped as its user would.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use mq_bench::options::TargetOptions;
use mq_testkit::apache::{ApacheBroker, ApacheOptions};
use mq_testkit::process::MqProcess;
use tempfile::TempDir;

use super::scenarios;

const DIRECTORY_PREFIX: &str = "mq-bench-";

/// A broker that can be measured. Its calls block the thread, on which nothing else runs meanwhile.
pub(crate) trait BenchmarkServer {
    fn start(&mut self) -> Result<()>;
    fn stop(&mut self) -> Result<()>;
    fn address(&self) -> SocketAddr;
    fn grpc_address(&self) -> Result<SocketAddr>;
    fn process_id(&self) -> Result<u32>;

    /// Returns a topic of the running broker as the target of a scenario.
    fn target(&self, topic: &str) -> Result<TargetOptions> {
        Ok(scenarios::target(self.address(), &[self.process_id()?], topic))
    }
}

pub(crate) struct ApacheServer {
    running: Option<ApacheBroker>,
    directory: TempDir,
    configuration: String,
    name_server: Option<SocketAddr>,
    has_proxy: bool,
}

impl ApacheServer {
    pub(crate) fn new(parent: &Path, flush: &str) -> Result<Self> {
        Ok(Self {
            running: None,
            directory: directory(parent)?,
            configuration: format!("flushDiskType={flush}\nautoCreateTopicEnable=true\n"),
            name_server: None,
            has_proxy: false,
        })
    }

    /// Adds lines to its broker.conf.
    pub(crate) fn with_settings(mut self, lines: &str) -> Self {
        self.configuration.push_str(lines);
        self
    }

    pub(crate) fn registered_at(self, name_server: SocketAddr) -> Self {
        Self { name_server: Some(name_server), ..self }
    }

    /// Lets it serve gRPC, for which it has to be registered at a name server.
    pub(crate) fn with_proxy(self) -> Self {
        Self { has_proxy: true, ..self }
    }
}

impl BenchmarkServer for ApacheServer {
    fn start(&mut self) -> Result<()> {
        let more = ApacheOptions { name_server: self.name_server, ..ApacheOptions::new(self.directory.path()) };
        let configuration = self.configuration.clone();
        let start = if self.has_proxy { ApacheBroker::start_with_proxy } else { ApacheBroker::start };
        self.running = Some(start(ApacheOptions { heap: "4g", configuration, ..more })?);
        Ok(())
    }

    fn stop(&mut self) -> Result<()> {
        self.running.take().context("not started")?.stop().map(drop)
    }

    fn address(&self) -> SocketAddr {
        self.running.as_ref().expect("started").broker
    }

    fn grpc_address(&self) -> Result<SocketAddr> {
        self.running.as_ref().and_then(ApacheBroker::grpc).context("Apache's proxy does not run")
    }

    fn process_id(&self) -> Result<u32> {
        self.running.as_ref().and_then(ApacheBroker::process_id).context("Apache's broker does not run")
    }
}

/// `mq up`. It keeps its files and its ports when it is started again.
pub(crate) struct CheckbackServer {
    process: MqProcess,
    _directory: TempDir,
}

impl CheckbackServer {
    pub(crate) fn new(parent: &Path, flush: &str) -> Result<Self> {
        Self::from_settings(parent, &format!("flushDiskType={flush}\n"))
    }

    /// `settings` has the lines of its broker.conf.
    pub(crate) fn from_settings(parent: &Path, settings: &str) -> Result<Self> {
        let directory = directory(parent)?;
        let process = MqProcess::new(directory.path(), settings)?;
        Ok(Self { process, _directory: directory })
    }

    pub(crate) fn store(&self) -> PathBuf {
        self.process.store()
    }

    pub(crate) fn name_server(&self) -> SocketAddr {
        self.process.name_server
    }
}

impl BenchmarkServer for CheckbackServer {
    fn start(&mut self) -> Result<()> {
        self.process.start()
    }

    fn stop(&mut self) -> Result<()> {
        let status = self.process.stop()?;
        ensure!(status.success(), "mq ended with {status}");
        Ok(())
    }

    fn address(&self) -> SocketAddr {
        self.process.broker
    }

    fn grpc_address(&self) -> Result<SocketAddr> {
        Ok(self.process.grpc)
    }

    fn process_id(&self) -> Result<u32> {
        self.process.process_id().context("mq does not run")
    }
}

/// The name has this process's id, so that a later run can tell whose directory it was.
pub(crate) fn directory(parent: &Path) -> Result<TempDir> {
    remove_stale_directories(parent)?;
    let prefix = format!("{DIRECTORY_PREFIX}{}-", std::process::id());
    let made = tempfile::Builder::new().prefix(&prefix).tempdir_in(parent);
    made.with_context(|| format!("cannot write in {}", parent.display()))
}

/// Fails if the disk of `parent` has too little room.
pub(crate) fn check_space(parent: &Path, needed_gib: u64) -> Result<()> {
    remove_stale_directories(parent)?;
    let disk = rustix::fs::statvfs(parent)?;
    let free_gib = (disk.f_bavail * disk.f_frsize) >> 30;
    ensure!(free_gib >= needed_gib, "{} has {free_gib} GiB free, {needed_gib} are needed; see --dir", parent.display());
    Ok(())
}

/// Removes the directories of runs that were killed.
fn remove_stale_directories(parent: &Path) -> Result<()> {
    let entries = std::fs::read_dir(parent).with_context(|| format!("cannot read {}", parent.display()))?;
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        let owner = name.to_str().and_then(|name| name.strip_prefix(DIRECTORY_PREFIX)?.split_once('-'));
        let owner = owner.and_then(|(id, _)| id.parse::<u32>().ok());
        if owner.is_some_and(|id| !Path::new("/proc").join(id.to_string()).exists()) {
            std::fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}
