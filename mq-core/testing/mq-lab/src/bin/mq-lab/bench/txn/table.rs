//! The rows of `txn`. A row names two cases and one metric, so the rows also say what has to run.
//! Nothing here starts a process.

use clap::ValueEnum;
use mq_bench::goals::{Goal, Measurement};

use super::TxnBenchOptions;
use super::case::DatabaseEngine::{self, MariaDb, Postgres, Sqlite};
use super::case::PublishMode::{
    self, BeginThenPublish, BeginWith, CallerTransaction, InCommitOrder, Java, NoMessage, PolledOutbox, RelayProgram,
    SdkOutbox, SeaOrm, WokenOutbox,
};
use super::case::Workload::{self, FixedRate, FullLoad, HotAccount, ManyAccounts, SlowStatements};
use super::case::{ACCOUNTS, TxnCase};
use super::measurement::{RunsByCase, TxnRunStats};

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum TxnTable {
    /// Transactions a second on PostgreSQL beside a polled outbox, and sea-orm beside sqlx, with their goals.
    Throughput,
    /// The SDK's ways to publish, beside no message and beside outbox tables.
    HalfMessages,
    /// The SDK's outbox and the program `txn-relay` on PostgreSQL beside a polled outbox, with their goals.
    Outbox,
    /// Latency and CPU time beside a polled outbox, and beside the Java client on Apache's broker.
    Alternatives,
    /// Transactions in commit order beside unordered ones, and the ordered consumer, with their goals.
    CommitOrder,
}

impl TxnTable {
    pub(super) fn rows(self) -> Vec<ComparisonRow> {
        match self {
            Self::Throughput => throughput(),
            Self::HalfMessages => [half_messages(), late_publishing()].concat(),
            Self::Outbox => outbox(),
            Self::Alternatives => alternatives(),
            Self::CommitOrder => commit_order(),
        }
    }
}

