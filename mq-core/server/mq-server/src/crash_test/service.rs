//! Runs the user's commands: the scripts until they end, and the service through its planned crashes. Knows no broker.

use std::collections::VecDeque;
use std::fmt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mq_client::SecurityOptions;
use mq_process::failpoints::{FAILPOINTS_VARIABLE, VISITS_VARIABLE};
use mq_process::{Process, Signal};
use tokio::process::Command;

use super::plan::{Crash, CrashSequence};
use crate::banner::print_line;

/// How many lines of a command's output a failure shows.
const MAX_LINES: usize = 15;
/// How long the output of an ended command may stay open.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// A shell reports the signal that has ended its child as this number plus the signal's.
const SHELL_SIGNAL_BASE: i32 = 128;

/// The last lines of a command's output.
#[derive(Clone, Debug, Default)]
pub(super) struct OutputTail(Arc<Mutex<VecDeque<String>>>);

impl OutputTail {
    fn push(&self, line: &str) {
        let mut lines = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if lines.len() == MAX_LINES {
            lines.pop_front();
        }
        lines.push_back(line.to_owned());
    }

    pub(super) fn print(&self, flag: &str) {
        let lines = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !lines.is_empty() {
            print_line(format_args!("\nThe last output of {flag}:"));
            lines.iter().for_each(|line| print_line(format_args!("    {line}")));
        }
    }
}

/// A command line of the user.
pub(super) struct ShellCommand<'a> {
    /// The flag that has named it, such as `--check`.
    pub(super) flag: &'static str,
    pub(super) line: &'a str,
    pub(super) name_servers: String,
}

/// A script has exited with an error, or has not ended in time.
#[derive(Debug)]
pub(super) struct ScriptError {
    flag: &'static str,
    /// `None` after a timeout.
    status: Option<ExitStatus>,
    output: OutputTail,
}

impl ScriptError {
    pub(super) fn print_output(&self) {
        self.output.print(self.flag);
    }
}

impl fmt::Display for ScriptError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.status {
            Some(status) => write!(f, "{} has failed ({status})", self.flag),
            None => write!(f, "{} has not ended in time; raise --timeout if it needs longer", self.flag),
        }
    }
}

impl std::error::Error for ScriptError {}

impl ShellCommand<'_> {
    /// Runs a script. The inner error is a failing exit status, after which the caller may repeat it.
    pub(super) async fn run(&self, timeout: Duration) -> Result<Result<(), ScriptError>> {
        let flag = self.flag;
        let output = OutputTail::default();
        let mut process = self.spawn(&mut self.command(), &output)?;
        if tokio::time::timeout(timeout, process.wait()).await.is_err() {
            return Err(ScriptError { flag, status: None, output }.into());
        }
        let status = process.stop().await?;
        Ok(if status.success() { Ok(()) } else { Err(ScriptError { flag, status: Some(status), output }) })
    }

    fn command(&self) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", self.line]).env("NAMESRV_ADDR", &self.name_servers).env("NO_COLOR", "1");
        // The test's broker has neither users nor TLS.
        for name in SecurityOptions::VARIABLES.into_iter().chain([FAILPOINTS_VARIABLE, VISITS_VARIABLE]) {
            command.env_remove(name);
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    fn spawn(&self, command: &mut Command, output: &OutputTail) -> Result<Process> {
        let output = output.clone();
        Process::spawn(self.flag, command, STOP_TIMEOUT, move |line| output.push(line)).context("cannot start sh")
    }
}

/// Returns the file in which the service records its visits after this many crashes.
pub(super) fn visits_file(directory: &Path, crashes: usize) -> PathBuf {
    directory.join(format!("visits-{crashes}"))
}

/// The user's service during one round.
pub(super) struct Service<'a> {
    command: ShellCommand<'a>,
    directory: &'a Path,
    planned: &'a [Crash],
    /// How many of the planned crashes have happened.
    crashes: usize,
    process: Option<Process>,
    pub(super) output: OutputTail,
}

impl<'a> Service<'a> {
    pub(super) fn new(command: ShellCommand<'a>, directory: &'a Path, planned: &'a CrashSequence) -> Self {
        Self { command, directory, planned: &planned.0, crashes: 0, process: None, output: OutputTail::default() }
    }

    pub(super) fn crashes(&self) -> usize {
        self.crashes
    }

    pub(super) fn has_planned_crash(&self) -> bool {
        self.crashes < self.planned.len()
    }

    /// Starts a process with the next planned crash.
    pub(super) fn start(&mut self) -> Result<()> {
        let mut command = self.command.command();
        command.env(VISITS_VARIABLE, visits_file(self.directory, self.crashes));
        command.envs(self.planned.get(self.crashes).map(|crash| (FAILPOINTS_VARIABLE, crash.failpoints())));
        self.process = Some(self.command.spawn(&mut command, &self.output)?);
        Ok(())
    }

    /// Kills the process with its children, and waits until they have closed their outputs.
    pub(super) async fn kill(&mut self) -> Result<()> {
        if let Some(process) = self.process.take() {
            process.kill_group();
            process.stop().await?;
        }
        Ok(())
    }

    /// Waits for the next planned crash, and starts the service again. Fails if it ends in another way. Cancelling this loses
    /// no crash.
    pub(super) async fn restart_after_crash(&mut self) -> Result<()> {
        let process = self.process.as_mut().context("the service is not running")?;
        let status = process.wait().await?;
        process.kill_group();
        let abort = Signal::ABORT.as_raw();
        let has_aborted = status.signal() == Some(abort) || status.code() == Some(SHELL_SIGNAL_BASE + abort);
        ensure!(has_aborted && self.has_planned_crash(), "the service has ended by itself ({status})");
        self.crashes += 1;
        self.start()
    }

    /// Keeps the service running until `work` is done.
    pub(super) async fn run_during<T>(&mut self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let mut work = Box::pin(work);
        loop {
            tokio::select! {
                biased;
                restarted = self.restart_after_crash() => restarted?,
                result = &mut work => return result,
            }
        }
    }
}
