//! The benchmarks behind docs/reference/performance.md. Unlike `mq bench`, each starts the servers that it measures.

mod apache;
mod builds;
mod cluster;
mod languages;
mod scenarios;
mod servers;
mod txn;

use anyhow::Result;
use clap::{Args, Subcommand};

#[derive(Args)]
pub(crate) struct BenchOptions {
    #[command(subcommand)]
    scenario: BenchSubcommand,
}

#[derive(Subcommand)]
enum BenchSubcommand {
    /// Measures Apache RocketMQ 5.5 and ours in turn.
    Apache(apache::CompareApacheOptions),
    /// Measures the CPU time of sends, reads and transactions on both protocols, in turn with another build of `mq`.
    Builds(builds::CompareBuildsOptions),
    /// Measures a service's transactions end to end: the SDK beside no message, outbox tables and the Java client.
    // The ARGS of `make bench-order` may repeat its options.
    #[command(args_override_self = true)]
    Txn(txn::TxnBenchOptions),
    /// Runs the service that `txn` measures.
    #[command(hide = true)]
    TxnService(txn::service::TxnServiceBenchOptions),
    /// Measures a Spring service with our starter, checker and broker beside the official producer on Apache's, with its goals.
    Languages(languages::LanguagesBenchOptions),
    /// Measures the sends and the failover of three replicas, beside Apache's.
    Cluster(cluster::ClusterBenchOptions),
}

pub(crate) fn run(options: BenchOptions) -> Result<()> {
    match options.scenario {
        BenchSubcommand::Apache(options) => apache::compare(&options),
        BenchSubcommand::Builds(options) => builds::compare(&options),
        BenchSubcommand::Txn(options) => txn::compare(&options),
        BenchSubcommand::TxnService(options) => txn::service::run(&options),
        BenchSubcommand::Languages(options) => languages::compare(&options),
        BenchSubcommand::Cluster(options) => cluster::compare(&options),
    }
}
