//! The load that the benchmarks put on a broker: the scenarios of `mq bench` with the lab's usual options.

use std::net::SocketAddr;

use anyhow::Result;
use clap::ValueEnum;
use mq_bench::options::{
    BacklogOptions, LatencyOptions, LoadOptions, PopOptions, PullOptions, RunLength, Scenario, SendOptions,
    TargetOptions, TxnOptions,
};
use mq_bench::report::BenchmarkReport;
use mq_client::SecurityOptions;

use super::servers::BenchmarkServer;

pub(crate) const LOAD: LoadOptions = LoadOptions { connections: 4, in_flight: 64, size: 256 };
/// Many services that each wait for their response. The broker cannot batch the requests of one read.
const MANY_CONNECTIONS: LoadOptions = LoadOptions { connections: 256, in_flight: 1, ..LOAD };
/// The messages of one pull or pop.
pub(crate) const READ_BATCH: i32 = 32;

/// What the benchmarks compare between two brokers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Send,
    BatchSend,
    Transaction,
    TransactionOnManyConnections,
    /// Reads what `Send` has written.
    Pull,
    /// Reads what `Send` has written, and acknowledges it.
    Pop,
    /// Sends 1,000 messages a second to a waiting consumer.
    Latency,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Protocol {
    Remoting,
    Grpc,
}

impl Operation {
    pub(crate) fn label(self, protocol: Protocol) -> String {
        let operation = match self {
            Self::Send => "send",
            Self::BatchSend => "message in batches of 64",
            Self::Transaction => "transaction",
            Self::TransactionOnManyConnections => "transaction on 256 connections",
            Self::Pull => "pulled message",
            Self::Pop => "received and acknowledged message",
            Self::Latency => "send to receive at 1,000/s",
        };
        match protocol {
            Protocol::Remoting => format!("remoting {operation}"),
            Protocol::Grpc => format!("gRPC {operation}"),
        }
    }

    /// Runs on this thread, and treats rejected requests as [`run`] does.
    pub(crate) fn run(
        self,
        server: &impl BenchmarkServer,
        protocol: Protocol,
        run_length: RunLength,
    ) -> Result<BenchmarkReport> {
        let target = server.target(match self {
            Self::Send | Self::Pull | Self::Pop => "bench-send",
            Self::BatchSend => "bench-batch",
            Self::Transaction | Self::TransactionOnManyConnections => "bench-txn",
            Self::Latency => "bench-latency",
        })?;
        let scenario = self.scenario(target, run_length);
        match protocol {
            Protocol::Remoting => run(&scenario),
            Protocol::Grpc => run_grpc(&scenario, server.grpc_address()?),
        }
    }

    pub(crate) fn scenario(self, target: TargetOptions, run_length: RunLength) -> Scenario {
        match self {
            Self::Send => send(target, LOAD, 1, run_length),
            Self::BatchSend => send(target, LOAD, 64, run_length),
            Self::Transaction => Scenario::Txn(TxnOptions { target, load: LOAD, rollback: 0.0, run_length }),
            Self::TransactionOnManyConnections => {
                Scenario::Txn(TxnOptions { target, load: MANY_CONNECTIONS, rollback: 0.0, run_length })
            }
            Self::Pull => Scenario::Pull(PullOptions { backlog: backlog(target, &run_length), batch: READ_BATCH }),
            // Deleting the groups would add to the CPU time that some callers measure.
            Self::Pop => Scenario::Pop(PopOptions {
                backlog: backlog(target, &run_length),
                batch: READ_BATCH,
                keep_groups: true,
            }),
            Self::Latency => Scenario::Latency(LatencyOptions { target, rate: 1_000, size: LOAD.size, run_length }),
        }
    }
}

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

fn backlog(target: TargetOptions, run_length: &RunLength) -> BacklogOptions {
    BacklogOptions { target, seconds: run_length.seconds, count: run_length.count }
}

/// Runs a scenario on this thread. Rejected requests are no error, because a busy broker may reject some.
pub(crate) fn run(scenario: &Scenario) -> Result<BenchmarkReport> {
    mq_bench::block_on(scenario.run()).inspect(print_rejections)
}

pub(crate) fn run_grpc(scenario: &Scenario, address: SocketAddr) -> Result<BenchmarkReport> {
    mq_bench::block_on(scenario.run_grpc(Some(&address.to_string()))).inspect(print_rejections)
}

fn print_rejections(report: &BenchmarkReport) {
    if let Err(error) = report.check() {
        eprintln!("not counted: {error}");
    }
}
