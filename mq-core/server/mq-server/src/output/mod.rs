//! What `mq` prints: a command's result for people or for programs, single lines, and errors.

mod error;
mod layout;
mod lines;
mod progress;
mod table;
pub(crate) mod timeline;
pub(crate) mod timestamp;

use comfy_table::Table;
pub(crate) use mq_process::printable;

pub use error::format_error;
pub(crate) use lines::{note, print_line, reserve_stdout, use_log_format};
pub(crate) use progress::ProgressBar;
pub(crate) use table::OutputTable;

/// The width when the output goes to a pipe or a file.
const DEFAULT_WIDTH: usize = 120;
/// A smaller terminal gets lines of this width, because nothing readable fits into less.
const MIN_WIDTH: usize = 40;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OutputFormat {
    Table,
    Json,
}

/// The width of lines for people: `$COLUMNS`, or else that of the terminal.
pub(crate) fn width() -> usize {
    let wanted = std::env::var("COLUMNS").ok().and_then(|columns| columns.parse().ok());
    let terminal = || Table::new().width().map(usize::from);
    wanted.or_else(terminal).unwrap_or(DEFAULT_WIDTH).max(MIN_WIDTH)
}
