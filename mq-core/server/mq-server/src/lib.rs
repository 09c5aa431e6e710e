//! The program `mq`. It parses arguments, loads the configuration, starts the servers and stops them in order.

mod admin;
mod arguments;
mod banner;
mod bench;
mod broker_ports;
mod cert;
mod cluster;
mod console;
mod crash_test;
mod credentials;
mod dns;
mod doctor;
mod endpoint;
mod environment;
mod listen;
mod manual;
mod metrics;
mod name_server_metrics;
mod nodes;
mod output;
mod probe;
mod relay;
mod security;
mod servers;
mod settings;
mod store;

use std::pin::Pin;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use tokio::runtime::Builder;

use admin::OutputTable;
pub use arguments::Arguments;
use arguments::Command;
use output::OutputFormat;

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
        banner::use_log_format();
    }
    if matches!(arguments.command, Command::Completions { .. } | Command::Manpages { .. } | Command::Probe(_)) {
        ensure!(!arguments.json, "this command prints no data, so it does not take --json");
    }
    if arguments.json {
        banner::reserve_stdout();
    }
    let output = if arguments.json { OutputFormat::Json } else { OutputFormat::Table };
    let Some(table) = execute(arguments.command, output)? else { return Ok(ExitCode::SUCCESS) };
    table.print(output)?;
    table.outcome()?;
    Ok(table.exit_code())
}

/// Returns the result that is left to print.
fn execute(command: Command, output: OutputFormat) -> Result<Option<OutputTable>> {
    let printed = |result: Result<()>| result.map(|()| None);
    match command {
        Command::Acl(command) => block_on(admin::acl(&command)).map(Some),
        Command::Cert(command) => cert::run(&command).map(Some),
        Command::CrashTest(options) => block_on(crash_test::run(&options)).map(Some),
        Command::Doctor(options) => doctor::run(&options).map(Some),
        Command::Cluster(command) => cluster::run(&command).map(Some),
        Command::Store(command) => store::run(&command).map(Some),
        Command::Tier(command) => block_on(admin::tier(&command)).map(Some),
        Command::Bench(options) => bench::run(&options).map(Some),
        Command::Explain(options) => block_on(admin::explain(&options)).map(Some),
        Command::Outbox(command) => block_on(admin::outbox(&command)).map(Some),
        // These commands print by themselves. For example, `--watch` prints many results.
        Command::Admin(options) => printed(block_on(admin::run(&options, output))),
        Command::User(command) => printed(block_on(admin::user(&command, output))),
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

fn block_on<T>(part: impl Future<Output = Result<T>>) -> Result<T> {
    block_on_runtime(Builder::new_multi_thread(), part)
}

fn block_on_runtime<T>(mut builder: Builder, part: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = builder.enable_all().build().context("cannot start the runtime")?;
    let _guard = mq_process::exit_on_panic();
    // Boxed, so that the commands share one copy of the runtime's code.
    let part: Pin<Box<dyn Future<Output = Result<T>> + '_>> = Box::pin(part);
    runtime.block_on(part)
}

/// Writes an error and its causes in one line, and omits a cause that the text before it contains.
#[must_use]
pub fn format_error(error: &anyhow::Error) -> String {
    let mut text = error.to_string();
    for cause in error.chain().skip(1).map(ToString::to_string) {
        if !text.contains(&cause) {
            text.push_str(": ");
            text.push_str(&cause);
        }
    }
    text
}
