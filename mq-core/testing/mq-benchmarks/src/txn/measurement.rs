//! Runs the service once for each case and round, and turns its output into figures. The cases of one database and
//! workload take turns on the same servers.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use mq_bench::statistics::{alternating_order, median, percentile};
use mq_bench::usage;
use mq_testkit::apache::jvm;
use mq_testkit::process::workspace;
use mq_testkit::relay::RelayProcess;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader};

use super::TxnBenchOptions;
use super::case::{DatabaseEngine, PublishMode, TxnCase, Workload};
use super::deployment::{DeployedBroker, DeployedDatabase};
use super::pacer::CommittedOrder;
use crate::servers::directory;

/// Each run has a range of this many order ids.
const ORDERS_PER_RUN: u64 = 1 << 32;

/// The results of one run. What the run could not measure is NaN.
#[derive(Clone, Copy, Debug)]
pub(super) struct TxnRunStats {
    pub(super) rate: f64,
    /// Unlike `rate`, it leaves out what only adds to a relay's backlog.
    pub(super) delivered_rate: f64,
    pub(super) transaction_p50_ms: f64,
    /// From the call of `commit` until the consumer has the message.
    pub(super) delivery_p50_ms: f64,
    pub(super) delivery_p99_ms: f64,
    /// Microseconds of CPU for each transaction.
    pub(super) service_us: f64,
    pub(super) broker_us: f64,
    /// It covers the whole run and a vacuum, so that a relay's backlog and dead rows count. No marker expires in a run.
    pub(super) database_us: f64,
}

impl fmt::Display for TxnRunStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.0}/s, {:.0}/s delivered, ", self.rate, self.delivered_rate)?;
        write!(f, "transaction {:.2} ms, ", self.transaction_p50_ms)?;
        write!(f, "delivery {:.2} ms (p99 {:.1}), ", self.delivery_p50_ms, self.delivery_p99_ms)?;
        write!(f, "service {:.0} µs, broker {:.0} µs, ", self.service_us, self.broker_us)?;
        write!(f, "database {:.0} µs", self.database_us)
    }
}

pub(super) type RunsByCase = BTreeMap<TxnCase, Vec<TxnRunStats>>;

pub(super) async fn measure_all(cases: &BTreeSet<TxnCase>, options: &TxnBenchOptions) -> Result<RunsByCase> {
    let cases: Vec<_> = cases.iter().copied().collect();
    let mut runs = RunsByCase::new();
    for on_database in cases.chunk_by(|a, b| a.database == b.database) {
        let engine = on_database[0].database;
        let needs_apache = on_database.iter().any(|case| case.mode == PublishMode::Java);
        let deployment = Box::pin(TxnBenchDeployment::start(engine, needs_apache, &options.dir)).await;
        let mut deployment = deployment.with_context(|| format!("the servers for {engine:?} did not start"))?;
        for contenders in on_database.chunk_by(|a, b| a.workload == b.workload) {
            for turn in alternating_order(options.runs, contenders.len()) {
                let case = contenders[turn];
                let run = deployment.measure(case, options).await.with_context(|| format!("{case:?}"))?;
                eprintln!("{engine:?}, {:?}, {:?}: {run}", case.workload, case.mode);
                runs.entry(case).or_default().push(run);
            }
        }
    }
    Ok(runs)
}

struct TxnBenchDeployment {
    checkback: DeployedBroker,
    apache: Option<DeployedBroker>,
    database: DeployedDatabase,
    directory: TempDir,
    last_first_id: u64,
}

impl TxnBenchDeployment {
    async fn start(engine: DatabaseEngine, needs_apache: bool, parent: &Path) -> Result<Self> {
        let directory = directory(parent)?;
        let database = DeployedDatabase::start(engine, directory.path()).await?;
        let checkback = DeployedBroker::checkback(directory.path()).await?;
        let apache = if needs_apache { Some(DeployedBroker::apache(directory.path(), "").await?) } else { None };
        Ok(Self { checkback, apache, database, directory, last_first_id: 0 })
    }

