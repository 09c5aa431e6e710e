//! Runs a program through planned crashes. `mq crash-test` runs a user's service with it, and the replay the shop's.

use std::io;
use std::os::unix::process::ExitStatusExt;

use crate::child::{Process, Signal};

/// A shell reports the signal that has ended its child as this number plus the signal's.
const SHELL_SIGNAL_BASE: i32 = 128;

/// Says which process of a program to start.
#[derive(Clone, Copy, Debug)]
pub struct ProcessStart<'a> {
    /// How many planned crashes have happened.
    pub crashes: usize,
    /// The value for [`FAILPOINTS_VARIABLE`](crate::failpoints::FAILPOINTS_VARIABLE), or `None` after the last planned crash.
    pub failpoints: Option<&'a str>,
}

type SpawnFn = Box<dyn Fn(ProcessStart<'_>) -> io::Result<Process> + Send + Sync>;

/// A program whose processes abort at planned crash points, one after the other. Dropping it kills the running process.
pub struct CrashDriver {
    spawn: SpawnFn,
    planned: Vec<String>,
    crashes: usize,
    process: Option<Process>,
}

impl CrashDriver {
    /// `planned` has the value of `FAILPOINTS` for each process that must abort. No process starts yet.
    pub fn new(
        planned: Vec<String>,
        spawn: impl Fn(ProcessStart<'_>) -> io::Result<Process> + Send + Sync + 'static,
    ) -> Self {
        Self { spawn: Box::new(spawn), planned, crashes: 0, process: None }
    }

    /// Returns how many of the planned crashes have happened.
    #[must_use]
    pub fn crashes(&self) -> usize {
        self.crashes
    }

    #[must_use]
    pub fn has_planned_crash(&self) -> bool {
        self.crashes < self.planned.len()
    }

    /// Starts a process with the next planned crash.
    pub fn start(&mut self) -> io::Result<()> {
        let failpoints = self.planned.get(self.crashes).map(String::as_str);
        self.process = Some((self.spawn)(ProcessStart { crashes: self.crashes, failpoints })?);
        Ok(())
    }

    /// Waits for the next planned crash. Fails if the process ends in another way. Cancelling this loses no crash.
    pub async fn wait_for_crash(&mut self) -> io::Result<()> {
        let process = self.process.as_mut().ok_or_else(|| io::Error::other("the program is not running"))?;
        let status = process.wait().await?;
        process.kill_group();
        let abort = Signal::ABORT.as_raw();
        let has_aborted = status.signal() == Some(abort) || status.code() == Some(SHELL_SIGNAL_BASE + abort);
        if !has_aborted || self.crashes == self.planned.len() {
            return Err(io::Error::other(format!("{} has ended by itself ({status})", process.name)));
        }
        self.crashes += 1;
        self.process = None;
        Ok(())
    }

    /// Restarts the program after each planned crash until `work` is done. Fails if the program ends in another way.
    pub async fn run_during<T, E: From<io::Error>>(
        &mut self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let mut work = Box::pin(work);
        loop {
            tokio::select! {
                biased;
                crashed = self.wait_for_crash() => crashed?,
                result = &mut work => return result,
            }
            self.start()?;
        }
    }

    /// Kills the process with its children, and waits until they have closed their outputs. This is no planned crash.
    pub async fn kill(&mut self) -> io::Result<()> {
        if let Some(process) = self.process.take() {
            process.kill_group();
            process.stop().await?;
        }
        Ok(())
    }

    /// Returns the running process, for a caller that stops it gracefully.
    #[must_use]
    pub fn into_process(self) -> Option<Process> {
        self.process
    }
}
