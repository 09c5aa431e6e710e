//! Runs the real `mq` binary on free ports with its own store. Dropping it kills it with SIGKILL.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::child::LoggedChild;
use crate::programs::ensure_declared;

pub use mq_net::free_ports;
pub use mq_test_support::workspace;

pub const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Small files, so that a replica takes megabytes and a short load fills several files of the log.
pub const SMALL_FILES: &str = "\
mappedFileSizeCommitLog=1048576
mappedFileSizeConsumeQueue=60000
mappedFileSizeTimerLog=1048576
maxHashSlotNum=1000
maxIndexNum=100000
";

/// The `mq` binary: `$MQ_BIN`, or found once as [`workspace_binary`] finds others.
pub fn mq_binary() -> Result<&'static Path> {
    static BINARY: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    let given = || std::env::var_os("MQ_BIN").map(|path| Ok(path.into()));
    let binary =
        BINARY.get_or_init(|| given().unwrap_or_else(|| workspace_binary("mq")).map_err(|error| format!("{error:#}")));
    binary.as_deref().map_err(|error| anyhow::anyhow!("{error}"))
}

/// A program of the workspace: the one in `$BUILT_PROGRAMS` if that is set, as in the targets of `make`, which build it first.
/// Otherwise this process's cargo builds it with the profile of the tests.
pub fn workspace_binary(name: &str) -> Result<PathBuf> {
    built("").map_or_else(|| build("--bin", name), |directory| Ok(directory.join(name)))
}

/// A program that starts the shop: `seckill-demo` or `shop-lab`. It runs the services that lie beside it, so these are built, too.
pub fn shop_launcher(name: &str) -> Result<PathBuf> {
    ensure_declared("Redis")?;
    mq_binary()?;
    workspace_binary("order-service")?;
    workspace_binary("flash-sale")?;
    workspace_binary("seckill-demo")?;
    workspace_binary(name)
}

/// An example of the SDK: the one in `$BUILT_SERVICES` if that is set, or found in the same way as [`workspace_binary`].
pub fn example_binary(name: &str) -> Result<PathBuf> {
    let directory = built_services("rust").or_else(|| built("examples"));
    directory.map_or_else(|| build("--example", name), |directory| Ok(directory.join(name)))
}

/// The directory with the sources of the programs that [`example_binary`] returns.
#[must_use]
pub fn example_sources() -> PathBuf {
    built_services("rust").unwrap_or_else(|| workspace().join("txn/txn-sdk")).join("examples")
}

/// The directory with a language's example and driver: in `$BUILT_SERVICES` if that is set, and otherwise in `target`.
#[must_use]
pub fn service_directory(language: &str) -> PathBuf {
    built_services(language).unwrap_or_else(|| workspace().join(format!("target/contract-{language}")))
}

/// `txn/clients/conformance/releases/Makefile` sets the variable, to run the tests on the programs or libraries of a release.
fn built_services(language: &str) -> Option<PathBuf> {
    std::env::var_os("BUILT_SERVICES").map(|directory| Path::new(&directory).join(format!("contract-{language}")))
}

fn built(kind: &str) -> Option<PathBuf> {
    std::env::var_os("BUILT_PROGRAMS").map(|directory| Path::new(&directory).join(kind))
}

/// Returns a command that runs cargo in the workspace, and reuses what the test's own build has compiled.
///
/// It removes the variables that describe the test's package. The build script of ring 0.17.14 watches them, so cargo would compile
/// ring and all its dependents again, both in this build and in the next one from a shell.
#[must_use]
pub fn cargo_command() -> Command {
    // Through rustup, which fixes the toolchain. Otherwise the `rust-toolchain.toml` that sqlx ships would choose its compiler.
    let mut command = Command::new("cargo");
    command.current_dir(workspace());
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") || text == "OUT_DIR" {
            command.env_remove(&name);
        }
    }
    command
}

fn build(kind: &str, name: &str) -> Result<PathBuf> {
    // With examples, cargo enables the features of dev-dependencies, such as the crash points. So it reuses the build of `cargo test`.
    let profile: &[&str] = if cfg!(debug_assertions) { &["--examples"] } else { &["--profile", "dist"] };
    let output = cargo_command()
        .args(["build", "--quiet", "--workspace", kind, name, "--message-format", "json"])
        .args(profile)
        .stderr(Stdio::inherit())
        .output()
        .context("cargo does not start")?;
    if !output.status.success() {
        bail!("{name} does not build");
    }
    cargo_metadata::Message::parse_stream(&output.stdout[..])
        .filter_map(Result::ok)
        .find_map(|message| match message {
            cargo_metadata::Message::CompilerArtifact(artifact) if artifact.target.name == name => artifact.executable,
            _ => None,
        })
        .map(Into::into)
        .with_context(|| format!("cargo names no binary of {name}"))
}

