//! The log of all programs: `--log-format` and `--log-level`, and the lines that bypass `tracing`.
//!
//! In the JSON format every line is one object, also a fatal error, a panic and a line of a child process.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{IsTerminal, Write};
use std::panic::PanicHookInfo;
use std::sync::OnceLock;

use clap::{Args, ValueEnum};
use serde_json::{Map, Value, json};
use tracing::Level;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::prelude::*;

use crate::printable;

const FORMAT_VARIABLE: &str = "MQ_LOG_FORMAT";
const LEVEL_VARIABLE: &str = "MQ_LOG_LEVEL";
const HELP_HEADING: &str = "Logging";
/// At the level TRACE, the spans of this target contain the database URL with its password.
const DATABASE_DRIVER_TARGET: &str = "sea_orm::driver";

/// The options that [`LogOptions::init`] has applied to this process.
static ACTIVE: OnceLock<LogOptions> = OnceLock::new();

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum LogFormat {
    Text,
    Json,
}

#[derive(Clone, Debug, Args)]
pub struct LogOptions {
    /// Log lines of text, or one JSON object per line.
    #[arg(long, global = true, env = FORMAT_VARIABLE, help_heading = HELP_HEADING)]
    #[arg(value_name = "FORMAT", value_enum, default_value = "text")]
    log_format: LogFormat,
    /// off, error, warn, info, debug or trace, also for single modules: `info,mq_store=debug` [default: RUST_LOG, else info].
    #[arg(long, global = true, env = LEVEL_VARIABLE, help_heading = HELP_HEADING)]
    #[arg(value_name = "LEVEL", value_parser = parse_levels)]
    log_level: Option<Targets>,
}

impl LogOptions {
    /// Sends this process's log to stderr. Call it once, and before [`crate::exit_on_panic`].
    pub fn init(&self) {
        self.init_with_default(Level::INFO);
    }

    /// Like [`Self::init`], but logs only warnings and errors unless a level is given.
    pub fn init_quiet(&self) {
        self.init_with_default(Level::WARN);
    }

    /// Like [`Self::init`], but logs only errors unless a level is given.
    pub fn init_errors_only(&self) {
        self.init_with_default(Level::ERROR);
    }

    fn init_with_default(&self, default: Level) {
        ACTIVE.get_or_init(|| self.clone());
        let wanted = self.log_level.clone().or_else(|| std::env::var("RUST_LOG").ok()?.parse().ok());
        let levels = restrict_libraries(wanted.unwrap_or_else(|| Targets::new().with_default(default)));
        let lines = tracing_subscriber::fmt().with_max_level(Level::TRACE).with_writer(std::io::stderr);
        // By default a failed write is reported with `eprintln!`, which panics if stderr is closed or its disk is full.
        let lines = lines.log_internal_errors(false);
        match self.log_format {
            LogFormat::Text => lines
                .with_ansi(std::io::stderr().is_terminal())
                .fmt_fields(PrintableFields)
                .finish()
                .with(levels)
                .init(),
            LogFormat::Json => {
                lines.json().flatten_event(true).with_span_list(false).finish().with(levels).init();
                std::panic::set_hook(Box::new(print_panic));
                crate::panic::ERROR_PRINTER.get_or_init(|| print_error);
            }
        }
    }
}

/// Writes the fields of an event or span as one printable line. `tracing-subscriber` 0.3.23 escapes neither line feeds, nor
/// anything in a field that is logged with `%`.
struct PrintableFields;

impl<'writer> FormatFields<'writer> for PrintableFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&printable::line(&text))
    }
}

/// `Targets` alone takes a misspelt level for the name of a module, and then logs nothing.
fn parse_levels(text: &str) -> Result<Targets, &'static str> {
    let is_directive = |part: &str| part.contains('=') || (!part.is_empty() && part.parse::<LevelFilter>().is_ok());
    let levels = text.parse::<Targets>().ok().filter(|_| text.split(',').all(is_directive));
    levels.ok_or("expected off, error, warn, info, debug or trace, or a list such as info,mq_store=debug")
}

fn restrict_libraries(mut levels: Targets) -> Targets {
    // openraft logs its internal types, and ten errors a second about a peer that is down. The controller logs what an
    // operator needs.
    if !levels.iter().any(|(target, _)| target.starts_with("openraft")) {
        levels = levels.with_target("openraft", LevelFilter::OFF);
    }
    if levels.would_enable(DATABASE_DRIVER_TARGET, &Level::TRACE) {
        levels = levels.with_target(DATABASE_DRIVER_TARGET, Level::DEBUG);
    }
    levels
}

