//! `mq` as a child process, killed when dropped.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use mq_test_support::eventually_blocking;
use rustix::process::{Pid, Signal, kill_process};

/// Only a failing test reaches this timeout.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) struct MqProcess {
    child: Child,
    lines: Receiver<String>,
    pub(crate) stdout_lines: Vec<String>,
}

impl MqProcess {
    pub(crate) fn start(arguments: &[&str]) -> Self {
        Self::spawn(&mut command(arguments), Stdio::inherit())
    }

    fn spawn(command: &mut Command, stderr: Stdio) -> Self {
        let mut child = command.stderr(stderr).spawn().expect("mq starts");
        let out = BufReader::new(child.stdout.take().expect("piped"));
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || out.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Self { child, lines, stdout_lines: Vec::new() }
    }

    /// Starts `mq` with its stderr in a file.
    pub(crate) fn start_with_stderr(arguments: &[&str], errors: &Path) -> Self {
        let errors = std::fs::File::create(errors).expect("a file");
        Self::spawn(&mut command(arguments), errors.into())
    }

    /// `mq up` on free ports and a store directory, ready.
    pub(crate) fn up(store: &Path, more: &[&str]) -> Self {
        Self::ready(up_command(store).args(more))
    }

    /// `mq up`, ready, whose allocator returns freed pages at once. By default it keeps them for a moment, which adds a random 10 to
    /// 25 MiB to a peak of memory.
    pub(crate) fn up_without_cached_pages(store: &Path) -> Self {
        Self::ready(up_command(store).env("MIMALLOC_PURGE_DELAY", "0"))
    }

    /// Started with these variables, and ready.
    pub(crate) fn ready_with_environment(arguments: &[&str], variables: &[(&str, &str)]) -> Self {
        Self::ready(command(arguments).envs(variables.iter().copied()))
    }

    /// Starts another program than `mq` of this build, and waits until it is ready.
    pub(crate) fn ready_program(program: &str, arguments: &[&str]) -> Self {
        Self::ready(base_command(program).args(arguments))
    }

    fn ready(command: &mut Command) -> Self {
        let mut mq = Self::spawn(command, Stdio::inherit());
        mq.wait_until_ready();
        mq
    }

    /// `mq up` on this port, ready, with its stderr in a file.
    pub(crate) fn up_with_stderr(store: &Path, port: u16, errors: &Path) -> Self {
        let store = store.to_str().expect("a plain path");
        Self::ready_with_stderr(&["up", "--store", store, "--port", &port.to_string(), "--namesrv-port", "0"], errors)
    }

    /// Started and ready, with its stderr in a file.
    pub(crate) fn ready_with_stderr(arguments: &[&str], errors: &Path) -> Self {
        let mut mq = Self::start_with_stderr(arguments, errors);
        mq.wait_until_ready();
        mq
    }

    /// Started and ready, with everything that it can log in a file.
    pub(crate) fn ready_with_full_log(arguments: &[&str], log: &Path) -> Self {
        let log = std::fs::File::create(log).expect("a file");
        let mut mq = Self::spawn(command(arguments).env("RUST_LOG", "trace"), log.into());
        mq.wait_until_ready();
        mq
    }

    /// `mq up` with a configuration, where it may not have more open files than `descriptors`.
    pub(crate) fn up_with_descriptors(store: &Path, conf: &Path, descriptors: u64) -> Self {
        let [store, conf] = [store, conf].map(|path| path.to_str().expect("a plain path"));
        let arguments = ["up", "-c", conf, "--store", store, "--port", "0", "--namesrv-port", "0"];
        let limited = format!("ulimit -n {descriptors} && exec \"$0\" \"$@\"");
        let mut shell = base_command("sh");
        shell.args(["-c", &limited, program().as_str()]).args(arguments);
        Self::ready(&mut shell)
    }

    /// Starts `mq` in its own network namespace. The shell script `host` configures the namespace and then executes `mq`.
    pub(crate) fn up_in_namespace(host: &str, arguments: &[&str]) -> Self {
        let mut unshare = base_command("unshare");
        unshare.args(["--map-root-user", "--net", "sh", "-c", host, program().as_str()]).args(arguments);
        Self::ready(&mut unshare)
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn line(&mut self) -> String {
        self.lines.recv_timeout(TIMEOUT).expect("a line on stdout")
    }

    pub(crate) fn wait_until_ready(&mut self) {
        while self.stdout_lines.last().is_none_or(|line| line != "ready") {
            self.stdout_lines.push(self.lines.recv_timeout(TIMEOUT).expect("output until `ready`"));
        }
    }

    /// The address in the line that starts with `part`.
    pub(crate) fn address(&self, part: &str) -> SocketAddr {
        let line =
            self.stdout_lines.iter().find_map(|line| line.strip_prefix(part)).expect("the banner has the address");
        line.split_whitespace().next().expect("an address").parse().expect("an address")
    }

    pub(crate) fn broker(&self) -> SocketAddr {
        self.address("broker ")
    }

    pub(crate) fn anonymous_memory_kib(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).expect("it runs");
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("Linux says so");
        line.trim().trim_end_matches(" kB").parse().expect("a number")
    }

