//! `orders`: the whole way of an order on PostgreSQL. A payment commits with a message or a job, and a handler writes one receipt.
//! This file owns the options, the order of the runs and the table. `contender.rs` describes the programs that it runs.

mod contender;

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::{Args, ValueEnum, value_parser};
use mq_bench::measurement::{Measurement, print_table};
use mq_bench::statistics::{SamplesByMetric, alternating_order};

use self::contender::OrdersContender;

#[derive(Args)]
pub(crate) struct OrdersBenchOptions {
    /// Measures only this language.
    #[arg(long, value_name = "LANGUAGE")]
    only: Option<Language>,
    /// The ways that run. `--ways plain,batches` leaves out the peers.
    #[arg(long, value_delimiter = ',', default_values = ["peer", "second-peer", "plain", "threads", "idle-topic", "batches"])]
    ways: Vec<Way>,
    /// What is measured.
    #[arg(long, value_delimiter = ',', default_values = ["live", "backlog", "latency"])]
    measure: Vec<Workload>,
    /// Runs of each case. The table has their medians, and the median of each round's ratio.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(1..=1_000))]
    runs: u16,
    /// Orders of each run at full load. The default is 20,000 for Go, 4,000 for Python and 10,000 for the others.
    #[arg(long, value_parser = value_parser!(u32).range(100..=10_000_000))]
    count: Option<u32>,
    /// Orders a second when latency is measured.
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u16).range(1..))]
    rate: u16,
    /// Seconds of each run that measures latency.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u16).range(1..))]
    seconds: u16,
    /// Bytes of random text in each body, beside the order's id.
    #[arg(long, default_value_t = 256)]
    body_bytes: u32,
    /// The most handlers that run at once.
    #[arg(long, default_value_t = 16, value_parser = value_parser!(u16).range(1..=64))]
    workers: u16,
    /// The most payments that run at once.
    #[arg(long, default_value_t = 16, value_parser = value_parser!(u16).range(1..=64))]
    writers: u16,
    /// The number of order keys, or 0 for none. Procrastinate takes them as locks. River has no order, and ignores them.
    #[arg(long, default_value_t = 0)]
    keys: u32,
    /// Delays each request of the service and the relay to the database. The timer adds up to a millisecond.
    #[arg(long, default_value_t = 0)]
    database_delay_ms: u64,
    /// The directory with a program for each language.
    #[arg(long, default_value = "target/bench-orders")]
    programs: PathBuf,
    /// Where the brokers keep their files. PostgreSQL uses TMPDIR.
    #[arg(long, default_value = "target")]
    dir: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Language {
    Go,
    Python,
    Spring,
    Typescript,
}