/// A figure of a run, with its name and unit.
#[derive(Clone, Copy)]
struct Metric(&'static str, fn(&TxnRunStats) -> f64);

const THROUGHPUT: Metric = Metric("transactions/s", |run| run.rate);
const DELIVERED_THROUGHPUT: Metric = Metric("transactions/s that reach the consumer", |run| run.delivered_rate);
const TRANSACTION_TIME: Metric = Metric("transaction, p50 ms", |run| run.transaction_p50_ms);
const DELIVERY_P50: Metric = Metric("commit to consumer, p50 ms", |run| run.delivery_p50_ms);
const DELIVERY_P99: Metric = Metric("commit to consumer, p99 ms", |run| run.delivery_p99_ms);
const SERVICE_CPU: Metric = Metric("service CPU, µs", |run| run.service_us);
const BROKER_CPU: Metric = Metric("broker CPU, µs", |run| run.broker_us);

fn throughput() -> Vec<ComparisonRow> {
    let rows = [
        (FullLoad, BeginWith, PolledOutbox, 1.0),
        (ManyAccounts, InCommitOrder, PolledOutbox, 0.8),
        (FullLoad, SeaOrm, BeginWith, 0.95),
    ];
    Vec::from(rows.map(|(workload, mode, reference, ratio)| ComparisonRow {
        case: TxnCase { database: Postgres, workload, mode },
        metric: THROUGHPUT,
        reference,
        goal: Some(Goal::RatioAtLeast(ratio)),
    }))
}

fn half_messages() -> Vec<ComparisonRow> {
    let rows = [
        (Postgres, FixedRate, TRANSACTION_TIME, NoMessage),
        (MariaDb, FixedRate, TRANSACTION_TIME, NoMessage),
        (Sqlite, FixedRate, TRANSACTION_TIME, NoMessage),
        (Postgres, SlowStatements, TRANSACTION_TIME, NoMessage),
        (Sqlite, FullLoad, THROUGHPUT, PolledOutbox),
        (Postgres, FixedRate, DELIVERY_P50, WokenOutbox),
        (MariaDb, FixedRate, DELIVERY_P50, WokenOutbox),
        (Sqlite, FixedRate, DELIVERY_P50, WokenOutbox),
    ];
    Vec::from(rows.map(|(database, workload, metric, reference)| ComparisonRow {
        case: TxnCase { database, workload, mode: BeginWith },
        metric,
        reference,
        goal: None,
    }))
}

/// Repeats the rows of latency for the ways that publish after the statements.
fn late_publishing() -> Vec<ComparisonRow> {
    let mut rows = Vec::new();
    for mode in [BeginThenPublish, CallerTransaction] {
        let latencies = half_messages().into_iter().filter(|row| row.case.workload != FullLoad);
        rows.extend(latencies.map(|row| ComparisonRow { case: TxnCase { mode, ..row.case }, ..row }));
    }
    rows
}

fn outbox() -> Vec<ComparisonRow> {
    let rows = [
        (FullLoad, SdkOutbox, DELIVERED_THROUGHPUT, Some(Goal::RatioAtLeast(0.9))),
        (FullLoad, SdkOutbox, THROUGHPUT, None),
        (FixedRate, SdkOutbox, DELIVERY_P50, Some(Goal::RatioAtMost(0.25))),
        (FixedRate, RelayProgram, DELIVERY_P50, Some(Goal::RatioAtMost(0.25))),
    ];
    Vec::from(rows.map(|(workload, mode, metric, goal)| ComparisonRow {
        case: TxnCase { database: Postgres, workload, mode },
        metric,
        reference: PolledOutbox,
        goal,
    }))
}

fn alternatives() -> Vec<ComparisonRow> {
    let rows_of = |database: DatabaseEngine, workload: Workload, reference: PublishMode| {
        let case = TxnCase { database, workload, mode: BeginWith };
        let throughput = (workload == FullLoad && reference == Java).then_some(THROUGHPUT);
        let metrics = throughput.into_iter().chain([DELIVERY_P50, DELIVERY_P99, SERVICE_CPU, BROKER_CPU]);
        metrics.map(move |metric| ComparisonRow { case, metric, reference, goal: None })
    };
    let mut rows = Vec::new();
    for (database, reference) in [(Postgres, PolledOutbox), (Sqlite, PolledOutbox), (Postgres, Java)] {
        for workload in [FullLoad, FixedRate] {
            rows.extend(rows_of(database, workload, reference));
        }
    }
    rows
}

fn commit_order() -> Vec<ComparisonRow> {
    Vec::from([(ManyAccounts, 0.8), (HotAccount, 0.85)].map(|(workload, ratio)| ComparisonRow {
        case: TxnCase { database: Postgres, workload, mode: InCommitOrder },
        metric: THROUGHPUT,
        reference: BeginThenPublish,
        goal: Some(Goal::RatioAtLeast(ratio)),
    }))
}

/// One metric of a case, beside that of a reference with the same database and workload.
#[derive(Clone, Copy)]
pub(super) struct ComparisonRow {
    case: TxnCase,
    metric: Metric,
    reference: PublishMode,
    goal: Option<Goal>,
}

impl ComparisonRow {
    /// Returns the measured case and its reference.
    pub(super) fn cases(&self) -> [TxnCase; 2] {
        [self.case, TxnCase { mode: self.reference, ..self.case }]
    }

    pub(super) fn measurement(&self, runs: &RunsByCase, options: &TxnBenchOptions) -> Measurement {
        let Metric(metric, read) = self.metric;
        let [measured, reference] =
            self.cases().map(|case| Vec::from_iter(runs.get(&case).into_iter().flatten().map(read)));
        let load = match self.case.workload {
            FixedRate => format!("{}/s", options.rate),
            SlowStatements => format!("{}/s, statements of 5 ms", options.rate),
            FullLoad => format!("{} at once", options.workers),
            ManyAccounts => format!("{} at once on {ACCOUNTS} keys", options.workers),
            HotAccount => format!("{} at once on one key", options.workers),
        };
        let modes = format!("{} beside {}", self.case.mode.label(), self.reference.label());
        let name = format!("{}, {load}: {metric}; {modes}", self.case.database.label());
        Measurement::paired(name, &measured, &reference).with_goal(self.goal)
    }
}
