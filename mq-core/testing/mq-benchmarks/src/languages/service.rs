//! The process of a measured service, and the lines that control it. `OrderLoad.java` describes those of `languages`.

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout};

use crate::txn::pacer::CommittedOrder;

/// The service may be silent for this long, in addition to the length of its run.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug)]
pub(super) struct Load {
    /// Orders a second. With 0 every order is due at once.
    pub(super) rate: u64,
    pub(super) warmup_seconds: f64,
    pub(super) seconds: f64,
}

/// Dropping it kills the process.
pub(crate) struct MeasuredService {
    child: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
    line_timeout: Duration,
}

impl MeasuredService {
    /// Returns when it accepts commands.
    pub(super) async fn start(command: Command) -> Result<Self> {
        let mut service = Self::spawn(command)?;
        service.read_event("ready").await?;
        Ok(service)
    }

    pub(crate) fn spawn(command: Command) -> Result<Self> {
        let mut command = tokio::process::Command::from(command);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().with_context(|| format!("{:?} does not start", command.as_std()))?;
        let input = child.stdin.take().expect("it is piped");
        let output = BufReader::new(child.stdout.take().expect("it is piped")).lines();
        Ok(Self { child, input, output, line_timeout: SILENCE_TIMEOUT })
    }

    pub(crate) fn process_id(&self) -> Result<u32> {
        self.child.id().context("the service has ended")
    }

    /// Sends a command, and waits for the line `done`.
    pub(crate) async fn call(&mut self, command: &str) -> Result<()> {
        self.input.write_all(format!("{command}\n").as_bytes()).await?;
        self.expect_line("done").await.with_context(|| format!("the command `{command}` has failed"))
    }

    pub(crate) async fn expect_line(&mut self, expected: &str) -> Result<()> {
        let line = self.read_line().await?;
        ensure!(line == expected, "expected `{expected}` from the service, got `{line}`");
        Ok(())
    }

    /// The service then reports the events `begin` and `end`, and its orders.
    pub(super) async fn start_load(&mut self, first_id: u64, load: Load) -> Result<()> {
        let Load { rate, warmup_seconds, seconds } = load;
        self.line_timeout = SILENCE_TIMEOUT + Duration::try_from_secs_f64(warmup_seconds + seconds)?;
        Ok(self.input.write_all(format!("load {first_id} {rate} {warmup_seconds} {seconds}\n").as_bytes()).await?)
    }

    /// Waits for this event, and returns its Unix time in microseconds.
    pub(super) async fn read_event(&mut self, event: &str) -> Result<u64> {
        let line = self.read_line().await?;
        let micros = line.strip_prefix(event).and_then(|rest| rest.trim().parse().ok());
        micros.with_context(|| format!("expected `{event}` from the service, got `{line}`"))
    }

    pub(super) async fn read_orders(&mut self) -> Result<Vec<CommittedOrder>> {
        let mut orders = Vec::new();
        loop {
            let line = self.read_line().await?;
            match CommittedOrder::parse(&line) {
                Some(order) => orders.push(order),
                None if line == "done" => return Ok(orders),
                None => bail!("expected an order from the service, got `{line}`"),
            }
        }
    }

    async fn read_line(&mut self) -> Result<String> {
        let timeout = self.line_timeout;
        let line = tokio::time::timeout(timeout, self.output.next_line()).await;
        line.with_context(|| format!("the service was silent for {timeout:?}"))??.context("the service has ended")
    }
}
