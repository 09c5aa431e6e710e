//! Turns the signals that stop a program into the token on which its servers shut down.

use std::io;

use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// The status that a shell reports for a process that SIGINT ended.
const INTERRUPTED: i32 = 130;

/// How a program treats signals besides the first SIGTERM or SIGINT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignalPolicy {
    /// A second signal ends the process at once. SIGHUP is not handled, so that `nohup` works.
    ExitOnSecondSignal,
    /// SIGHUP, which a closed terminal sends, also begins the shutdown. Further signals are ignored, so that the program
    /// can stop its child processes.
    AlwaysFinishShutdown,
}

/// Returns a token that the first SIGTERM or SIGINT cancels.
///
/// # Errors
///
/// Fails if a signal handler cannot be installed.
pub fn shutdown_on_signals(policy: SignalPolicy) -> io::Result<CancellationToken> {
    let mut kinds = vec![SignalKind::terminate(), SignalKind::interrupt()];
    if policy == SignalPolicy::AlwaysFinishShutdown {
        kinds.push(SignalKind::hangup());
    }
    let shutdown = CancellationToken::new();
    for kind in kinds {
        let mut signals = signal(kind).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot handle signal {}: {error}", kind.as_raw_value()))
        })?;
        let shutdown = shutdown.clone();
        tokio::spawn(async move {
            while signals.recv().await.is_some() {
                on_signal(policy, &shutdown);
            }
        });
    }
    Ok(shutdown)
}

#[allow(clippy::disallowed_methods, reason = "the program has chosen `ExitOnSecondSignal`")]
fn on_signal(policy: SignalPolicy, shutdown: &CancellationToken) {
    let is_first = !shutdown.is_cancelled();
    // Cancelled before the log line, because writing to a closed terminal may fail or block.
    shutdown.cancel();
    match (policy, is_first) {
        (SignalPolicy::ExitOnSecondSignal, true) => {
            tracing::info!("stopping; a second signal ends the process at once")
        }
        (SignalPolicy::ExitOnSecondSignal, false) => std::process::exit(INTERRUPTED),
        (SignalPolicy::AlwaysFinishShutdown, true) => tracing::info!("stopping"),
        (SignalPolicy::AlwaysFinishShutdown, false) => {}
    }
}