    async fn measure(&mut self, case: TxnCase, options: &TxnBenchOptions) -> Result<TxnRunStats> {
        self.last_first_id += ORDERS_PER_RUN;
        let broker = self.apache.as_ref().filter(|_| case.mode == PublishMode::Java).unwrap_or(&self.checkback);
        let command = self.service_command(case, broker, options)?;
        let relay = if case.mode == PublishMode::RelayProgram { Some(self.start_relay()?) } else { None };
        // SQLite has no process of its own.
        let database_pid = self.database.process_id().ok();
        let read_database_cpu = || database_pid.map(usage::cpu_with_children).transpose();
        let database_cpu_before = read_database_cpu()?;
        let ServiceRun { begin, end, mut orders } = run_service(command, broker).await?;
        let all_orders = orders.len() as f64;
        let window = begin.unix_micros..end.unix_micros;
        let seconds = (window.end - window.start) as f64 / 1e6;
        orders.retain(|order| window.contains(&order.commit_unix_micros));
        ensure!(!orders.is_empty(), "nothing was committed");
        let ids: Vec<_> = orders.iter().map(|order| order.id).collect();
        let has_messages = case.mode != PublishMode::NoMessage;
        let arrivals = if has_messages { broker.reader.take_arrivals(&ids).await? } else { HashMap::new() };
        // The next run's relay must not wait for this one's lease.
        if let Some(mut relay) = relay {
            relay.stop()?;
        }
        Box::pin(self.database.vacuum()).await?;
        let database_cpu = read_database_cpu()?.zip(database_cpu_before).map(|(after, before)| after - before);
        let delivered = arrivals.values().filter(|arrival| window.contains(*arrival)).count().min(orders.len());
        let deliveries_ms: Vec<_> =
            orders.iter().filter_map(|order| Some(order.delivery_ms(*arrivals.get(&order.id)?))).collect();
        let transactions_ms: Vec<_> =
            orders.iter().filter_map(|order| order.transaction_micros).map(|micros| micros as f64 / 1000.0).collect();
        let count = orders.len() as f64;
        Ok(TxnRunStats {
            rate: count / seconds,
            delivered_rate: delivered as f64 / seconds,
            transaction_p50_ms: median(transactions_ms),
            delivery_p50_ms: median(deliveries_ms.iter().copied()),
            delivery_p99_ms: percentile(deliveries_ms, 99.0),
            service_us: (end.service_cpu - begin.service_cpu).as_secs_f64() * 1e6 / count,
            broker_us: (end.broker_cpu - begin.broker_cpu).as_secs_f64() * 1e6 / count,
            database_us: database_cpu.map_or(f64::NAN, |cpu| cpu.as_secs_f64() * 1e6 / all_orders),
        })
    }

    fn start_relay(&self) -> Result<RelayProcess> {
        let name_servers = self.checkback.name_servers.as_str();
        let arguments = ["--create-tables", "--database", self.database.url.as_str(), "--namesrv", name_servers];
        let mut relay = RelayProcess::new(self.directory.path(), &arguments)?;
        relay.start()?;
        Ok(relay)
    }

    fn service_command(&self, case: TxnCase, broker: &DeployedBroker, options: &TxnBenchOptions) -> Result<Command> {
        let rate = match case.workload {
            Workload::FixedRate | Workload::SlowStatements => options.rate,
            Workload::FullLoad | Workload::LargeBodies | Workload::ManyAccounts | Workload::HotAccount => 0,
        };
        let warmup = if case.mode == PublishMode::Java { options.java_warmup } else { options.warmup };
        let arguments = [
            ("mode", argument_value(&case.mode)),
            ("workload", argument_value(&case.workload)),
            ("database", self.database.url.clone()),
            ("name-servers", broker.name_servers.clone()),
            ("first-id", self.last_first_id.to_string()),
            ("workers", options.workers.to_string()),
            ("rate", rate.to_string()),
            ("warmup", warmup.to_string()),
            ("seconds", options.seconds.to_string()),
        ];
        let mut command = service_program(case.mode, self.directory.path())?;
        command.args(arguments.into_iter().flat_map(|(name, value)| [format!("--{name}"), value]));
        Ok(command)
    }
}

pub(crate) fn argument_value(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("no variant is skipped").get_name().to_owned()
}

fn service_program(mode: PublishMode, directory: &Path) -> Result<Command> {
    if mode == PublishMode::Java {
        let jar = workspace().join("target/bench-txn/bench-txn.jar");
        ensure!(jar.exists(), "{} is not there: `make bench ARGS=txn` builds it", jar.display());
        let mut command = jvm(directory);
        command.arg("-jar").arg(jar);
        return Ok(command);
    }
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("txn-service");
    Ok(command)
}

struct ServiceRun {
    begin: CpuSnapshot,
    end: CpuSnapshot,
    orders: Vec<CommittedOrder>,
}

struct CpuSnapshot {
    unix_micros: u64,
    service_cpu: Duration,
    broker_cpu: Duration,
}

/// Runs the service to its end.
async fn run_service(command: Command, broker: &DeployedBroker) -> Result<ServiceRun> {
    let mut child = tokio::process::Command::from(command).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let pid = child.id().context("the service has ended")?;
    let snapshot = |unix_micros| {
        let service_cpu = usage::cpu(&[pid])?;
        anyhow::Ok(CpuSnapshot { unix_micros, service_cpu, broker_cpu: usage::cpu(&[broker.process_id()?])? })
    };
    let mut lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
    let mut begin = None;
    let mut end = None;
    let mut orders = Vec::new();
    while let Some(line) = lines.next_line().await? {
        let mut words = line.split(' ');
        let (Some(word), Some(Ok(micros))) = (words.next(), words.next().map(str::parse::<u64>)) else { continue };
        match word {
            "begin" => begin = Some(snapshot(micros)?),
            "end" => end = Some(snapshot(micros)?),
            _ => orders.extend(CommittedOrder::parse(&line)),
        }
    }
    let status = child.wait().await?;
    ensure!(status.success(), "the service ended with {status}");
    let (begin, end) = begin.zip(end).context("the service was not measured")?;
    Ok(ServiceRun { begin, end, orders })
}
