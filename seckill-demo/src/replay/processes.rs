//! Starts the processes of one case. One of them gets the crash point, and is started again once it has died there.

use std::io;

use anyhow::{Context, Result};
use futures_util::future::BoxFuture;
use mq_process::CrashDriver;
use mq_process::failpoints::FAILPOINTS_VARIABLE;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::stack::process::{LogSink, Process, ProcessSpec};
use crate::stack::ready::ReadinessProbe;
use crate::stack::shop::TIMEOUT;

pub(super) struct PlannedCrash {
    /// The name of the program that dies.
    pub(super) victim: &'static str,
    /// The victim's value of `FAILPOINTS`.
    pub(super) failpoints: String,
    /// Runs between the victim's death and its restart.
    pub(super) while_down: BoxFuture<'static, Result<()>>,
}

pub(super) struct CrashScenarioProcesses {
    crash: Option<PlannedCrash>,
    log: LogSink,
    running: Vec<Process>,
    restarted: Option<AbortOnDropHandle<Result<Process>>>,
}

impl CrashScenarioProcesses {
    pub(super) fn new(crash: Option<PlannedCrash>, log: LogSink) -> Self {
        Self { crash, log, running: Vec::new(), restarted: None }
    }

    /// Starts a program and waits until it is ready.
    pub(super) async fn start(&mut self, program: ProcessSpec, probe: ReadinessProbe) -> Result<()> {
        let log = self.log.clone();
        let Some(crash) = self.crash.take_if(|crash| crash.victim == program.name) else {
            self.running.push(program.start(log)?);
            return probe.wait().await;
        };
        let mut victim = CrashDriver::new(vec![crash.failpoints], move |start| {
            let program = match start.failpoints {
                Some(failpoints) => program.clone().env(FAILPOINTS_VARIABLE, failpoints),
                None => program.clone(),
            };
            program.start(log.clone()).map_err(io::Error::other)
        });
        victim.start()?;
        let restarted = mq_process::spawn(async move {
            victim.wait_for_crash().await?;
            crash.while_down.await?;
            victim.start()?;
            victim.run_during(probe.wait()).await?;
            victim.into_process().context("the victim is not running")
        });
        self.restarted = Some(AbortOnDropHandle::new(restarted));
        probe.wait().await
    }

    /// Waits until the victim has died and is ready again.
    pub(super) async fn wait_for_restart(&mut self) -> Result<()> {
        let restarted = self.restarted.take().context("the victim was not started")?;
        let restarted = timeout(TIMEOUT, restarted).await.context("the crash point was not reached")?;
        // A restarted broker stops last, so that its clients do not wait for it.
        let process = restarted??;
        self.running.insert(if process.name == "broker" { 0 } else { self.running.len() }, process);
        Ok(())
    }

    /// Kills a running program with SIGKILL.
    pub(super) async fn kill(&mut self, name: &str) -> Result<()> {
        let index = self.running.iter().position(|process| process.name == name);
        Ok(self.running.remove(index.with_context(|| format!("{name} is not running"))?).kill().await?)
    }

    pub(super) async fn stop(mut self) -> Result<()> {
        while let Some(process) = self.running.pop() {
            process.stop().await?;
        }
        Ok(())
    }
}
