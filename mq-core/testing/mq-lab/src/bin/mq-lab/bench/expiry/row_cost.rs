//! Measures the bytes of the rows that a build's consumer writes, and the database's CPU time while its relay deletes them.
//! Each build has its own server, so that the relays can wait for their delete delays at the same time.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use mq_bench::goals::{Goal, Measurement};
use mq_bench::usage::cpu_with_children;
use mq_testkit::relay::RelayProcess;
use tokio::time::{Instant, sleep};

use super::database::InboxDatabase;
use super::{ExpiryBench, ExpiryPart};
use crate::bench::inbox::run_and_read_metric;
use crate::bench::txn::case::DatabaseEngine;
use crate::bench::txn::deployment::{DeployedDatabase, relay_program};

/// The consumer runs for this long, as often as the rows need.
const WRITE_SECONDS: f64 = 3.0;
/// The relays start this far apart, so that their deletions seldom compete for the cores.
const START_INTERVAL: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const MAX_POLLS: usize = 600;
/// Between these polls, the relay has raised the horizon and waits for its delete delay of a minute.
const IDLE_POLLS: [usize; 2] = [20, 50];

pub(super) async fn measure(bench: &ExpiryBench<'_>, engines: &[DatabaseEngine]) -> Result<Vec<Measurement>> {
    let builds: Vec<Option<&Path>> = [None].into_iter().chain(bench.options.other.as_deref().map(Some)).collect();
    let mut contenders = Vec::new();
    for engine in engines {
        for other in &builds {
            contenders.push(Box::pin(Contender::write_rows(bench, *engine, *other)).await?);
        }
    }
    let mut measurements = Vec::new();
    let mut report = |metric: &str, values: Vec<f64>, ratio: f64| {
        for (engine, values) in engines.iter().zip(values.chunks(builds.len())) {
            let name = format!("{}: {metric}", engine.label());
            measurements
                .push(Measurement::paired(name, &values[..1], &values[1..]).with_goal(Goal::RatioAtMost(ratio)));
        }
    };
    report("bytes of an inbox row with its indexes", contenders.iter().map(|it| it.row_bytes).collect(), 0.5);
    if bench.options.only != Some(ExpiryPart::Bytes) {
        let mut cleanups = Vec::new();
        for (turn, contender) in contenders.iter_mut().enumerate() {
            let due = contender.inbox.expire_rows().await?;
            cleanups.push(async move {
                sleep(START_INTERVAL * turn as u32).await;
                contender.delete_rows(due).await
            });
        }
        report("database CPU for deleting an inbox row, µs", try_join_all(cleanups).await?, 0.15);
    }
    Ok(measurements)
}

/// The inbox of one build on one engine.
struct Contender {
    label: String,
    row_bytes: f64,
    relay: RelayProcess,
    inbox: InboxDatabase,
    server: DeployedDatabase,
}

impl Contender {
    /// `other` is the directory of the build, unless it is this one.
    async fn write_rows(bench: &ExpiryBench<'_>, engine: DatabaseEngine, other: Option<&Path>) -> Result<Self> {
        let server = Box::pin(DeployedDatabase::start(engine, bench.directory)).await?;
        let mut inbox = InboxDatabase::create(&server).await?;
        let arguments = ["--database", inbox.url.as_str(), "--nameserver", bench.name_servers];
        let (build, program, relay) = match other {
            Some(other) => {
                let relay = RelayProcess::from_program(&relay_program(other)?, bench.directory, &arguments)?;
                ("the other build", other.join("mq-lab"), relay)
            }
            None => ("this build", std::env::current_exe()?, RelayProcess::new(bench.directory, &arguments)?),
        };
        let mut rows = 0;
        while rows < bench.options.rows {
            run_and_read_metric(&mut bench.consumer(&program, &inbox, rows, WRITE_SECONDS)).await?;
            rows = inbox.count_rows().await?;
        }
        let row_bytes = inbox.bytes().await? as f64 / rows as f64;
        let label = format!("{}, {build}", engine.label());
        eprintln!("{label}: {rows} rows of {row_bytes:.1} bytes");
        Ok(Self { label, row_bytes, relay, inbox, server })
    }

    /// Returns the server's microseconds of CPU for each row, from the relay's start until the rows' space is free.
    async fn delete_rows(&mut self, due: i64) -> Result<f64> {
        let label = &self.label;
        let rows_before = self.inbox.count_rows().await?;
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
        // MariaDB counts a deletion before its commit.
        sleep(POLL_INTERVAL).await;
        self.relay.kill()?;
        self.inbox.reclaim().await?;
        let end = CpuSample::take(pid)?;

        let deleted = rows_before - self.inbox.count_rows().await?;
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
