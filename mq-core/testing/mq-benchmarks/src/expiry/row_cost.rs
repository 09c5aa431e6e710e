//! Measures the bytes of the rows that a consumer writes, and the database's CPU time while the relay deletes them.

use std::time::Duration;

use anyhow::{Result, ensure};
use mq_bench::measurement::Measurement;
use mq_bench::usage::cpu_with_children;
use mq_testkit::relay::RelayProcess;
use tokio::time::{Instant, sleep};

use super::database::InboxDatabase;
use super::{ExpiryBench, ExpiryPart};
use crate::inbox::run_and_read_metric;
use crate::txn::case::DatabaseEngine;
use crate::txn::deployment::DeployedDatabase;

/// The consumer runs for this long, as often as the rows need.
const WRITE_SECONDS: f64 = 3.0;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const MAX_POLLS: usize = 600;
/// Between these polls, the relay has raised the horizon and waits for its delete delay of a minute.
const IDLE_POLLS: [usize; 2] = [20, 50];

pub(super) async fn measure(bench: &ExpiryBench<'_>, engine: DatabaseEngine) -> Result<Vec<Measurement>> {
    let label = engine.label();
    let mut filled = Box::pin(FilledInbox::write_rows(bench, engine)).await?;
    let row_bytes = filled.inbox.bytes().await? as f64 / filled.rows as f64;
    let mut measurements =
        vec![Measurement::new(format!("{label}: bytes of an inbox row with its indexes"), row_bytes)];
    if bench.options.only != Some(ExpiryPart::Bytes) {
        let due = filled.inbox.expire_rows().await?;
        let micros = filled.delete_rows(due).await?;
        measurements.push(Measurement::new(format!("{label}: database CPU for deleting an inbox row, µs"), micros));
    }
    Ok(measurements)
}

/// An inbox on a server of its own, with a relay that has not started yet.
struct FilledInbox {
    relay: RelayProcess,
    inbox: InboxDatabase,
    server: DeployedDatabase,
    /// The number of rows that the consumer has written.
    rows: i64,
}

impl FilledInbox {
    async fn write_rows(bench: &ExpiryBench<'_>, engine: DatabaseEngine) -> Result<Self> {
        let server = Box::pin(DeployedDatabase::start(engine, bench.directory)).await?;
        let mut inbox = InboxDatabase::create(&server).await?;
        let arguments = ["--database", inbox.url.as_str(), "--namesrv", bench.name_servers];
        let relay = RelayProcess::new(bench.directory, &arguments)?;
        let mut rows = 0;
        while rows < bench.options.rows {
            run_and_read_metric(&mut bench.consumer(&inbox, rows, WRITE_SECONDS)?).await?;
            rows = inbox.count_rows().await?;
        }
        Ok(Self { relay, inbox, server, rows })
    }

    /// Returns the server's microseconds of CPU for each row, from the relay's start until the rows' space is free.
    async fn delete_rows(&mut self, due: i64) -> Result<f64> {
        let label = self.server.engine.label();
        let deletions_before = self.inbox.deletions().await?;
        let pid = self.server.process_id()?;
        let mut samples = vec![CpuSample::take(pid)?];
        self.relay.spawn()?;
        loop {
            sleep(POLL_INTERVAL).await;
            samples.push(CpuSample::take(pid)?);
            let deleted = self.inbox.deletions().await? - deletions_before;
            ensure!(deleted == 0 || samples.len() > IDLE_POLLS[1], "{label}: rows were deleted in the delete delay");
            if deleted >= due {
                break;
            }
            ensure!(samples.len() < MAX_POLLS, "{label}: {deleted} of {due} rows were deleted\n{}", self.relay.log());
        }
        // MariaDB may count a deletion before its commit.
        sleep(POLL_INTERVAL).await;
        self.relay.kill()?;
        self.inbox.reclaim().await?;
        let end = CpuSample::take(pid)?;

        let deleted = self.rows - self.inbox.count_rows().await?;
        let total = end.cpu_seconds - samples[0].cpu_seconds;
        // The idle load includes these polls and those of the relay.
        let [from, to] = IDLE_POLLS.map(|poll| &samples[poll]);
        let idle = (to.cpu_seconds - from.cpu_seconds) * (end.at - samples[0].at).div_duration_f64(to.at - from.at);
        eprintln!("{label}: {deleted} rows deleted with {total:.2} s of CPU, of which {idle:.2} s were idle load");
        Ok((total - idle) * 1e6 / deleted as f64)
    }
}

struct CpuSample {
    at: Instant,
    cpu_seconds: f64,
}

impl CpuSample {
    fn take(pid: u32) -> Result<Self> {
        Ok(Self { at: Instant::now(), cpu_seconds: cpu_with_children(pid)?.as_secs_f64() })
    }
}
