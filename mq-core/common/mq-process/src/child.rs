//! A supervised child process: forwards its output line by line, signals it, and stops it with a timeout. The
//! supervisors of `mq up --nodes` and of the shop decide what runs and when it restarts.

use std::io;
use std::process::ExitStatus;
use std::time::Duration;

pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process, kill_process_group};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// Longer lines are split, so that a child cannot use up its parent's memory.
const MAX_LINE_BYTES: u64 = 4_096;

/// A child in a process group of its own. Ctrl-C therefore reaches only the parent, which decides the order of the
/// stops. Dropping a running child kills its group.
#[derive(Debug)]
pub struct Process {
    pub name: String,
    pid: Pid,
    child: Child,
    /// A child may end when its standard input closes, and `Child::wait` would close it.
    _stdin: Option<ChildStdin>,
    stop_timeout: Duration,
    forwarders: Vec<JoinHandle<()>>,
}

impl Process {
    /// Starts `command`. `on_line` gets each line of the outputs that the command pipes. The child has `stop_timeout`
    /// to end after SIGTERM.
    pub fn spawn(
        name: &str,
        command: &mut Command,
        stop_timeout: Duration,
        on_line: impl Fn(&str) + Clone + Send + 'static,
    ) -> io::Result<Self> {
        let mut child = command.process_group(0).kill_on_drop(true).spawn()?;
        let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let pid = pid.ok_or_else(|| io::Error::other("the child has no process id"))?;
        let stdout = child.stdout.take().map(|pipe| crate::spawn(forward_lines(pipe, on_line.clone())));
        let stderr = child.stderr.take().map(|pipe| crate::spawn(forward_lines(pipe, on_line)));
        let forwarders = stdout.into_iter().chain(stderr).collect();
        Ok(Self { name: name.to_owned(), pid, _stdin: child.stdin.take(), child, stop_timeout, forwarders })
    }

    #[must_use]
    pub fn id(&self) -> i32 {
        self.pid.as_raw_pid()
    }

    /// Waits until the child ends by itself.
    pub async fn wait(&mut self) -> io::Result<ExitStatus> {
        self.child.wait().await
    }

    /// Returns the exit status if the child has ended.
    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        self.child.try_wait()
    }

    /// Sends a signal unless the child has ended.
    pub fn signal(&mut self, signal: Signal) -> io::Result<()> {
        if self.child.try_wait()?.is_none() {
            // An error means that the child ended just now.
            let _ = kill_process(self.pid, signal);
        }
        Ok(())
    }

    /// Kills the child with SIGKILL and waits for its end.
    pub async fn kill(&mut self) -> io::Result<()> {
        self.child.kill().await
    }

    /// Kills the child and the processes that it has started, such as the workers of nginx. The id of a child that
    /// ended long ago may belong to another process.
    pub fn kill_group(&self) {
        // An error means that the group is empty.
        let _ = kill_process_group(self.pid, Signal::KILL);
    }

    /// Sends SIGTERM unless the child has ended, and kills its group after the timeout. All output is forwarded when
    /// this returns, unless a process that the child has left behind holds it open for another timeout.
    pub async fn stop(mut self) -> io::Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        // A paused child handles SIGTERM only once it continues.
        self.signal(Signal::CONT)?;
        if timeout(self.stop_timeout, self.child.wait()).await.is_err() {
            // The child's own children hold its outputs open, so the forwarders would wait for them.
            self.kill_group();
            self.child.kill().await?;
        }
        let status = self.child.wait().await?;
        let forwarding = async {
            for forwarder in &mut self.forwarders {
                let _ = forwarder.await;
            }
        };
        // The group is not killed here, because its id may belong to another process by now.
        let _ = timeout(self.stop_timeout, forwarding).await;
        Ok(status)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The id is `None` once the child's end is known.
        if self.child.id().is_some() {
            self.kill_group();
        }
    }
}

async fn forward_lines(pipe: impl AsyncRead + Unpin, on_line: impl Fn(&str)) {
    let mut pipe = BufReader::new(pipe);
    let mut line = Vec::new();
    while matches!((&mut pipe).take(MAX_LINE_BYTES).read_until(b'\n', &mut line).await, Ok(1..)) {
        on_line(String::from_utf8_lossy(&line).trim_end());
        line.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::Stdio;

    use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    fn shell(script: &str, stop_timeout: Duration) -> (Process, UnboundedReceiver<String>) {
        let (sender, lines) = unbounded_channel();
        let mut command = Command::new("sh");
        command.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let on_line = move |line: &str| drop(sender.send(line.to_owned()));
        (Process::spawn("sh", &mut command, stop_timeout, on_line).unwrap(), lines)
    }

    #[tokio::test]
    async fn long_line_is_forwarded_in_parts_before_stop_returns() {
        let (mut process, mut lines) = shell("printf '%5000s\\n' x | tr ' ' x", HOUR);
        process.wait().await.unwrap();
        assert!(process.stop().await.unwrap().success());
        let lengths: Vec<_> = std::iter::from_fn(|| lines.try_recv().ok()).map(|line| line.len()).collect();
        assert_eq!(lengths, [4_096, 904]);
    }

    #[tokio::test]
    async fn stop_terminates_a_paused_child() {
        let (mut process, _lines) = shell("read line", HOUR);
        process.signal(Signal::STOP).unwrap();
        assert_eq!(process.stop().await.unwrap().signal(), Some(Signal::TERM.as_raw()));
    }

    #[tokio::test]
    async fn stop_kills_a_child_that_ignores_sigterm() {
        let (process, mut lines) = shell("trap '' TERM; echo ready; read line", Duration::from_millis(10));
        assert_eq!(lines.recv().await.unwrap(), "ready");
        assert_eq!(process.stop().await.unwrap().signal(), Some(Signal::KILL.as_raw()));
    }

    #[tokio::test]
    async fn stop_kills_grandchildren_that_hold_the_output_open() {
        let (process, mut lines) = shell("trap '' TERM; sleep 3600 & echo ready; wait", Duration::from_millis(10));
        assert_eq!(lines.recv().await.unwrap(), "ready");
        process.stop().await.unwrap();
        assert_eq!(lines.recv().await, None);
    }

    #[tokio::test]
    async fn stop_returns_when_an_ended_child_has_left_its_output_open() {
        // `cat` runs until the standard input closes, which is after the stop.
        let (mut process, _lines) = shell("exec 3<&0; cat <&3 &", Duration::from_millis(10));
        process.wait().await.unwrap();
        assert!(process.stop().await.unwrap().success());
    }
}
