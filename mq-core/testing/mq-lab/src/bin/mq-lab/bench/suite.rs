//! `suite`: starts servers one after the other, each on fresh files, and runs the scenarios of `mq bench` on them.

use std::fmt;
use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use mq_bench::options::{LatencyOptions, LoadOptions, RunLength, Scenario};
use mq_bench::report::BenchmarkReport;
use mq_bench::table::{MarkdownTable, format_number};
use serde::Serialize;

use crate::bench::floor::BaselineServerProcess;
use crate::bench::scenarios;
use crate::bench::servers::{BenchmarkServer as _, CheckbackServer};

const MAX_WARMUP_SECONDS: f64 = 1.0;
const HEADER: [&str; 9] =
    ["server", "scenario", "messages/s", "MiB/s", "p50 ms", "p99 ms", "p99.9 ms", "CPU µs/message", "anonymous MiB"];
/// The first columns are text, the others numbers.
const TEXT_COLUMNS: usize = 2;

#[derive(Args)]
pub(crate) struct SuiteOptions {
    /// How long each scenario is measured.
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// Measure this many messages in each scenario, however long that takes.
    #[arg(long, conflicts_with = "seconds")]
    count: Option<u64>,
    #[command(flatten)]
    load: LoadOptions,
    /// Messages in one request of the batch scenario.
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..=4096))]
    batch: u32,
    /// Messages a second of the latency scenario.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    rate: u64,
    /// Where the brokers keep their files while they run; use the kind of disk that you want to judge.
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
}

#[derive(Serialize)]
#[serde(transparent)]
pub(crate) struct SuiteReport {
    rows: Vec<SuiteRow>,
}

#[derive(Serialize)]
struct SuiteRow {
    against: &'static str,
    name: String,
    #[serde(flatten)]
    report: BenchmarkReport,
}

pub(crate) fn suite(options: &SuiteOptions) -> Result<SuiteReport> {
    let floor = BaselineServerProcess::start()?;
    let target = scenarios::target(floor.address.parse()?, &[floor.process_id()], "bench-send");
    let report = scenarios::run(&scenarios::send(target, options.load.clone(), 1, options.run_length()))?;
    let mut rows = vec![SuiteRow { against: "floor", name: "send".into(), report }];
    drop(floor);
    for flush in ["SYNC_FLUSH", "ASYNC_FLUSH"] {
        let mut broker = CheckbackServer::new(&options.dir, flush)?;
        broker.start()?;
        for (name, scenario) in options.scenarios(&broker)? {
            rows.push(SuiteRow { against: flush, name, report: scenarios::run(&scenario)? });
        }
        broker.stop()?;
    }
    Ok(SuiteReport { rows })
}

impl SuiteOptions {
    fn scenarios(&self, broker: &CheckbackServer) -> Result<[(String, Scenario); 5]> {
        let Self { batch, rate, .. } = *self;
        let target = broker.target("bench-send")?;
        let send = |batch| scenarios::send(target.clone(), self.load.clone(), batch, self.run_length());
        let latency = LatencyOptions {
            target: broker.target("bench-latency")?,
            rate,
            size: self.load.size,
            run_length: self.run_length(),
        };
        Ok([
            ("send".into(), send(1)),
            (format!("send, batches of {batch}"), send(batch)),
            ("txn".into(), scenarios::txn(broker.target("bench-txn")?, self.load.clone(), self.run_length())),
            ("pull".into(), scenarios::pull(target, &self.run_length())),
            (format!("latency at {rate}/s"), Scenario::Latency(latency)),
        ])
    }

    /// A short suite warms up as long as it measures.
    fn run_length(&self) -> RunLength {
        let warmup = Some(self.seconds.min(MAX_WARMUP_SECONDS));
        RunLength { seconds: self.count.is_none().then_some(self.seconds), count: self.count, warmup }
    }
}

impl SuiteReport {
    /// Fails if a server rejected requests.
    pub(crate) fn check(&self) -> Result<()> {
        self.rows.iter().try_for_each(|row| row.report.check())
    }
}

impl fmt::Display for SuiteReport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = MarkdownTable::new(HEADER, TEXT_COLUMNS);
        for SuiteRow { against, name, report } in &self.rows {
            table.push([
                (*against).to_owned(),
                name.clone(),
                format_number(report.messages_per_second),
                format_number(report.mib_per_second),
                format_number(report.latency_ms.p50),
                format_number(report.latency_ms.p99),
                format_number(report.latency_ms.p999),
                format_number(report.cpu_us_per_message()),
                format_number(report.server.as_ref().map_or(f64::NAN, |server| server.anonymous_mib)),
            ]);
        }
        write!(out, "{table}")
    }
}
