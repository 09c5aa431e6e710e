//! A child process of a test that logs into a file: waits until it is ready, stops it on request, and kills it with
//! SIGKILL when dropped.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

const STOP_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub struct LoggedChild {
    /// The name in error messages.
    name: &'static str,
    log: PathBuf,
    child: Option<Child>,
}

impl LoggedChild {
    pub fn new(name: &'static str, log: PathBuf) -> Self {
        Self { name, log, child: None }
    }

    /// Starts it and waits until `is_ready` returns true. `is_ready` gets the length of the log before this start.
    pub fn start(
        &mut self,
        command: &mut Command,
        timeout: Duration,
        is_ready: impl Fn(u64) -> Result<bool>,
    ) -> Result<()> {
        let Self { name, .. } = *self;
        assert!(self.child.is_none(), "it runs already");
        let log = File::options().append(true).create(true).open(&self.log)?;
        let log_bytes_before = log.metadata()?.len();
        let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
        self.child = Some(child.with_context(|| format!("{name} does not start"))?);
        let deadline = Instant::now() + timeout;
        while !is_ready(log_bytes_before)? {
            if let Some(status) = self.child.as_mut().expect("just started").try_wait()? {
                bail!("{name} ended with {status} at its start:\n{}", self.log());
            }
            if Instant::now() > deadline {
                bail!("{name} is not ready after {timeout:?}:\n{}", self.log());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Kills it with SIGKILL and waits for its end.
    pub fn kill(&mut self) -> Result<()> {
        let mut child = self.child.take().context("it does not run")?;
        if let Some(status) = child.try_wait()? {
            bail!("{} had ended by itself with {status}:\n{}", self.name, self.log());
        }
        child.kill()?;
        child.wait()?;
        Ok(())
    }

    pub fn has_ended(&mut self) -> Result<bool> {
        let ended = self.child.as_mut().context("it does not run")?.try_wait()?.is_some();
        if ended {
            self.child = None;
        }
        Ok(ended)
    }

    /// Returns true if it has ended although nobody stopped or killed it.
    pub fn has_died(&self) -> bool {
        let peek = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let has_exited = |child| matches!(waitid(WaitId::Pid(Pid::from_child(child)), peek), Ok(Some(_)));
        self.child.as_ref().is_some_and(has_exited)
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill_process(Pid::from_child(self.child.as_ref().context("it does not run")?), signal)?)
    }

    /// Stops it with SIGTERM and returns its exit status.
    pub fn stop(&mut self) -> Result<ExitStatus> {
        let mut child = self.child.take().context("it does not run")?;
        kill_process(Pid::from_child(&child), Signal::TERM)?;
        let deadline = Instant::now() + STOP_TIMEOUT;
        loop {
            if let Some(status) = child.try_wait()? {
                return Ok(status);
            }
            if Instant::now() > deadline {
                child.kill()?;
                child.wait()?;
                bail!("{} ignores SIGTERM:\n{}", self.name, self.log());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    pub fn id(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// The output of all its starts. Long output is cut at the front.
    pub fn log(&self) -> String {
        const MAX_LOG_BYTES: usize = 20_000;
        let text = std::fs::read_to_string(&self.log).unwrap_or_default();
        let from = (text.len().saturating_sub(MAX_LOG_BYTES)..text.len()).find(|at| text.is_char_boundary(*at));
        text[from.unwrap_or(0)..].to_owned()
    }
}

impl Drop for LoggedChild {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