/// `mq up` with a store directory. It can be restarted on the same ports.
pub struct MqProcess {
    directory: PathBuf,
    configuration: PathBuf,
    pub broker: SocketAddr,
    pub name_server: SocketAddr,
    /// The port that is meant for gRPC clients. The others serve them, too.
    pub grpc: SocketAddr,
    /// False: it runs as `mq broker`, and the name server is another process.
    has_name_server: bool,
    /// Further arguments of the next starts.
    pub arguments: Vec<String>,
    child: LoggedChild,
    environment: Vec<(String, String)>,
}

impl MqProcess {
    /// Prepares a broker in `directory`. `configuration` has lines of a broker.conf. [`MqProcess::start`] runs it.
    pub fn new(directory: &Path, configuration: &str) -> Result<Self> {
        let [broker, name_server, grpc] = free_ports()?.map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let path = directory.join("broker.conf");
        let configuration = format!("grpcServerPort={}\n{configuration}", grpc.port());
        std::fs::write(&path, configuration).with_context(|| format!("cannot write {}", path.display()))?;
        let child = LoggedChild::new("mq", log_path(directory));
        let environment = Vec::new();
        Ok(Self {
            directory: directory.into(),
            configuration: path,
            broker,
            name_server,
            grpc,
            has_name_server: true,
            arguments: Vec::new(),
            child,
            environment,
        })
    }

    /// Lets it register with this name server instead of having its own.
    #[must_use]
    pub fn registered_at(self, name_server: SocketAddr) -> Self {
        Self { name_server, has_name_server: false, ..self }
    }

    /// Sets the environment of the next starts. Replaces earlier variables.
    pub fn with_environment(&mut self, variables: &[(&str, &str)]) {
        self.environment = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    }

    /// Returns true if the process has ended by itself. Then it can be started again.
    pub fn has_ended(&mut self) -> Result<bool> {
        self.child.has_ended()
    }

    #[must_use]
    pub fn store(&self) -> PathBuf {
        self.directory.join("store")
    }

    /// Starts it and waits until its ports accept connections and its name server knows it.
    pub fn start(&mut self) -> Result<()> {
        let mut command = Command::new(mq_binary()?);
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        if self.has_name_server {
            command.args(["up", "--namesrv-port", &self.name_server.port().to_string()]);
        } else {
            command.args(["broker", "-n", &self.name_server.to_string()]);
        }
        command
            .arg("-c")
            .arg(&self.configuration)
            .arg("--store")
            .arg(self.store())
            .args(["--port", &self.broker.port().to_string()])
            .args(&self.arguments);
        let log = log_path(&self.directory);
        self.child.start(&mut command, START_TIMEOUT, |skipped_bytes| is_ready_in(&log, skipped_bytes))
    }

    /// Kills it with SIGKILL and waits for its end.
    pub fn kill(&mut self) -> Result<()> {
        self.child.kill()
    }

    /// Stops it with SIGTERM and returns its exit status.
    pub fn stop(&mut self) -> Result<ExitStatus> {
        self.child.stop()
    }

    /// The process id, for measurements.
    #[must_use]
    pub fn process_id(&self) -> Option<u32> {
        self.child.id()
    }

    /// The output so far. Long output is cut at the front.
    #[must_use]
    pub fn log(&self) -> String {
        self.child.log()
    }
}

fn log_path(directory: &Path) -> PathBuf {
    directory.join("mq.log")
}

/// Returns true if `mq` has printed that it is ready, behind the first `skipped_bytes` of its log.
pub fn is_ready_in(log: &Path, skipped_bytes: u64) -> Result<bool> {
    let mut log = File::open(log)?;
    log.seek(SeekFrom::Start(skipped_bytes))?;
    let mut text = Vec::new();
    log.read_to_end(&mut text)?;
    Ok(text.split(|byte| *byte == b'\n').any(|line| line == b"ready"))
}
