//! The load that the benchmarks put on a broker: the scenarios of `mq bench` with the lab's usual options.

use std::net::SocketAddr;

use anyhow::Result;
use mq_bench::options::{
    BacklogOptions, LoadOptions, PopOptions, PullOptions, RunLength, Scenario, SendOptions, TargetOptions, TxnOptions,
};
use mq_bench::report::BenchmarkReport;
use mq_client::SecurityOptions;

pub(crate) const LOAD: LoadOptions = LoadOptions { connections: 4, in_flight: 64, size: 256 };
/// The messages of one pull or pop.
const READ_BATCH: i32 = 32;

/// A report has the CPU time and the memory of `processes`.
pub(crate) fn target(broker: SocketAddr, processes: &[u32], topic: &str) -> TargetOptions {
    TargetOptions {
        addr: broker.to_string(),
        namesrv: None,
        topic: topic.into(),
        queues: 4,
        pid: processes.into(),
        security: SecurityOptions::default(),
    }
}

pub(crate) fn timed(seconds: f64, warmup: f64) -> RunLength {
    RunLength { seconds: Some(seconds), count: None, warmup: Some(warmup) }
}

pub(crate) fn counted(messages: u64) -> RunLength {
    RunLength { seconds: None, count: Some(messages), warmup: Some(0.0) }
}

pub(crate) fn send(target: TargetOptions, load: LoadOptions, batch: u32, run_length: RunLength) -> Scenario {
    Scenario::Send(SendOptions { target, load, batch, topics: 1, random_bodies: false, run_length })
}

pub(crate) fn txn(target: TargetOptions, load: LoadOptions, run_length: RunLength) -> Scenario {
    Scenario::Txn(TxnOptions { target, load, rollback: 0.0, run_length })
}

pub(crate) fn pull(target: TargetOptions, run_length: &RunLength) -> Scenario {
    Scenario::Pull(PullOptions { backlog: backlog(target, run_length), batch: READ_BATCH })
}

pub(crate) fn pop(target: TargetOptions, run_length: &RunLength) -> Scenario {
    Scenario::Pop(PopOptions { backlog: backlog(target, run_length), batch: READ_BATCH })
}

fn backlog(target: TargetOptions, run_length: &RunLength) -> BacklogOptions {
    BacklogOptions { target, seconds: run_length.seconds, count: run_length.count }
}

/// Runs a scenario on this thread. Rejected requests are no error, because a busy broker may reject some.
pub(crate) fn run(scenario: &Scenario) -> Result<BenchmarkReport> {
    mq_bench::block_on(scenario.run()).inspect(print_rejections)
}

/// Runs a scenario through gRPC, and treats rejected requests as [`run`] does.
pub(crate) fn run_grpc(scenario: &Scenario, address: SocketAddr) -> Result<BenchmarkReport> {
    mq_bench::block_on(scenario.run_grpc(Some(&address.to_string()))).inspect(print_rejections)
}

fn print_rejections(report: &BenchmarkReport) {
    if let Err(error) = report.check() {
        eprintln!("not counted: {error}");
    }
}
