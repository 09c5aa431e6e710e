//! The program `mq-lab`: soaks and fixtures that start their own servers. The Makefile's targets call it.

mod console_fixture;
mod replay_apache;
mod soak_cluster;

use anyhow::Result;
use clap::Parser;

#[derive(Parser)]
enum Command {
    /// Plays rounds of random faults on a replica group of real processes. It needs root.
    SoakCluster(soak_cluster::SoakOptions),
    /// Plays public tickets about transactions against Apache RocketMQ and this broker.
    ReplayApache(replay_apache::ReplayOptions),
    /// Runs what the console's browser tests look at, until its standard input ends.
    #[command(subcommand)]
    ConsoleFixture(console_fixture::ConsoleFixtureKind),
}

fn main() -> Result<()> {
    mq_testkit::programs::allow_all();
    match Command::parse() {
        Command::SoakCluster(options) => soak_cluster::run(&options),
        Command::ReplayApache(options) => replay_apache::run(&options),
        Command::ConsoleFixture(fixture) => console_fixture::run(fixture),
    }
}
