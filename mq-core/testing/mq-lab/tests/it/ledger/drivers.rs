//! The ledger's writers in Java, Go, Python and TypeScript. They are the drivers of the libraries' tests, and get their
//! bookings from here.

use std::ops::Range;
use std::thread::JoinHandle;

use anyhow::{Context, Result, anyhow};
use mq_testkit::multi_broker::MultiBrokerCluster;
use mq_testkit::service::{ServiceOptions, ServiceProcess, Variant};
use rand::{random, random_bool, random_range};
use tokio_util::sync::CancellationToken;

use super::TOPIC;
use super::database::LedgerDatabase;
use super::failures::FailureLog;
use super::service::{OUTBOX_GROUP, OUTBOX_PAUSE, ROLLBACK_SHARE, random_account};

const MAX_ENTRIES: usize = 3;

/// A writer process, and the thread that sends it one booking after the other. The `method` of its ledger entries is
/// the writer's language.
pub(super) struct DriverWriter {
    pub(super) variant: Variant,
    /// The indexes of the databases that it writes to.
    pub(super) shards: Range<u32>,
    stop: CancellationToken,
    /// The thread returns the killed process, which prints its output if a failed test drops it.
    thread: Option<JoinHandle<Result<ServiceProcess>>>,
}

impl DriverWriter {
    pub(super) fn start(
        variant: Variant,
        shards: Range<u32>,
        cluster: &MultiBrokerCluster,
        databases: &[LedgerDatabase],
    ) -> Result<Self> {
        let urls: Vec<_> = shards.clone().map(|shard| databases[shard as usize].tcp_url()).collect();
        let mut environment = cluster.user_environment();
        environment.push(("DRIVER_SHARDS", urls.join(" ")));
        // During a failover, HAProxy 3.0.11 can leave a new connection unanswered. By default, pgx waits for it forever.
        environment.push(("PGCONNECT_TIMEOUT", "10".into()));
        let options = ServiceOptions {
            database: urls[0],
            group: OUTBOX_GROUP,
            brokers: &cluster.brokers(),
            environment: &environment,
        };
        let command = variant.driver(&options, TOPIC);
        let mut service = mq_bench::block_on(async { Ok(ServiceProcess::start(command).await) })?;
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let its_shards = shards.clone();
        let failures = FailureLog::in_directory(cluster.directory());
        let thread = std::thread::spawn(move || {
            mq_bench::block_on(async move {
                let writing = write_bookings(&mut service, variant.language, its_shards, &failures);
                stopped.run_until_cancelled(writing).await;
                service.kill();
                Ok(service)
            })
        });
        Ok(Self { variant, shards, stop, thread: Some(thread) })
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

async fn write_bookings(service: &mut ServiceProcess, language: &str, shards: Range<u32>, failures: &FailureLog) {
    for shard in shards.cycle() {
        let response = service.run(&random_booking(language, shard), &random::<i64>().to_string()).await;
        if response != "done" {
            failures.record(shard, language, &response);
        }
        tokio::time::sleep(OUTBOX_PAUSE).await;
    }
}

/// Each entry has a savepoint, and `undo` rolls back the last one. An earlier one could deadlock on MySQL 9.6.0, where a
/// rollback to a savepoint leaves gap locks.
fn random_booking(language: &str, shard: u32) -> String {
    let mut accounts: Vec<u32> = (0..random_range(1..=MAX_ENTRIES)).map(|_| random_account(shard)).collect();
    // Opposite orders of row locks would deadlock.
    accounts.sort_unstable();
    let entries: Vec<_> = accounts.iter().map(|account| format!("{}:{account}", random::<i64>())).collect();
    let end = if random_bool(ROLLBACK_SHARE) { "rollback" } else { "commit" };
    let undo = if random_bool(ROLLBACK_SHARE) { ":undo" } else { "" };
    format!("book {language} {end} {}{undo}", entries.join(" "))
}
