//! The binary `shop-lab`: reads the command line and runs the command until it ends or a signal arrives.
// The futures of the commands are nested more deeply than the default allows.
#![recursion_limit = "256"]

use std::process::ExitCode;

use shop_lab::config::{Cli, Command};
use shop_lab::{bench, soak};
use shop_platform::process;

/// The load shares its processors with the services that it measures, so it uses the faster allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[tokio::main]
async fn main() -> ExitCode {
    run().await.unwrap_or_else(|error| process::fail(&error))
}

/// A panic unwinds here, so that the command removes its temporary files and stops its servers.
async fn run() -> anyhow::Result<ExitCode> {
    let cli: Cli = process::parse_arguments();
    process::start(&cli.log);
    mq_testkit::programs::allow_all();
    let shutdown = process::shutdown_on_signals()?;
    match cli.command {
        Command::Soak(args) => soak::command::execute(args, shutdown).await,
        Command::Bench(args) => Box::pin(bench::run(args, shutdown)).await,
    }
}
