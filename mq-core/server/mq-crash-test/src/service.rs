//! Runs the user's commands: the scripts until they end, and each process of the service.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use std::{fmt, io};

use anyhow::Result;
use mq_process::failpoints::{FAILPOINTS_VARIABLE, VISITS_VARIABLE};
use mq_process::{CrashDriver, Process, ProcessStart};
use tokio::process::Command;

use crate::environment::BrokerAddresses;
use crate::plan::Crash;
use crate::progress::Observer;

/// How many lines of a command's output a failure shows.
const MAX_LINES: usize = 15;
/// How long the output of an ended command may stay open.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The last lines of a command's output.
#[derive(Clone, Debug, Default)]
pub(crate) struct OutputTail(Arc<Mutex<VecDeque<String>>>);

impl OutputTail {
    fn push(&self, line: &str) {
        let mut lines = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if lines.len() == MAX_LINES {
            lines.pop_front();
        }
        lines.push_back(line.to_owned());
    }

    pub(crate) fn show(&self, flag: &str, observer: Observer<'_>) {
        let lines = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !lines.is_empty() {
            observer.line(format_args!("\nThe last output of {flag}:"));
            lines.iter().for_each(|line| observer.line(format_args!("    {line}")));
        }
    }
}

/// A command line of the user.
pub(crate) struct ShellCommand {
    /// The flag that has named it, such as `--check`.
    pub(crate) flag: &'static str,
    pub(crate) line: String,
    pub(crate) addresses: BrokerAddresses,
}

/// A script has exited with an error, or has not ended in time.
#[derive(Debug)]
pub(crate) struct ScriptError {
    flag: &'static str,
    /// `None` after a timeout.
    status: Option<ExitStatus>,
    output: OutputTail,
}

impl ScriptError {
    /// Returns true if the check has run to its end and has found wrong data.
    pub(crate) fn is_failed_check(&self) -> bool {
        self.flag == "--check" && self.status.is_some()
    }

    pub(crate) fn show_output(&self, observer: Observer<'_>) {
        self.output.show(self.flag, observer);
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

impl ShellCommand {
    /// Runs a script. The inner error is a failing exit status, after which the caller may repeat it.
    pub(crate) async fn run(&self, timeout: Duration) -> Result<Result<(), ScriptError>> {
        let flag = self.flag;
        let output = OutputTail::default();
        let mut process = spawn(flag, &mut self.command(), &output)?;
        if tokio::time::timeout(timeout, process.wait()).await.is_err() {
            return Err(ScriptError { flag, status: None, output }.into());
        }
        let status = process.stop().await?;
        Ok(if status.success() { Ok(()) } else { Err(ScriptError { flag, status: Some(status), output }) })
    }

    fn command(&self) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", &self.line]).env("NO_COLOR", "1");
        command.env_remove(FAILPOINTS_VARIABLE).env_remove(VISITS_VARIABLE);
        self.addresses.apply(&mut command);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Returns the driver of the service that this command runs. The service records its visits in `directory`.
    pub(crate) fn into_service(self, directory: PathBuf, planned: &[Crash], output: OutputTail) -> CrashDriver {
        CrashDriver::new(planned.iter().map(Crash::failpoints).collect(), move |start| {
            let ProcessStart { crashes, failpoints } = start;
            let mut command = self.command();
            command.env(VISITS_VARIABLE, visits_file(&directory, crashes));
            command.envs(failpoints.map(|value| (FAILPOINTS_VARIABLE, value)));
            spawn("the service", &mut command, &output)
        })
    }
}

fn spawn(name: &str, command: &mut Command, output: &OutputTail) -> io::Result<Process> {
    let output = output.clone();
    Process::spawn(name, command, STOP_TIMEOUT, move |line| output.push(line))
        .map_err(|error| io::Error::new(error.kind(), format!("cannot start sh: {error}")))
}

/// Returns the file in which the service records its visits after this many crashes.
pub(crate) fn visits_file(directory: &Path, crashes: usize) -> PathBuf {
    directory.join(format!("visits-{crashes}"))
}
