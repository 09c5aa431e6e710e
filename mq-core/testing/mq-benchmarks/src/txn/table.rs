//! The rows of `txn`. A row names two cases and one metric, so the rows also say what has to run.
//! Nothing here starts a process.

use clap::ValueEnum;
use mq_bench::measurement::Measurement;

use super::TxnBenchOptions;
use super::case::DatabaseEngine::{self, MariaDb, Postgres, Sqlite};
use super::case::PublishMode::{
    self, BeginThenPublish, BeginWith, CallerTransaction, InCommitOrder, Java, NoMessage, PolledOutbox, RelayProgram,
    SdkOutbox, WokenOutbox,
};
use super::case::Workload::{self, FixedRate, FullLoad, HotAccount, LargeBodies, ManyAccounts, SlowStatements};
use super::case::{ACCOUNTS, LARGE_BODY_BYTES, TxnCase};
use super::measurement::{RunsByCase, TxnRunStats};

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum TxnTable {
    /// Transactions a second and PostgreSQL's CPU time, beside a polled outbox.
    Throughput,
    /// The SDK's ways to publish, beside no message and beside outbox tables.
    HalfMessages,
    /// The SDK's outbox and `mq relay` on PostgreSQL beside a polled outbox.
    Outbox,
    /// Throughput, latency and CPU time beside a polled outbox, and beside the Java client on Apache's broker.
    Alternatives,
    /// Transactions in commit order beside unordered ones.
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
const DATABASE_CPU: Metric = Metric("database CPU, µs", |run| run.database_us);

fn throughput() -> Vec<ComparisonRow> {
    let mut rows = Vec::new();
    for (workload, mode) in [(FullLoad, BeginWith), (LargeBodies, BeginWith), (ManyAccounts, InCommitOrder)] {
        let case = TxnCase { database: Postgres, workload, mode };
        rows.extend([THROUGHPUT, DELIVERED_THROUGHPUT, DATABASE_CPU].map(|metric| ComparisonRow {
            case,
            metric,
            reference: PolledOutbox,
        }));
    }
    rows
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
        (FullLoad, SdkOutbox, DELIVERED_THROUGHPUT),
        (FullLoad, SdkOutbox, THROUGHPUT),
        (FullLoad, SdkOutbox, DATABASE_CPU),
        (FixedRate, SdkOutbox, DELIVERY_P50),
        (FixedRate, RelayProgram, DELIVERY_P50),
    ];
    Vec::from(rows.map(|(workload, mode, metric)| ComparisonRow {
        case: TxnCase { database: Postgres, workload, mode },
        metric,
        reference: PolledOutbox,
    }))
}

fn alternatives() -> Vec<ComparisonRow> {
    let rows_of = |database: DatabaseEngine, workload: Workload, reference: PublishMode| {
        let case = TxnCase { database, workload, mode: BeginWith };
        let throughput = (workload == FullLoad).then_some(THROUGHPUT);
        let metrics = throughput.into_iter().chain([DELIVERY_P50, DELIVERY_P99, SERVICE_CPU, BROKER_CPU]);
        metrics.map(move |metric| ComparisonRow { case, metric, reference })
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
    Vec::from([ManyAccounts, HotAccount].map(|workload| ComparisonRow {
        case: TxnCase { database: Postgres, workload, mode: InCommitOrder },
        metric: THROUGHPUT,
        reference: BeginThenPublish,
    }))
}

/// One metric of a case, beside that of a reference with the same database and workload.
#[derive(Clone, Copy)]
pub(super) struct ComparisonRow {
    case: TxnCase,
    metric: Metric,
    reference: PublishMode,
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
            LargeBodies => format!("{} at once, bodies of {LARGE_BODY_BYTES} bytes", options.workers),
            ManyAccounts => format!("{} at once on {ACCOUNTS} keys", options.workers),
            HotAccount => format!("{} at once on one key", options.workers),
        };
        let modes = format!("{} beside {}", self.case.mode.label(), self.reference.label());
        let name = format!("{}, {load}: {metric}; {modes}", self.case.database.label());
        Measurement::paired(name, &measured, &reference)
    }
}
