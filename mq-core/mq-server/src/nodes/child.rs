//! A server as a child process: starts it, passes its log on, starts it again when it dies, and stops it. Knows nothing of
//! replica groups.

use std::ffi::OsString;
use std::io::Write;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, ChildStderr, Command};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::banner;

/// Pause before a server that died starts again. It leaves time to watch the failover.
const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// How long a server may take to stop before it is killed. A replica would relay for its clients much longer, but here it has
/// no master left to relay to. What it has acknowledged is on disk.
const STOP_WITHIN: Duration = Duration::from_secs(2);

pub(super) struct Server {
    /// Begins each of its lines, such as `replica 2`.
    pub(super) name: String,
    pub(super) address: String,
    pub(super) arguments: Vec<OsString>,
}

#[derive(Clone)]
pub(super) struct Supervision {
    /// Until this is cancelled, a server that ends is a failed start.
    pub(super) is_ready: CancellationToken,
    pub(super) stop: CancellationToken,
}

impl Server {
    /// Keeps the server running until it is told to stop.
    pub(super) async fn run(self, supervision: Supervision) -> Result<()> {
        let name = &self.name;
        while let Some(status) = self.run_once(&supervision.stop).await? {
            ensure!(supervision.is_ready.is_cancelled(), "{name} ended at its start ({status}); its log is above");
            tracing::warn!("{name} ended ({status}), and starts again in {RESTART_PAUSE:?}");
            if supervision.stop.run_until_cancelled(sleep(RESTART_PAUSE)).await.is_none() {
                break;
            }
        }
        Ok(())
    }

    /// Returns how the process ended. `None`: it was told to stop.
    async fn run_once(&self, stop: &CancellationToken) -> Result<Option<ExitStatus>> {
        let mut child = self.spawn().with_context(|| format!("{} cannot start", self.name))?;
        banner::say(format_args!("{:12} {} pid {}", self.name, self.address, child.id().unwrap_or_default()));
        // The child ends when this pipe closes, and waiting for the child would close it.
        let _pipe = child.stdin.take();
        let log = child.stderr.take().expect("it is piped");
        let ended = async {
            match stop.run_until_cancelled(child.wait()).await {
                Some(status) => status.map(Some),
                None => terminate(&mut child).await.map(|()| None),
            }
        };
        let (ended, ()) = tokio::join!(ended, self.pass_on(log));
        ended.with_context(|| format!("cannot wait for {}", self.name))
    }

    fn spawn(&self) -> std::io::Result<Child> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("--end-with-parent").args(&self.arguments);
        // In a process group of its own it does not get the terminal's Ctrl-C, so the parent decides the order of the stops.
        command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()
    }

    async fn pass_on(&self, log: ChildStderr) {
        let mut lines = BufReader::new(log).split(b'\n');
        while let Ok(Some(line)) = lines.next_segment().await {
            // A closed stderr does not stop the servers.
            let _ = writeln!(std::io::stderr().lock(), "{}: {}", self.name, String::from_utf8_lossy(&line));
        }
    }
}

async fn terminate(child: &mut Child) -> std::io::Result<()> {
    if let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
        kill_process(pid, Signal::TERM)?;
    }
    match timeout(STOP_WITHIN, child.wait()).await {
        Ok(ended) => ended.map(drop),
        Err(_) => child.kill().await,
    }
}

/// Ends this process when its stdin closes. The system closes that pipe when the parent ends, also by `kill -9`.
pub(crate) fn end_with_parent() {
    std::thread::spawn(|| {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        std::process::exit(1);
    });
}
