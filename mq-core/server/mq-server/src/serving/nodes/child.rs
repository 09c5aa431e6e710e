//! A server as a child process: starts it, forwards its log, restarts it when it dies, and stops it.

use std::ffi::OsString;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mq_process::Process;
use tokio::process::Command;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::options::environment;
use crate::output::print_line;

/// Pause before a server that died starts again. It leaves time to watch the failover.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// How long a server may take to stop before it is killed. A replica would forward for its clients much longer, but here it has
/// no master left to forward to. What it has acknowledged is on disk.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct ChildServerSpec {
    /// Begins each of its lines, such as `replica 2`.
    pub(super) name: String,
    pub(super) address: String,
    pub(super) arguments: Vec<OsString>,
    pub(super) variables: Vec<(String, String)>,
}

#[derive(Clone)]
pub(super) struct ReadyAndStopTokens {
    /// Until this is cancelled, a server that ends is a failed start.
    pub(super) is_ready: CancellationToken,
    pub(super) stop: CancellationToken,
}

impl ChildServerSpec {
    /// Keeps the server running until it is told to stop.
    pub(super) async fn run(self, signals: ReadyAndStopTokens) -> Result<()> {
        let name = &self.name;
        while let Some(status) = self.run_once(&signals.stop).await? {
            ensure!(signals.is_ready.is_cancelled(), "{name} ended at its start ({status}); its log is above");
            tracing::warn!("{name} ended ({status}), and starts again in {} s", RESTART_DELAY.as_secs());
            if signals.stop.run_until_cancelled(sleep(RESTART_DELAY)).await.is_none() {
                break;
            }
        }
        Ok(())
    }

    /// Returns how the process ended. `None`: it was told to stop.
    async fn run_once(&self, stop: &CancellationToken) -> Result<Option<ExitStatus>> {
        let mut process = self.spawn().with_context(|| format!("{} cannot start", self.name))?;
        print_line(format_args!("{:12} {} pid {}", self.name, self.address, process.id()));
        let has_ended = stop.run_until_cancelled(process.wait()).await.is_some();
        let status = process.stop().await.with_context(|| format!("cannot wait for {}", self.name))?;
        Ok(has_ended.then_some(status))
    }

    fn spawn(&self) -> std::io::Result<Process> {
        let mut command = Command::from(own_program()?);
        command.envs(self.variables.iter().cloned());
        command.arg("--end-with-parent").args(&self.arguments);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        let name = self.name.clone();
        Process::spawn(&self.name, &mut command, STOP_TIMEOUT, move |line| mq_process::log::forward(&name, line))
    }
}

/// Returns a command that runs this program with the same log settings. It inherits no other variable of `mq`, because each
/// child has its own ports and directories.
pub(super) fn own_program() -> std::io::Result<std::process::Command> {
    let mut command = std::process::Command::new(std::env::current_exe()?);
    for name in environment::variables().into_keys() {
        command.env_remove(name);
    }
    command.envs(mq_process::log::child_environment());
    Ok(command)
}

/// Ends this process when its stdin closes. The system closes that pipe when the parent ends, also by `kill -9`.
#[allow(clippy::disallowed_methods, reason = "this is the program `mq`")]
pub(crate) fn end_with_parent() {
    std::thread::spawn(|| {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        std::process::exit(1);
    });
}
