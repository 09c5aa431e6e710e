//! Starts the processes of one case. One of them gets the crash point, and is started again once it has died there.

use std::os::unix::process::ExitStatusExt;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

use crate::stack::group::ReplicaGroup;
use crate::stack::process::{LogSink, Process, ProcessSpec};
use crate::stack::ready::ReadinessProbe;

pub(super) struct CrashScenarioProcesses {
    /// The name of the program that dies.
    victim: &'static str,
    /// The victim's value of `FAILPOINTS`.
    failpoints: String,
    /// The group whose master is the victim. The victim stays dead until another replica leads.
    group: Option<ReplicaGroup>,
    log: LogSink,
    others: Vec<Process>,
    crashing: Option<CrashingProcess>,
}

/// A process that dies once at its crash point, and its restart.
pub(super) struct CrashingProcess {
    pub(super) crashed: oneshot::Receiver<Instant>,
    pub(super) restarted: AbortOnDropHandle<Result<Process>>,
}

impl CrashScenarioProcesses {
    pub(super) fn new(victim: &'static str, failpoints: String, group: Option<ReplicaGroup>, log: LogSink) -> Self {
        Self { victim, failpoints, group, log, others: Vec::new(), crashing: None }
    }

    /// Starts a program and waits until it is ready.
    pub(super) async fn start(&mut self, program: ProcessSpec, probe: ReadinessProbe) -> Result<()> {
        if program.name == self.victim {
            let process = program.clone().env("FAILPOINTS", &self.failpoints).start(self.log.clone())?;
            self.crashing = Some(self.watch(process, program, probe));
        } else {
            self.others.push(program.start(self.log.clone())?);
        }
        probe.wait().await
    }

    /// Returns the processes without a crash point in the order of their start, and the victim.
    pub(super) fn started(self) -> Result<(Vec<Process>, CrashingProcess)> {
        Ok((self.others, self.crashing.with_context(|| format!("the case has no process {}", self.victim))?))
    }

    fn watch(&self, mut process: Process, again: ProcessSpec, probe: ReadinessProbe) -> CrashingProcess {
        let (crashed_tx, crashed) = oneshot::channel();
        let group = self.group;
        let log = self.log.clone();
        let restarted = mq_process::spawn(async move {
            let status = process.wait().await?;
            // The receiver is gone if the case has failed already.
            let _ = crashed_tx.send(Instant::now());
            let at_its_point = status.signal() == Some(Signal::ABORT.as_raw());
            ensure!(at_its_point, "{} was to abort at its crash point and ended with {status}", again.name);
            if let Some(group) = group {
                group.successor_of(again.name).await?;
            }
            let restarted = again.start(log)?;
            probe.wait().await?;
            Ok(restarted)
        });
        CrashingProcess { crashed, restarted: AbortOnDropHandle::new(restarted) }
    }
}
