//! `cold`: reads a backlog that has left the page cache, alone and beside live transactions.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::Args;
use mq_bench::measurement::{Measurement, print_table};
use mq_bench::options::{BacklogOptions, LoadOptions, PullOptions, Scenario, TargetOptions, TxnOptions};
use mq_bench::report::BenchmarkReport;
use mq_bench::statistics::SamplesByMetric;

use super::scenarios::{self, LOAD, READ_BATCH, counted, timed};
use super::servers::{BenchmarkServer as _, CheckbackServer};

const TOPIC: &str = "bench-cold";
const QUEUES: u32 = 64;
const FEW_QUEUES: u32 = 4;
const SEND_BATCH: u32 = 8;
const WARMUP_SECONDS: f64 = 0.5;

const AMPLIFICATION: &str = "4 of 64 cold queues: bytes from the disk per byte delivered";
const FEW_RATE: &str = "4 of 64 cold queues: messages/s";
const ALL_RATE: &str = "all cold queues: messages/s";
const P99_ALONE: &str = "live transactions alone: p99 ms";
const P99_WITH_READER: &str = "live transactions with the reader of 4 queues: p99 ms, beside their p99 alone";

#[derive(Args)]
pub(crate) struct ColdBenchOptions {
    /// Runs of each case. The table has their medians.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    runs: u16,
    /// Messages of 1 KiB in the backlog.
    #[arg(long, default_value_t = 1_000_000)]
    messages: u64,
    /// Where the brokers keep their files while they run. It must be on a disk.
    #[arg(long, default_value = "target")]
    dir: PathBuf,
}

pub(crate) fn measure(options: &ColdBenchOptions) -> Result<()> {
    let mut broker = broker_with_backlog(options)?;
    let mut samples = SamplesByMetric::default();
    for _ in 0..options.runs {
        measure_once(&mut broker, &mut samples)?;
    }
    let median = |name: &str| Measurement::new(name, samples.median(name));
    print_table(&[
        median(AMPLIFICATION),
        median(FEW_RATE),
        median(ALL_RATE),
        Measurement::paired(P99_WITH_READER, samples.values(P99_WITH_READER), samples.values(P99_ALONE)),
    ])
}

/// Returns a stopped broker for which the whole log is cold.
fn broker_with_backlog(options: &ColdBenchOptions) -> Result<CheckbackServer> {
    // An index that catches up would read the log, too.
    let settings =
        format!("defaultTopicQueueNums={QUEUES}\naccessMessageInMemoryMaxRatio=0\nmessageIndexEnable=false\n");
    let mut broker = CheckbackServer::from_settings(&options.dir, &settings)?;
    broker.start()?;
    let target = TargetOptions { queues: QUEUES, ..broker.target(TOPIC)? };
    let load = LoadOptions { size: 1024, ..LOAD };
    scenarios::run(&scenarios::send(target, load, SEND_BATCH, counted(options.messages)))?;
    // The checksums catch up during this read. Otherwise the next start would read the log for them.
    read_queues(broker.target(TOPIC)?, QUEUES)?;
    broker.stop()?;
    Ok(broker)
}

fn measure_once(broker: &mut CheckbackServer, samples: &mut SamplesByMetric) -> Result<()> {
    start_cold(broker)?;
    let before = disk_bytes(broker)?;
    let few = read_queues(broker.target(TOPIC)?, FEW_QUEUES)?;
    let from_disk = disk_bytes(broker)? - before;
    ensure!(from_disk > 0, "the broker read nothing from a disk; choose a --dir that is not in memory");
    let delivered = few.mib_per_second * few.seconds * f64::from(1 << 20);
    samples.record(AMPLIFICATION, from_disk as f64 / delivered);
    samples.record(FEW_RATE, few.messages_per_second);
    broker.stop()?;

    start_cold(broker)?;
    samples.record(ALL_RATE, read_queues(broker.target(TOPIC)?, QUEUES)?.messages_per_second);
    broker.stop()?;

    // The transactions run only as long as the reader needs, because time without it would flatter their p99.
    start_cold(broker)?;
    samples.record(P99_ALONE, transaction_p99_ms(broker, few.seconds, WARMUP_SECONDS)?);
    let target = broker.target(TOPIC)?;
    let reader = std::thread::spawn(move || read_queues(target, FEW_QUEUES));
    samples.record(P99_WITH_READER, transaction_p99_ms(broker, few.seconds, 0.0)?);
    reader.join().expect("the reader does not panic")?;
    broker.stop()
}

/// Evicts the log before the start, because the kernel keeps the pages that a process has mapped.
fn start_cold(broker: &mut CheckbackServer) -> Result<()> {
    for entry in fs::read_dir(broker.store().join("commitlog"))? {
        let file = fs::File::open(entry?.path())?;
        file.sync_data()?;
        #[cfg(target_os = "linux")]
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
    }
    broker.start()
}

fn read_queues(target: TargetOptions, queues: u32) -> Result<BenchmarkReport> {
    let backlog = BacklogOptions { target: TargetOptions { queues, ..target }, seconds: None, count: None };
    scenarios::run(&Scenario::Pull(PullOptions { backlog, batch: READ_BATCH }))
}

fn transaction_p99_ms(broker: &CheckbackServer, seconds: f64, warmup: f64) -> Result<f64> {
    let report = scenarios::run(&Scenario::Txn(TxnOptions {
        target: broker.target("bench-txn")?,
        load: LoadOptions { in_flight: 1, ..LOAD },
        rollback: 0.0,
        run_length: timed(seconds, warmup),
    }))?;
    Ok(if report.messages == 0 { f64::NAN } else { report.latency_ms.p99 })
}

fn disk_bytes(broker: &CheckbackServer) -> Result<u64> {
    let path = format!("/proc/{}/io", broker.process_id()?);
    let counters = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    let bytes = counters.lines().find_map(|line| line.strip_prefix("read_bytes: "));
    Ok(bytes.with_context(|| format!("{path} has no read_bytes"))?.parse()?)
}
