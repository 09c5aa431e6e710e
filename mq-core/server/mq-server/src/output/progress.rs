//! Shows on stderr how far a long command is: a bar at a terminal, and a line for each tenth in a log.

use std::io::{IsTerminal, Write};

use super::note;

/// With its numbers, the bar fits the narrowest terminal.
const BAR_CHARS: u64 = 16;
const LOG_LINES: u64 = 10;
/// Moves to the start of the line, and erases it.
const ERASE_LINE: &str = "\r\x1b[K";

/// Dropping it erases the bar.
pub(crate) struct ProgressBar {
    total: u64,
    logged_lines: u64,
    is_terminal: bool,
}

impl ProgressBar {
    pub(crate) fn new(total: u64) -> Self {
        Self { total: total.max(1), logged_lines: 0, is_terminal: std::io::stderr().is_terminal() }
    }

    pub(crate) fn show(&mut self, done: u64) {
        let total = self.total;
        let done = done.min(total);
        let filled = "#".repeat((done * BAR_CHARS / total) as usize);
        let line = format!("[{filled:-<width$}] {done} of {total}", width = BAR_CHARS as usize);
        let due_lines = done * LOG_LINES / total;
        if self.is_terminal {
            let _ = write!(std::io::stderr(), "{ERASE_LINE}{line}");
        } else if due_lines > self.logged_lines {
            self.logged_lines = due_lines;
            note(line);
        }
    }
}

impl Drop for ProgressBar {
    fn drop(&mut self) {
        if self.is_terminal {
            let _ = write!(std::io::stderr(), "{ERASE_LINE}");
        }
    }
}
