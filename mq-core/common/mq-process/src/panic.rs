//! Ends the process when a background task or thread panics.
//!
//! By default a panic ends only its own task. The process would pass its health checks while it no longer checks back,
//! flushes or consumes. A service manager restarts a process that exits, and recovery handles that like any crash.
//!
//! - A program calls [`exit_on_panic`], which covers all its tasks and threads, also those of other crates.
//! - A library never exits. It runs its background tasks in a [`Supervisor`](crate::Supervisor), which fails its handle.
//! - One bad request or message must not take a server down. Code that handles one runs in [`catch`] or [`catch_async`].

use std::cell::Cell;
use std::future::poll_fn;
use std::io::Write;
use std::panic::{self, AssertUnwindSafe};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Poll;

/// The exit status after a panic. Rust uses the same one for a panic of the main thread.
pub const EXIT_STATUS: i32 = 101;

/// Writes the last line of a process that a panic ends, if the log has a format of its own.
pub(crate) static ERROR_PRINTER: OnceLock<fn(&str)> = OnceLock::new();

thread_local! {
    /// True while this thread runs inside [`catch`].
    static IS_CAUGHT: Cell<bool> = const { Cell::new(false) };
}

/// A panic was caught. The panic hook has printed its message and location.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PanicError;

impl std::fmt::Display for PanicError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("the task panicked; see the log")
    }
}

impl std::error::Error for PanicError {}

/// Keeps [`exit_on_panic`] in effect until it is dropped.
#[must_use = "panics end the process only while the guard lives"]
pub struct ExitOnPanicGuard(Arc<AtomicBool>);

impl Drop for ExitOnPanicGuard {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// Makes every panic outside of [`catch`] end the process with [`EXIT_STATUS`].
///
/// Drop the guard before the async runtime. Tasks may panic while a runtime shuts down, and that must not change the
/// exit status.
pub fn exit_on_panic() -> ExitOnPanicGuard {
    let is_armed = Arc::new(AtomicBool::new(true));
    let guard = ExitOnPanicGuard(is_armed.clone());
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        print(info);
        if is_armed.load(Ordering::Relaxed) && !IS_CAUGHT.get() {
            exit();
        }
    }));
    guard
}

/// Runs `work`. A panic becomes an error, and does not end the process.
pub fn catch<T>(work: impl FnOnce() -> T) -> Result<T, PanicError> {
    let was_caught = IS_CAUGHT.replace(true);
    let result = panic::catch_unwind(AssertUnwindSafe(work));
    IS_CAUGHT.set(was_caught);
    result.map_err(|_| PanicError)
}

/// Polls `work` inside [`catch`]. Tasks that it spawns are not covered.
pub fn catch_async<F: Future>(work: F) -> impl Future<Output = Result<F::Output, PanicError>> {
    let mut work = Box::pin(work);
    poll_fn(move |context| match catch(|| work.as_mut().poll(context)) {
        Ok(polled) => polled.map(Ok),
        Err(error) => Poll::Ready(Err(error)),
    })
}

#[allow(clippy::disallowed_methods, reason = "the program has called `exit_on_panic`")]
fn exit() -> ! {
    let message = "a task or thread panicked, so the process exits; restart it, and report this bug";
    // The logger is bypassed, because the panic may have come from it.
    if let Some(print) = ERROR_PRINTER.get() {
        print(message);
    } else {
        let _ = writeln!(std::io::stderr(), "error: {message}");
    }
    std::process::exit(EXIT_STATUS)
}