impl Language {
    /// Returns `None` if the language lacks this way.
    fn label(self, way: Way) -> Option<&'static str> {
        match way {
            Way::Peer => match self {
                Self::Go => Some("River"),
                Self::Python => Some("Procrastinate"),
                Self::Spring => None,
                Self::Typescript => Some("pg-boss"),
            },
            Way::SecondPeer => (self == Self::Typescript).then_some("Graphile Worker"),
            Way::Plain => Some("plain handlers"),
            Way::Threads => (self == Self::Python).then_some("plain handlers in threads"),
            Way::IdleTopic => (self == Self::Typescript).then_some("plain handlers beside an idle topic"),
            Way::Batches => Some("batch handlers"),
        }
    }

    fn default_count(self) -> u32 {
        match self {
            Self::Go => 20_000,
            Self::Python => 4_000,
            Self::Spring | Self::Typescript => 10_000,
        }
    }

    /// The warm-up opens the connections and prepares the statements. A JVM and V8 also have to compile.
    fn warmup_count(self, count: u32) -> u32 {
        match self {
            Self::Go | Self::Python => count / 4,
            Self::Spring => 2 * count,
            Self::Typescript => count,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Way {
    /// The language's job queue, which needs no broker.
    Peer,
    /// Another such queue.
    SecondPeer,
    /// Checkback, with a transaction for each message. Python uses asyncio.
    Plain,
    /// Like `plain`, with Python's consumer for threads.
    Threads,
    /// Like `plain`, in a consumer that has a second topic without messages.
    IdleTopic,
    /// Checkback, with a transaction for each batch.
    Batches,
}

impl Way {
    fn is_peer(self) -> bool {
        matches!(self, Self::Peer | Self::SecondPeer)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Workload {
    /// Payments at full load, while the handlers run.
    Live,
    /// The handlers alone, on orders that already wait.
    Backlog,
    /// Payments at a fixed rate, while the handlers run.
    Latency,
}

impl Workload {
    /// Names the values of a run. A peer's values end before the broker.
    fn metrics(self) -> &'static [&'static str] {
        match self {
            Self::Live | Self::Backlog => &[
                "orders/s",
                "CPU of all processes per order, µs",
                "database CPU per order, µs",
                "service CPU per order, µs",
                "broker CPU per order, µs",
                "relay CPU per order, µs",
            ],
            Self::Latency => &["commit to effect, p50 ms"],
        }
    }
}

#[tokio::main]
pub(crate) async fn compare(options: &OrdersBenchOptions) -> Result<()> {
    let mut rows = Vec::new();
    for &language in Language::value_variants() {
        if options.only.is_none_or(|only| only == language) {
            rows.extend(Box::pin(measure_language(language, options)).await?);
        }
    }
    print_table(&rows)
}

async fn measure_language(language: Language, options: &OrdersBenchOptions) -> Result<Vec<Measurement>> {
    let full_count = options.count.unwrap_or(language.default_count());
    let mut contenders = Vec::new();
    for &way in &options.ways {
        let Some(label) = language.label(way) else { continue };
        eprintln!("{language:?}, {label}: warm-up");
        let mut contender = Box::pin(OrdersContender::start(language, way, options)).await?;
        Box::pin(contender.run(Workload::Live, language.warmup_count(full_count), 0)).await.context(label)?;
        contenders.push((way, label, contender));
    }
    let peers = Vec::from_iter((0..contenders.len()).filter(|turn| contenders[*turn].0.is_peer()));

    let mut rows = Vec::new();
    for &workload in &options.measure {
        let (load, count, rate) = match workload {
            Workload::Live => ("live".to_owned(), full_count, 0),
            Workload::Backlog => ("backlog".to_owned(), full_count, 0),
            Workload::Latency => {
                (format!("{}/s", options.rate), u32::from(options.rate) * u32::from(options.seconds), options.rate)
            }
        };
        let mut samples = vec![SamplesByMetric::default(); contenders.len()];
        for turn in alternating_order(options.runs.into(), contenders.len()) {
            let (_, label, contender) = &mut contenders[turn];
            let case = format!("{language:?}, {label}, {load}");
            let values = Box::pin(contender.run(workload, count, rate)).await.with_context(|| case.clone())?;
            eprintln!("{case}: {values:.1?}");
            for (metric, value) in workload.metrics().iter().zip(values) {
                samples[turn].record(*metric, value);
            }
        }
        // The best peer is the reference in the rows of all other ways.
        let value = |turn: usize| samples[turn].median(workload.metrics()[0]);
        let cost = |turn: usize| if workload == Workload::Latency { value(turn) } else { -value(turn) };
        let best = peers.iter().copied().min_by(|one, other| cost(*one).total_cmp(&cost(*other)));
        for (turn, (_, label, _)) in contenders.iter().enumerate() {
            if best != Some(turn) || contenders.len() == 1 {
                let reference = best.filter(|peer| *peer != turn).map(|peer| (contenders[peer].1, &samples[peer]));
                rows.extend(case_rows(&format!("{language:?}, {label}, {load}"), workload, &samples[turn], reference));
            }
        }
    }
    Ok(rows)
}

fn case_rows(
    case: &str,
    workload: Workload,
    samples: &SamplesByMetric,
    peer: Option<(&str, &SamplesByMetric)>,
) -> Vec<Measurement> {
    let mut rows = Vec::new();
    for &metric in workload.metrics() {
        let values = samples.values(metric);
        if let Some((name, reference)) = peer.filter(|(_, reference)| !reference.values(metric).is_empty()) {
            rows.push(Measurement::paired(
                format!("{case}: {metric}; beside {name}"),
                values,
                reference.values(metric),
            ));
        } else if !values.is_empty() {
            rows.push(Measurement::new(format!("{case}: {metric}"), samples.median(metric)));
        }
    }
    rows
}
