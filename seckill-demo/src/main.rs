//! The binary `seckill-demo`: reads the command line and runs the command until a signal.
// The futures of the commands are nested more deeply than the default allows.
#![recursion_limit = "256"]

use std::io::{Write, stdin, stdout};
use std::process::ExitCode;

use anyhow::Context;
use flash_sale::admission::proofs;
use seckill_demo::config::{Cli, Command};
use seckill_demo::replay::rivals;
use seckill_demo::{faults, replay, stack};
use shop_platform::{health_check, process};

#[tokio::main]
async fn main() -> ExitCode {
    run().await.unwrap_or_else(|error| process::fail(&error))
}

async fn run() -> anyhow::Result<ExitCode> {
    let cli: Cli = process::parse_arguments();
    match cli.command {
        // The replay kills brokers on purpose, so its clients' warnings are noise.
        Command::Replay(_) => cli.log.init_errors_only(),
        _ => process::start(&cli.log),
    }
    // The other commands unwind, so that they remove their temporary files and servers.
    let is_service = matches!(
        cli.command,
        Command::Up(_) | Command::Simulator(_) | Command::RivalOrders(_) | Command::RivalRedPackets(_)
    );
    let _guard = is_service.then(mq_process::exit_on_panic);
    let shutdown = process::shutdown_on_signals()?;
    match cli.command {
        Command::Solve => solve()?,
        Command::Up(args) => return Box::pin(stack::command::run(args, shutdown)).await,
        Command::Fault(args) => return faults::command::run(args).await,
        Command::Prepare(what) => stack::prepare::run(what).await?,
        Command::Walk(args) => return stack::command::walk_running(args).await,
        Command::Replay(args) => return replay::command::run(args, shutdown).await,
        Command::Simulator(simulator) => Box::pin(simulator.run(shutdown)).await?,
        Command::Ready(args) => health_check::check(args.listen).await?,
        Command::RivalOrders(args) => Box::pin(rivals::orders(args, shutdown)).await?,
        Command::RivalRedPackets(args) => Box::pin(rivals::red_packets(args, shutdown)).await?,
    }
    Ok(ExitCode::SUCCESS)
}

fn solve() -> anyhow::Result<()> {
    let challenge = serde_json::from_reader(stdin()).context("standard input has no ALTCHA challenge")?;
    let proof = proofs::solve(challenge).context("the challenge is malformed, or too hard for this machine")?;
    Ok(writeln!(stdout(), "{proof}")?)
}
