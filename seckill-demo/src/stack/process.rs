//! How the stack starts a program: its command line, its privileges, and where its log goes.

use std::ffi::OsStr;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Output, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use mq_client::SecurityOptions;
pub use mq_process::Process;
use mq_process::Signal;
use tokio::process::Command;

/// A child's time to stop by itself before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The user `nobody` of every system.
pub const NOBODY: u32 = 65534;
/// A shell script that ends a program with its parent, as `setpriv --pdeathsig` does on Linux. The parent's death
/// closes the standard input, and a background subshell then sends SIGTERM to the program's process group.
const END_WITH_PARENT: &str =
    r#"exec 3<&0 </dev/null; (read -r line <&3; kill -TERM 0) >/dev/null 2>&1 & exec "$@" 3<&-"#;

#[derive(Clone, Debug)]
pub struct ProcessSpec {
    pub name: &'static str,
    pub path: PathBuf,
    pub args: Vec<String>,
    pub env: Vec<(String, String)>,
    is_unprivileged: bool,
    ignored_phrases: &'static [&'static str],
}

impl ProcessSpec {
    #[must_use]
    pub fn new(name: &'static str, path: impl Into<PathBuf>) -> Self {
        Self {
            name,
            path: path.into(),
            args: Vec::new(),
            env: Vec::new(),
            is_unprivileged: false,
            ignored_phrases: &[],
        }
    }

    #[must_use]
    pub fn args(mut self, args: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.args.extend(args.into_iter().map(Into::into));
        self
    }

    #[must_use]
    pub fn env(mut self, name: &str, value: impl Into<String>) -> Self {
        self.env.push((name.into(), value.into()));
        self
    }

    /// Lets the program run as `nobody` if this process is root.
    #[must_use]
    pub fn unprivileged(mut self) -> Self {
        self.is_unprivileged = true;
        self
    }

    /// Drops the log lines that contain one of these phrases.
    #[must_use]
    pub fn ignoring(mut self, phrases: &'static [&'static str]) -> Self {
        self.ignored_phrases = phrases;
        self
    }

    /// Returns a command that runs its arguments under its own process id, until this process ends.
    fn launcher(&self) -> Command {
        if cfg!(target_os = "linux") {
            let mut command = child_command("setpriv");
            command
                .args(["--pdeathsig", "TERM"])
                .args(self.is_unprivileged.then(drop_privileges).into_iter().flatten());
            command.arg("--").stdin(Stdio::null());
            command
        } else {
            let mut command = child_command("sh");
            command.args(["-c", END_WITH_PARENT, "sh"]).stdin(Stdio::piped());
            command
        }
    }

    /// Starts the program. It ends when the parent dies, even by kill -9.
    pub fn start(&self, log: LogSink) -> Result<Process> {
        let mut command = self.launcher();
        command.arg(&self.path).args(&self.args);
        command.envs(mq_process::log::child_environment());
        command.envs(self.env.iter().map(|(name, value)| (name, value)));
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let Self { name, ignored_phrases, .. } = *self;
        let on_line = move |line: &str| {
            if !ignored_phrases.iter().any(|phrase| line.contains(phrase)) {
                log.line(name, line);
            }
        };
        let process = Process::spawn(name, &mut command, STOP_TIMEOUT, on_line);
        process.with_context(|| format!("cannot start {name}: {}", self.path.display()))
    }

    /// Runs a command to its end, and collects what it prints.
    pub(crate) async fn output(&self) -> Result<Output> {
        let mut command = child_command(&self.path);
        command.args(&self.args).envs(self.env.iter().map(|(name, value)| (name, value))).kill_on_drop(true);
        command.output().await.with_context(|| format!("cannot start {}: {}", self.name, self.path.display()))
    }
}

/// Returns a command that inherits no setting of `mq`, because the stack chooses the ports and directories itself. A
/// client's credentials stay: the stack may use a broker that it has not started.
pub(super) fn child_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(is_mq_setting) {
            command.env_remove(name);
        }
    }
    command
}

fn is_mq_setting(variable: &str) -> bool {
    variable.starts_with("MQ_") && !SecurityOptions::VARIABLES.contains(&variable)
}

/// Arguments of `setpriv` that make a program of root one of `nobody`.
#[must_use]
pub fn drop_privileges() -> Vec<String> {
    if !rustix::process::geteuid().is_root() {
        return Vec::new();
    }
    vec![format!("--reuid={NOBODY}"), format!("--regid={NOBODY}"), "--clear-groups".to_owned()]
}

/// The destination of all children's log lines.
#[derive(Clone, Debug)]
pub enum LogSink {
    /// Writes each line with the child's name to the parent's standard error.
    Terminal,
    /// Appends to a file, for runs that print a table.
    File(PathBuf),
}

impl LogSink {
    #[must_use]
    pub fn file(path: &Path) -> Self {
        Self::File(path.into())
    }

    pub fn line(&self, name: &str, line: &str) {
        use std::io::Write;
        // An unwritable log line is no reason to stop the stack.
        let _ = match self {
            Self::Terminal if mq_process::log::is_json() => return mq_process::log::forward(name, line),
            Self::Terminal => writeln!(std::io::stderr(), "{name:>12} | {line}"),
            Self::File(path) => std::fs::OpenOptions::new()
                .create(true)
                .append(true)
                .open(path)
                .and_then(|mut file| writeln!(file, "{name:>12} | {line}")),
        };
    }
}

/// Returns true if a signal from outside ended the process, and not a crash of its own.
#[must_use]
pub fn was_killed(status: ExitStatus) -> bool {
    let signals = [Signal::KILL, Signal::TERM, Signal::INT, Signal::HUP];
    status.success() || signals.iter().any(|signal| status.signal() == Some(signal.as_raw()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn children_inherit_credentials_but_no_setting_of_mq() {
        let variables = ["MQ_CONSOLE_PORT", "MQ_CONF_listenPort", "MQ_ACCESS_KEY", "PATH"];
        assert_eq!(variables.map(is_mq_setting), [true, true, false, false]);
    }
}