/// Returns true if this process logs JSON.
#[must_use]
pub fn is_json() -> bool {
    ACTIVE.get().is_some_and(|options| options.log_format == LogFormat::Json)
}

/// Returns the variables that give a child process this process's format and level.
#[must_use]
pub fn child_environment() -> Vec<(&'static str, String)> {
    let format = if is_json() { "json" } else { "text" };
    let level = ACTIVE.get().and_then(|options| options.log_level.as_ref());
    let mut variables = vec![(FORMAT_VARIABLE, format.to_owned())];
    variables.extend(level.map(|level| (LEVEL_VARIABLE, level.to_string())));
    variables
}

/// Returns an object with the fields that every JSON line has.
fn json_line(level: Level, target: &str, message: &str) -> Value {
    let mut timestamp = String::new();
    // Writing to a string cannot fail.
    let _ = SystemTime.format_time(&mut Writer::new(&mut timestamp));
    json!({ "timestamp": timestamp, "level": level.as_str(), "target": target, "message": message })
}

/// Prints a server's start-up text on stdout, whatever the level is. A closed stdout does not stop the program.
pub fn print_banner(text: &str) {
    let line = if is_json() { json_line(Level::INFO, "banner", text.trim()).to_string() } else { text.to_owned() };
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// Prints the error that ends the program, whatever the level is.
pub fn print_error(message: &str) {
    if is_json() {
        write_line(json_line(Level::ERROR, "fatal", message));
    } else {
        write_line(format_args!("error: {message}"));
    }
}

/// Exits like [`clap::Error::exit`], but prints JSON if the rejected command line or the environment asks for it.
#[allow(clippy::disallowed_methods, reason = "only programs parse a command line")]
pub fn exit_with_usage(error: &clap::Error) -> ! {
    let words: Vec<String> = std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    let mut parts = words.iter().flat_map(|word| word.splitn(2, '=')).skip_while(|part| *part != "--log-format");
    let format = parts.nth(1).map(str::to_owned).or_else(|| std::env::var(FORMAT_VARIABLE).ok());
    if !error.use_stderr() || format.as_deref() != Some("json") {
        error.exit();
    }
    write_line(json_line(Level::ERROR, "fatal", error.to_string().trim_start_matches("error: ").trim_end()));
    std::process::exit(error.exit_code())
}

/// Prints a line of a child's log with the child's name.
pub fn forward(process: &str, line: &str) {
    if is_json() {
        write_line(with_process(process, line));
    } else {
        write_line(format_args!("{process}: {line}"));
    }
}

/// A line that is no JSON object becomes the message of one.
fn with_process(process: &str, line: &str) -> Value {
    let parsed = serde_json::from_str::<Map<String, Value>>(line);
    let mut object = parsed.map_or_else(|_| json_line(Level::INFO, "child", line), Value::Object);
    object["process"] = process.into();
    object
}

/// Bypasses `tracing`, because the panic may have come from it.
fn print_panic(panic: &PanicHookInfo<'_>) {
    let mut line = json_line(Level::ERROR, "panic", panic.payload_as_str().unwrap_or("a thread panicked"));
    line["location"] = panic.location().map(ToString::to_string).into();
    line["thread"] = std::thread::current().name().into();
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        line["backtrace"] = backtrace.to_string().into();
    }
    write_line(line);
}

/// One write keeps the line whole beside those of other processes. A closed stderr does not stop the program.
fn write_line(line: impl std::fmt::Display) {
    let text = format!("{line}\n");
    let _ = std::io::stderr().write_all(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelt_level_is_rejected() {
        for (text, is_valid) in
            [("warn", true), ("info,mq_store=debug", true), ("inof", false), ("mq_store=loud", false), ("", false)]
        {
            assert_eq!(parse_levels(text).is_ok(), is_valid, "{text}");
        }
    }

    #[test]
    fn trace_level_omits_openraft_and_database_urls() {
        let levels = restrict_libraries(parse_levels("trace").unwrap());
        assert!(levels.would_enable("mq_store", &Level::TRACE));
        assert!(!levels.would_enable("openraft::core", &Level::ERROR));
        assert!(!levels.would_enable(DATABASE_DRIVER_TARGET, &Level::TRACE));
    }

    #[test]
    fn forwarded_line_is_an_object_with_the_name_of_its_process() {
        assert_eq!(with_process("a", r#"{"level":"WARN"}"#), json!({ "level": "WARN", "process": "a" }));
        assert_eq!(with_process("a", "{\"cut")["message"], "{\"cut");
    }
}
