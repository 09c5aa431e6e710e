//! The benchmarks beside `mq bench`: what an optimisation or a release is judged by. It starts `mq up` itself, and Apache's
//! broker for `apache`.

mod apache;
mod builds;
mod cluster;
mod console;
mod flood;
mod floor;
mod half_messages;
mod idle;
mod languages;
mod scenarios;
mod security;
mod servers;
mod suite;
mod tier;
mod timers;
mod topics;
mod txn;

use std::fmt::Display;
use std::io::Write as _;

use anyhow::Result;
use clap::{Args, Subcommand};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::Serialize;

#[derive(Args)]
pub(crate) struct BenchOptions {
    #[command(subcommand)]
    scenario: BenchSubcommand,
    /// Prints the results as JSON.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Subcommand)]
#[expect(clippy::large_enum_variant, reason = "one value exists, for the life of the program")]
enum BenchSubcommand {
    /// Runs every scenario of `mq bench` on `mq up` with SYNC_FLUSH and with ASYNC_FLUSH, and sends to the floor.
    Suite(suite::SuiteOptions),
    /// Measures Apache RocketMQ 5.5 and ours in turn, and prints the table of goals.
    Apache(apache::CompareApacheOptions),
    /// Measures the CPU time of a send, a pull and a transaction, in turn with another build of `mq`.
    Builds(builds::CompareBuildsOptions),
    /// Measures a service's transactions end to end: the SDK beside no message, outbox tables and the Java client, with its goals.
    Txn(txn::TxnBenchOptions),
    /// Runs the service that `txn` measures.
    #[command(hide = true)]
    TxnService(txn::service::TxnServiceBenchOptions),
    /// Measures a Spring service with our starter, checker and broker beside the official producer on Apache's, with its goals.
    Languages(languages::LanguagesBenchOptions),
    /// Measures a master with its slave and a group of three replicas beside Apache's, and prints the table of goals.
    Cluster(cluster::ClusterBenchOptions),
    /// Measures 10,000 topics: their creation, sends, a start after `kill -9` and a failover, and prints the table of goals.
    Topics(topics::TopicsBenchOptions),
    /// Measures the archive on a real S3 server: sends, reads, `mq explain`, a restore and memory, and prints the table of goals.
    Tier(tier::TierBenchOptions),
    /// Measures the console's lists beside RocketMQ Dashboard's calls, and its memory, and prints the table of goals.
    Console(console::ConsoleBenchOptions),
    /// Measures sends with TLS and signatures: beside Apache's, beside ours without, and while strangers try wrong signatures.
    Security(security::SecurityBenchOptions),
    /// Sends at a fixed rate without waiting for responses, such as more than the broker can take.
    Flood(flood::FloodOptions),
    /// Opens connections that register a producer and then stay silent, and measures the memory of each.
    Idle(idle::IdleConnectionsBenchOptions),
    /// Starts `mq up` with messages for a later time, and measures memory and CPU while they wait, and a restart.
    Timers(timers::TimerBenchOptions),
    /// Starts `mq up` with half messages that nobody ends, and measures memory and CPU, and a start after `kill -9`.
    HalfMessages(half_messages::HalfMessageBenchOptions),
    /// Acknowledges sends without storing anything: the cost of sockets alone, which no broker on this machine can
    /// beat.
    Floor(floor::BaselineServerOptions),
}

pub(crate) fn run(options: BenchOptions) -> Result<()> {
    raise_descriptor_limit();
    let BenchOptions { scenario, json } = options;
    match scenario {
        BenchSubcommand::Suite(options) => {
            let suite = suite::suite(&options)?;
            print(&suite, json)?;
            suite.check()
        }
        BenchSubcommand::Apache(options) => apache::compare(&options),
        BenchSubcommand::Builds(options) => builds::compare(&options),
        BenchSubcommand::Txn(options) => txn::compare(&options),
        BenchSubcommand::TxnService(options) => txn::service::run(&options),
        BenchSubcommand::Languages(options) => languages::compare(&options),
        BenchSubcommand::Cluster(options) => cluster::compare(&options),
        BenchSubcommand::Topics(options) => topics::compare(&options),
        BenchSubcommand::Tier(options) => tier::compare(&options),
        BenchSubcommand::Console(options) => mq_bench::block_on(console::measure(&options)),
        BenchSubcommand::Security(options) => security::compare(&options),
        BenchSubcommand::Flood(options) => {
            let report = mq_bench::block_on(flood::flood(&options))?;
            print(&report, json)?;
            report.check()
        }
        BenchSubcommand::Idle(options) => print(&mq_bench::block_on(idle::idle(&options))?, json),
        BenchSubcommand::Timers(options) => print(&mq_bench::block_on(timers::timers(&options))?, json),
        BenchSubcommand::HalfMessages(options) => {
            print(&mq_bench::block_on(half_messages::half_messages(&options))?, json)
        }
        BenchSubcommand::Floor(options) => mq_bench::block_on(floor::serve(&options)),
    }
}

fn print(stats: &(impl Display + Serialize), json: bool) -> Result<()> {
    let text = if json { serde_json::to_string(stats)? } else { stats.to_string() };
    writeln!(std::io::stdout(), "{text}")?;
    Ok(())
}

/// `idle` opens thousands of connections, and most shells start a process with 1,024 descriptors. If this call fails,
/// `idle` reports the lack of descriptors.
fn raise_descriptor_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
}
