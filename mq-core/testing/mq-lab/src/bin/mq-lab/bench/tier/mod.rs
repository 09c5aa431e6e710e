//! `tier`: what the archive costs and gives, on a real S3 server. This file has the options and the broker that the parts share.
//!
//! `mq bench` and curl produce all load, so this program's own build does not affect the results.

mod reads;
mod restore;
mod sends;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use mq_bench::goals::{Measurement, print_and_check};
use mq_lab::tier::{status, wait_for_status};
use mq_protocol::body::TierStatus;
use mq_testkit::S3Server;
use mq_testkit::cluster::create_topics;
use mq_testkit::process::{MqProcess, mq_binary};
use serde::Deserialize;
use tempfile::TempDir;

use super::servers::{check_space, directory};

const MIB: f64 = (1 << 20) as f64;
const NEEDED_GIB: u64 = 8;
const TOPIC: &str = "bench-history";
/// Its messages close the segments that have those of [`TOPIC`].
const FILLER_TOPIC: &str = "bench-filler";
const QUEUES: u32 = 64;
/// A segment has two parts of the default size.
const SEGMENT_BYTES: u64 = 64 << 20;
/// Local files go as soon as they are archived.
const NO_LOCAL_RETENTION: &str =
    "tieredStoreLocalReservedTime=0\ncleanResourceInterval=200\ntieredStoreGroupCommitTimeout=2000\n";

#[derive(Args)]
pub(crate) struct TierBenchOptions {
    /// Measures only this part; may be given several times.
    #[arg(long, value_enum)]
    only: Vec<TierBenchPart>,
    /// Runs of each comparison; the table has their medians.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=100))]
    runs: u16,
    /// Seconds that each run of sends is measured.
    #[arg(long, default_value_t = 6.0)]
    seconds: f64,
    /// Messages in the archive that is read or restored.
    #[arg(long, default_value_t = 1_500_000, value_parser = clap::value_parser!(u64).range(10_000..))]
    messages: u64,
    /// Where the servers keep their files while they run.
    #[arg(long, default_value = ".")]
    dir: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum TierBenchPart {
    Send,
    Read,
    Explain,
    Restore,
    Memory,
}

pub(crate) fn compare(options: &TierBenchOptions) -> Result<()> {
    check_space(&options.dir, NEEDED_GIB, "--only")?;
    let mut results: Vec<Measurement> = Vec::new();
    let mut failures = Vec::new();
    let is_chosen = |part: &&TierBenchPart| options.only.is_empty() || options.only.contains(part);
    for part in TierBenchPart::value_variants().iter().filter(is_chosen) {
        eprintln!("{part:?}");
        // Each part has an empty bucket.
        let s3 = S3Server::start_in(directory(&options.dir)?)?;
        let measured = match part {
            TierBenchPart::Send => sends::rates(options, &s3),
            TierBenchPart::Read => reads::one_queue(options, &s3),
            TierBenchPart::Explain => reads::explain(options, &s3),
            TierBenchPart::Restore => restore::compare(options, &s3),
            TierBenchPart::Memory => sends::memory(options, &s3),
        };
        match measured {
            Ok(measurements) => results.extend(measurements),
            Err(error) => failures.push(format!("{part:?}: {error:#}")),
        }
    }
    let goals = print_and_check(&results);
    ensure!(failures.is_empty(), "not measured: {}", failures.join("\n"));
    goals
}

/// What `mq bench --output json` reports.
#[derive(Deserialize)]
struct LoadReport {
    messages: u64,
    seconds: f64,
    messages_per_second: f64,
    mib_per_second: f64,
    server: LoadReportServer,
}

#[derive(Deserialize)]
struct LoadReportServer {
    cpu_us_per_message: f64,
}

/// `mq up` with both topics. Dropping it kills it and removes its files.
struct TierBroker {
    process: MqProcess,
    /// The lines that it was started with.
    configuration: String,
    _directory: TempDir,
}

impl TierBroker {
    fn start(options: &TierBenchOptions, name: &str, settings: &str) -> Result<Self> {
        let directory = directory(&options.dir)?;
        let configuration = format!("brokerName={name}\n{settings}");
        let mut process = MqProcess::new(directory.path(), &configuration)?;
        process.start()?;
        mq_bench::block_on(create_topics(&process.name_server.to_string(), &[TOPIC, FILLER_TOPIC], QUEUES))?;
        Ok(Self { process, configuration, _directory: directory })
    }

    fn address(&self) -> SocketAddr {
        self.process.broker
    }

    fn process_id(&self) -> Result<u32> {
        self.process.process_id().context("mq does not run")
    }

    fn restart(&mut self) -> Result<()> {
        self.stop()?;
        self.process.start()?;
        let is_ready = |status: &TierStatus| status.parts_end > status.start && status.error.is_none();
        wait_for_status(self.address(), "the broker has listed the bucket", is_ready).map(drop)
    }

    fn stop(&mut self) -> Result<()> {
        let status = self.process.stop()?;
        ensure!(status.success(), "mq ended with {status}:\n{}", self.process.log());
        Ok(())
    }

    /// Runs `mq bench` on the first `queues` queues of a topic.
    fn load(&self, arguments: &[&str], topic: &str, queues: u32) -> Result<LoadReport> {
        let mut bench = Command::new(mq_binary()?);
        bench.arg("bench").args(arguments).args(["--output", "json", "--topic", topic]);
        bench.args(["--queues", &queues.to_string(), "--addr", &self.address().to_string()]);
        let output = bench.args(["--pid", &self.process_id()?.to_string()]).stderr(Stdio::inherit()).output()?;
        // A busy broker may reject some sends. They are not counted, and `mq bench` names them and fails after its report.
        serde_json::from_slice(&output.stdout).with_context(|| format!("`mq bench {}` failed", arguments.join(" ")))
    }

    fn send_for(&self, topic: &str, seconds: f64) -> Result<LoadReport> {
        self.load(&["send", "--random-bodies", "--warmup", "0", "--seconds", &seconds.to_string()], topic, QUEUES)
    }

    fn fill(&self, messages: u64) -> Result<()> {
        self.load(&["send", "--random-bodies", "--count", &messages.to_string()], TOPIC, QUEUES).map(drop)
    }

    /// Closes the segments that the log has now, and waits until only the bucket has them and no upload is left.
    fn remove_local_log(&self, segment_bytes: u64) -> Result<()> {
        const FILLER_BYTES: u64 = 32 << 10;
        let end = status(self.address())?.committed_end;
        let count = (2 * segment_bytes / FILLER_BYTES).to_string();
        let filler = ["send", "--in-flight", "4", "--size", &FILLER_BYTES.to_string(), "--count", &count];
        self.load(&filler, FILLER_TOPIC, 1)?;
        let is_removed = |status: &TierStatus| status.local_start >= end && status.uploaded_end >= status.committed_end;
        wait_for_status(self.address(), "only the bucket has the messages", is_removed).map(drop)
    }
}
