//! The ledger's writers in Java, Go and Python. They are the drivers of the libraries' tests, and get their bookings from here.

use std::process::Command;
use std::thread::JoinHandle;

use anyhow::{Context, Result, anyhow};
use mq_testkit::service::{GO_GORM, PYTHON_SQLALCHEMY, SPRING_JDBC, ServiceProcess, Variant};
use rand::{random, random_bool, random_range};
use tokio_util::sync::CancellationToken;

use super::service::{ERROR_BACKOFF, ROLLBACK_SHARE, random_account};

pub(super) const VARIANTS: [Variant; 3] = [SPRING_JDBC, GO_GORM, PYTHON_SQLALCHEMY];
const MAX_ENTRIES: usize = 3;

/// A writer process, and the thread that sends it one booking after the other. The `method` of its ledger entries is
/// the writer's language.
pub(super) struct DriverWriter {
    pub(super) variant: Variant,
    stop: CancellationToken,
    /// The thread returns the killed process, which prints its output if a failed test drops it.
    thread: Option<JoinHandle<Result<ServiceProcess>>>,
}

impl DriverWriter {
    pub(super) fn start(variant: Variant, command: Command) -> Result<Self> {
        let mut service = mq_bench::block_on(async { Ok(ServiceProcess::start(command).await) })?;
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let thread = std::thread::spawn(move || {
            mq_bench::block_on(async move {
                stopped.run_until_cancelled(write_bookings(&mut service, variant.language)).await;
                service.kill();
                Ok(service)
            })
        });
        Ok(Self { variant, stop, thread: Some(thread) })
    }

    /// Kills it without waiting for its booking.
    pub(super) fn kill(&mut self) -> Result<()> {
        self.stop.cancel();
        let thread = self.thread.take().context("it does not run")?;
        thread.join().map_err(|_| anyhow!("{:?} has ended or stopped responding", self.variant))?.map(drop)
    }
}

impl Drop for DriverWriter {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}

async fn write_bookings(service: &mut ServiceProcess, method: &str) {
    loop {
        // Errors are expected under injected faults. The test learns from the database what was committed.
        if service.run(&random_booking(method, random_account), &random::<i64>().to_string()).await != "done" {
            tokio::time::sleep(ERROR_BACKOFF).await;
        }
    }
}

/// Each entry has a savepoint, which `undo` rolls back.
pub(super) fn random_booking(method: &str, choose_account: impl Fn() -> u32) -> String {
    let mut accounts: Vec<u32> = (0..random_range(1..=MAX_ENTRIES)).map(|_| choose_account()).collect();
    // Opposite orders of row locks would deadlock.
    accounts.sort_unstable();
    let end = if random_bool(ROLLBACK_SHARE) { "rollback" } else { "commit" };
    let mut command = format!("book {method} {end}");
    for account in accounts {
        let undo = if random_bool(ROLLBACK_SHARE) { ":undo" } else { "" };
        command += &format!(" {}:{account}{undo}", random::<i64>());
    }
    command
}
