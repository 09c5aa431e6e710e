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
mod security;
mod servers;
mod settings;
mod store;

use std::pin::Pin;

use anyhow::{Context, Result};

pub use arguments::Arguments;
use arguments::Command;

/// Runs until the work is done or a signal asks to stop.
pub fn run(arguments: Arguments) -> Result<()> {
    if arguments.end_with_parent {
        nodes::end_with_parent();
    }
    if matches!(arguments.command, Command::Namesrv(_) | Command::Broker(_) | Command::Up(_) | Command::Console(_)) {
        banner::use_log_format();
    }
    match arguments.command {
        Command::Namesrv(options) => block_on(servers::name_server(&options)),
        Command::Broker(options) => block_on(servers::broker(&options)),
        Command::Up(options) => block_on(nodes::up(&options)),
        Command::Admin(options) => block_on(admin::run(&options)),
        Command::User(command) => block_on(admin::user(&command)),
        Command::Acl(command) => block_on(admin::acl(&command)),
        Command::Cert(command) => cert::run(&command),
        Command::Completions { shell } => manual::print_completions(shell),
        Command::Manpages { directory } => manual::write_man_pages(&directory),
        Command::Explain(options) => block_on(admin::explain(&options)),
        Command::CrashTest(options) => block_on(crash_test::run(&options)),
        Command::Console(options) => block_on(console::run(&options)),
        Command::Probe(options) => block_on(probe::run(&options)),
        Command::Doctor(options) => doctor::run(&options),
        Command::Cluster(command) => cluster::run(&command),
        Command::Store(command) => store::run(&command),
        Command::Tier(command) => block_on(admin::tier(&command)),
        Command::Bench(options) => bench::run(&options),
    }
}

fn block_on<T>(part: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().enable_all().build().context("cannot start the runtime")?;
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