    /// Sends SIGTERM and returns the exit status.
    pub(crate) fn stop(mut self) -> ExitStatus {
        kill_process(Pid::from_child(&self.child), Signal::TERM).expect("it runs");
        eventually_blocking("mq ends after SIGTERM", || self.child.try_wait().expect("a child"))
    }

    pub(crate) fn kill(mut self) {
        self.child.kill().expect("it runs");
        self.child.wait().expect("a child");
    }
}

impl Drop for MqProcess {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Runs `mq` to completion. Returns whether it succeeded, and its stderr.
pub(crate) fn run_mq_for_stderr(arguments: &[&str]) -> (bool, String) {
    let mut child = command(arguments).stderr(Stdio::piped()).spawn().expect("mq starts");
    let mut stderr = String::new();
    child.stderr.take().expect("piped").read_to_string(&mut stderr).expect("text");
    (child.wait().expect("a child").success(), stderr)
}

/// Runs `mq` to completion. Returns whether it succeeded, its stdout and its stderr.
pub(crate) fn run_mq(arguments: &[&str]) -> (bool, String, String) {
    let output = command(arguments).stderr(Stdio::piped()).output().expect("mq starts");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    (output.status.success(), text(output.stdout), text(output.stderr))
}

/// Runs `mq` to completion. Returns its exit status and its stdout.
pub(crate) fn run_mq_for_status(arguments: &[&str]) -> (i32, String) {
    let output = command(arguments).stderr(Stdio::inherit()).output().expect("mq starts");
    (output.status.code().expect("no signal"), String::from_utf8(output.stdout).expect("text"))
}

/// Runs another program than `mq` of this build to completion. Returns whether it succeeded, and its stderr.
pub(crate) fn run_program(program: &str, arguments: &[&str]) -> (bool, String) {
    let output = base_command(program).args(arguments).stderr(Stdio::piped()).output().expect("it starts");
    (output.status.success(), String::from_utf8(output.stderr).expect("text"))
}

/// Like [`run_mq`], with these variables.
pub(crate) fn run_mq_with_environment(arguments: &[&str], variables: &[(&str, &str)]) -> (bool, String, String) {
    let output = command(arguments).envs(variables.iter().copied()).stderr(Stdio::piped()).output().expect("mq starts");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    (output.status.success(), text(output.stdout), text(output.stderr))
}

/// Returns the stdout of `mq` in a terminal of this width.
pub(crate) fn render_at_width(columns: usize, arguments: &[&str]) -> String {
    let output =
        command(arguments).env("COLUMNS", columns.to_string()).stderr(Stdio::piped()).output().expect("mq starts");
    String::from_utf8(output.stdout).expect("text")
}

/// Like [`run_mq`], with `line` on stdin.
pub(crate) fn run_mq_with_input(arguments: &[&str], line: &str) -> (bool, String, String) {
    let mut child = command(arguments).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("mq starts");
    writeln!(child.stdin.take().expect("piped"), "{line}").expect("it reads");
    let output = child.wait_with_output().expect("mq ends");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    (output.status.success(), text(output.stdout), text(output.stderr))
}

/// `MQ_BIN` names another program, such as that of a release, which writes that release's fixtures.
pub(crate) fn program() -> String {
    std::env::var("MQ_BIN").unwrap_or_else(|_| env!("CARGO_BIN_EXE_mq").to_owned())
}

fn command(arguments: &[&str]) -> Command {
    let mut command = base_command(&program());
    command.args(arguments);
    command
}

/// `mq up` on free ports and a store directory.
fn up_command(store: &Path) -> Command {
    let store = store.to_str().expect("a plain path");
    command(&["up", "--store", store, "--port", "0", "--namesrv-port", "0"])
}

fn base_command(program: &str) -> Command {
    let mut command = Command::new(program);
    command
        .env_remove("NAMESRV_ADDR")
        // No test sees the credentials that its developer has saved.
        .env("XDG_CONFIG_HOME", "/dev/null")
        .env("RUST_LOG", "warn")
        // Sentences stay on one line.
        .env("COLUMNS", "1000")
        .stdin(Stdio::null())
        .stdout(Stdio::piped());
    command
}
