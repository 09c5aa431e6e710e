//! The brokers that are measured: each is a process with a directory of its own, started and stopped as its user would.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use mq_bench::options::TargetOptions;
use mq_bench::usage;
use mq_testkit::apache::{ApacheBroker, ApacheOptions, LITE_TOPICS};
use mq_testkit::process::MqProcess;
use mq_testkit::security::TestSecurity;
use serde_json::json;
use tempfile::TempDir;

use super::scenarios;

const DIRECTORY_PREFIX: &str = "mq-bench-";
/// /proc counts CPU time in hundredths of a second.
const MIN_IDLE_TIME: Duration = Duration::from_millis(100);
/// Lines of a broker.conf that turn on Apache's ACL 2.0. Its default strategies verify every request, as our broker does.
const APACHE_ACL: &str = "authenticationEnabled=true\nauthorizationEnabled=true\n\
    authenticationMetadataProvider=org.apache.rocketmq.auth.authentication.provider.LocalAuthenticationMetadataProvider\n\
    authorizationMetadataProvider=org.apache.rocketmq.auth.authorization.provider.LocalAuthorizationMetadataProvider\n";

// Not a doc comment, because clap would print it: the options of a broker that is filled, left alone and started again.
#[derive(Args)]
pub(crate) struct BacklogBenchOptions {
    /// Body bytes.
    #[arg(long, default_value_t = 256)]
    pub(crate) size: usize,
    /// Seconds that each measurement takes: the one before the broker's next start, and the one after it.
    #[arg(long, default_value_t = 10.0)]
    rest: f64,
    /// Where the broker keeps its files while it runs.
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub(crate) dir: PathBuf,
}

impl BacklogBenchOptions {
    pub(crate) fn rest(&self) -> Duration {
        Duration::from_secs_f64(self.rest.max(0.0))
    }
}

/// A broker that can be measured. Its calls block the thread, on which nothing else runs meanwhile.
pub(crate) trait BenchmarkServer {
    fn start(&mut self) -> Result<()>;
    fn stop(&mut self) -> Result<()>;
    /// Ends it with SIGKILL, so that it saves nothing.
    fn kill(&mut self) -> Result<()>;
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
    system_properties: Vec<String>,
    name_server: Option<SocketAddr>,
    has_proxy: bool,
}

impl ApacheServer {
    pub(crate) fn new(parent: &Path, flush: &str) -> Result<Self> {
        Ok(Self {
            running: None,
            directory: directory(parent)?,
            configuration: format!("flushDiskType={flush}\nautoCreateTopicEnable=true\n"),
            system_properties: Vec::new(),
            name_server: None,
            has_proxy: false,
        })
    }

    /// Lets it enforce TLS and ACL 2.0, with the Super user [`TestSecurity::ADMIN`].
    pub(crate) fn secured(self, security: &TestSecurity) -> Self {
        let admin = json!({"username": TestSecurity::ADMIN, "password": TestSecurity::secret(TestSecurity::ADMIN)});
        let configuration = format!("{}{APACHE_ACL}initAuthenticationUser={admin}\n", self.configuration);
        let system_properties = vec![
            "tls.server.mode=enforcing".into(),
            // In test mode it ignores the files, and generates a certificate.
            "tls.test.mode.enable=false".into(),
            format!("tls.server.certPath={}", security.certificate.display()),
            format!("tls.server.keyPath={}", security.key.display()),
        ];
        Self { configuration, system_properties, ..self }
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
        let system_properties = self.system_properties.clone();
        let start = if self.has_proxy { ApacheBroker::start_with_proxy } else { ApacheBroker::start };
        self.running = Some(start(ApacheOptions { heap: "4g", configuration, system_properties, ..more })?);
        Ok(())
    }

    fn stop(&mut self) -> Result<()> {
        self.running.take().context("not started")?.stop().map(drop)
    }

    fn kill(&mut self) -> Result<()> {
        self.running.take().context("not started")?.kill()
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
        Self::with_configuration(parent, &format!("flushDiskType={flush}\n"))
    }

    pub(crate) fn with_lite_topics(parent: &Path, flush: &str) -> Result<Self> {
        Self::with_configuration(parent, &format!("flushDiskType={flush}\n{LITE_TOPICS}"))
    }

    /// It enforces TLS and authentication, and has the Super user [`TestSecurity::ADMIN`].
    pub(crate) fn secured(parent: &Path, flush: &str, security: &TestSecurity) -> Result<Self> {
        let directory = directory(parent)?;
        let process = security.mq(directory.path(), &format!("flushDiskType={flush}\n"))?;
        Ok(Self { process, _directory: directory })
    }

    fn with_configuration(parent: &Path, configuration: &str) -> Result<Self> {
        let directory = directory(parent)?;
        let process = MqProcess::new(directory.path(), configuration)?;
        Ok(Self { process, _directory: directory })
    }

    /// Lets it run another build of `mq`.
    pub(crate) fn with_program(mut self, program: Option<&Path>) -> Self {
        self.process.program = program.map(Into::into);
        self
    }

    pub(crate) fn name_server(&self) -> SocketAddr {
        self.process.name_server
    }

    pub(crate) fn anonymous_mib(&self) -> Result<f64> {
        usage::anonymous_mib(&[self.process_id()?])
    }

    /// The average use of one core over `rest`.
    pub(crate) fn cpu_percent(&self, rest: Duration) -> Result<f64> {
        let pids = [self.process_id()?];
        let before = usage::cpu(&pids)?;
        let began = Instant::now();
        std::thread::sleep(rest.max(MIN_IDLE_TIME));
        let used = usage::cpu(&pids)?.saturating_sub(before);
        Ok(used.as_secs_f64() / began.elapsed().as_secs_f64() * 100.0)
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

    fn kill(&mut self) -> Result<()> {
        self.process.kill()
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

/// Fails if the disk of `parent` has too little room. `size_option` is the option that lowers the need.
pub(crate) fn check_space(parent: &Path, needed_gib: u64, size_option: &str) -> Result<()> {
    remove_stale_directories(parent)?;
    let disk = rustix::fs::statvfs(parent)?;
    let free_gib = (disk.f_bavail * disk.f_frsize) >> 30;
    ensure!(
        free_gib >= needed_gib,
        "{} has {free_gib} GiB free, {needed_gib} are needed; see --dir and {size_option}",
        parent.display()
    );
    Ok(())
}

/// Removes the directories of runs that were killed.
pub(crate) fn remove_stale_directories(parent: &Path) -> Result<()> {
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
