//! Prints lines for people: on stdout, on stderr beside a result in JSON, or in the format of a server's log.

use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};

use super::printable;

static IS_JSON: AtomicBool = AtomicBool::new(false);
static IS_STDOUT_RESERVED: AtomicBool = AtomicBool::new(false);

/// Makes stdout follow `--log-format`. Only servers call it, because the stdout of other commands is their result.
pub(crate) fn use_log_format() {
    IS_JSON.store(mq_process::log::is_json(), Ordering::Relaxed);
}

/// Sends all later lines to stderr, so that stdout has nothing but the result of `--json`.
pub(crate) fn reserve_stdout() {
    IS_STDOUT_RESERVED.store(true, Ordering::Relaxed);
}

/// Prints a line for people on stdout, or on stderr with `--json`. A closed stdout does not stop the program.
pub(crate) fn print_line(line: impl std::fmt::Display) {
    if IS_JSON.load(Ordering::Relaxed) {
        return mq_process::log::print_banner(&line.to_string());
    }
    let line = printable::lines(&line.to_string());
    if IS_STDOUT_RESERVED.load(Ordering::Relaxed) {
        let _ = writeln!(std::io::stderr(), "{line}");
        return;
    }
    let mut out = std::io::stdout().lock();
    let _ = writeln!(out, "{line}");
    let _ = out.flush();
}

/// Prints progress or a warning as one line on stderr, so that stdout has nothing but the result.
pub(crate) fn note(line: impl std::fmt::Display) {
    let _ = writeln!(std::io::stderr(), "{}", printable::line(&line.to_string()));
}
