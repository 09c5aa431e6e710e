//! The common start of all processes of the shop: arguments, logging, the limit of file descriptors, failpoints from
//! the environment, and a clean stop on signals.

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use clap::error::{ContextKind, ContextValue, ErrorKind};
pub use mq_process::log::LogOptions;
use tokio_util::sync::CancellationToken;

use crate::database;

/// More descriptors than any process of the shop needs for its connections. Most shells and service managers start a
/// process with 1,024 and allow it to raise the limit. Child processes inherit the limit, and some allocate a table of
/// that size.
const MAX_DESCRIPTORS: u64 = 1 << 16;

/// The delay before a service starts again.
const RESTART_DELAY: Duration = Duration::from_millis(500);

const LINE_BREAK: [char; 2] = ['\r', '\n'];

/// Parses the command line and the environment, or exits like [`Parser::parse`]. Neither the help nor an error repeats a
/// value, because it may be a secret or a URL with a password.
pub fn parse_arguments<T: Parser>() -> T {
    let matches = prepare_variables(T::command()).try_get_matches();
    matches.and_then(|matches| T::from_arg_matches(&matches)).unwrap_or_else(|mut error| {
        if error.kind() == ErrorKind::ValueValidation {
            error.insert(ContextKind::InvalidValue, ContextValue::String("…".to_owned()));
        }
        mq_process::log::exit_with_usage(&error)
    })
}

fn prepare_variables(command: clap::Command) -> clap::Command {
    command.mut_args(|argument| without_line_break(argument.hide_env_values(true))).mut_subcommands(prepare_variables)
}

/// Ignores the line break of a variable that holds a whole file, such as a Secret of Kubernetes. clap cannot change the value of a
/// variable, so the rest of it becomes the argument's hidden default.
fn without_line_break(argument: clap::Arg) -> clap::Arg {
    let value = argument.get_env().and_then(|name| std::env::var(name).ok());
    let Some(value) = value.filter(|value| value.ends_with(LINE_BREAK)) else { return argument };
    let value = value.trim_end_matches(LINE_BREAK).to_owned();
    argument.env(None::<&'static str>).required(false).default_value(value).hide_default_value(true)
}

/// Prints the error that ends a program, and returns the exit status.
pub fn fail(error: &anyhow::Error) -> ExitCode {
    mq_process::log::print_error(&format!("{error:#}"));
    ExitCode::FAILURE
}

/// Logs to standard error, and raises the limit of open files.
pub fn start(log: &LogOptions) {
    log.init();
    if let Err(error) = rlimit::increase_nofile_limit(MAX_DESCRIPTORS) {
        tracing::warn!(%error, "the limit of open files could not be raised");
    }
}

/// Returns a token that the first SIGTERM, SIGINT or SIGHUP (a closed terminal) cancels.
pub fn shutdown_on_signals() -> std::io::Result<CancellationToken> {
    mq_net::shutdown_on_signals(mq_net::SignalPolicy::AlwaysFinishShutdown)
}

/// Runs a service until it ends, and starts it again if its database was unavailable or read-only. `run` gets a token that is
/// cancelled at shutdown, and also when that attempt has failed.
pub async fn retry_while_database_unavailable(
    shutdown: &CancellationToken,
    run: impl AsyncFn(CancellationToken) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    loop {
        let attempt = shutdown.child_token();
        let result = run(attempt.clone()).await;
        attempt.cancel();
        match result {
            Err(error) if database::is_unavailable(&error) || database::is_read_only(&error) => {
                tracing::warn!("the database is unavailable; starting the service again: {error}");
            }
            result => return result,
        }
        if shutdown.run_until_cancelled(tokio::time::sleep(RESTART_DELAY)).await.is_none() {
            return Ok(());
        }
    }
}
