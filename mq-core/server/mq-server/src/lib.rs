//! The program `mq`. It parses arguments, loads the configuration, starts the servers and stops them in order.

mod arguments;
mod commands;
mod manual;
mod options;
mod output;
mod runtime;
mod serving;
mod store_directory;

use std::process::ExitCode;

use anyhow::{Result, ensure};
use tokio::runtime::Builder;

pub use arguments::Arguments;
use arguments::Command;
use commands::{admin, apply, bench, cert, cluster, crash_test, doctor, explain, outbox, probe, store, tier, users};
pub use output::format_error;
use output::{OutputFormat, OutputTable};
use runtime::{block_on, block_on_runtime};
use serving::{console, nodes, relay, servers};

/// Runs until the work is done or a signal asks to stop.
pub fn run(arguments: Arguments) -> Result<ExitCode> {
    if arguments.end_with_parent {
        nodes::end_with_parent();
    }
    if matches!(
        arguments.command,
        Command::Namesrv(_) | Command::Broker(_) | Command::Up(_) | Command::Console(_) | Command::Relay(_)
    ) {
        ensure!(!arguments.json, "a server has no result for --json: use `--log-format json` for a log in JSON");
        output::use_log_format();
    }
    if matches!(arguments.command, Command::Completions { .. } | Command::Manpages { .. } | Command::Probe(_)) {
        ensure!(!arguments.json, "this command prints no data, so it does not take --json");
    }
    if arguments.json {
        output::reserve_stdout();
    }
    let is_json = arguments.json || matches!(arguments.command, Command::Export(_));
    let output = if is_json { OutputFormat::Json } else { OutputFormat::Table };
    let Some(table) = execute(arguments.command, output)? else { return Ok(ExitCode::SUCCESS) };
    table.print(output)?;
    table.outcome()?;
    Ok(table.exit_code())
}

/// Returns the result that is left to print.
fn execute(command: Command, output: OutputFormat) -> Result<Option<OutputTable>> {
    let printed = |result: Result<()>| result.map(|()| None);
    match command {
        Command::Acl(command) => block_on(users::acl(&command)).map(Some),
        Command::Apply(options) => block_on(apply::run(&options)).map(Some),
        Command::Export(options) => block_on(apply::export(&options)).map(Some),
        Command::Cert(command) => cert::run(&command).map(Some),
        Command::CrashTest(options) => block_on(crash_test::run(&options)).map(Some),
        Command::Doctor(options) => doctor::run(&options).map(Some),
        Command::Cluster(command) => cluster::run(&command).map(Some),
        Command::Store(command) => store::run(&command).map(Some),
        Command::Tier(command) => block_on(tier::run(&command)).map(Some),
        Command::Bench(options) => bench::run(&options).map(Some),
        Command::Explain(options) => block_on(explain::run(&options)).map(Some),
        Command::Outbox(command) => block_on(outbox::run(&command)).map(Some),
        // These commands print by themselves. For example, `--watch` prints many results.
        Command::Admin(options) => printed(block_on(admin::run(&options, output))),
        Command::User(command) => printed(block_on(users::user(&command, output))),
        // These commands have no result.
        Command::Namesrv(options) => printed(block_on(servers::name_server(&options))),
        Command::Broker(options) => printed(block_on(servers::broker(&options))),
        Command::Up(options) => printed(block_on(nodes::up(&options))),
        // On one thread, all messages of a batch are encoded before the connection's writer runs, so they share one write.
        Command::Relay(options) => printed(block_on_runtime(Builder::new_current_thread(), relay::run(&options))),
        Command::Console(options) => printed(block_on(console::run(&options))),
        Command::Probe(options) => printed(block_on(probe::run(&options))),
        Command::Completions { shell } => printed(manual::print_completions(shell)),
        Command::Manpages { directory } => printed(manual::write_man_pages(&directory)),
    }
}
