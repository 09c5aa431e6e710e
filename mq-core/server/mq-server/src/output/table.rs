//! The output of a command in rows and columns: a table for people, JSON for programs.

use std::io::Write as _;
use std::process::ExitCode;

use anyhow::Result;
use serde_json::{Map, Value};

use super::layout::{self, TableColumn};
use super::{OutputFormat, format_error, note, print_line, printable, timestamp};

/// A table cuts long texts after this many characters. JSON has the whole text.
const MAX_CELL_CHARS: usize = 60;

pub(crate) struct OutputTable {
    columns: Vec<&'static str>,
    /// A column and the title that a table shows instead of its name.
    title: Option<(&'static str, String)>,
    /// Columns that a table formats in a special way.
    formats: Vec<(&'static str, ColumnFormat)>,
    rows: Vec<Vec<Value>>,
    /// The lines below the table. Programs can derive them from the rows.
    remarks: Vec<String>,
    /// The remarks have a layout of their own, and are not wrapped.
    is_preformatted: bool,
    /// JSON that replaces the rows.
    document: Option<Value>,
    /// Why the command fails although it has rows to print.
    failures: Vec<String>,
    /// The exit status if nothing fails.
    exit_code: ExitCode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ColumnFormat {
    /// A time, shown without its offset from UTC.
    Time,
    /// A number of bytes, shown like `1.2 GiB`.
    Size,
    /// A number of hours, shown like `48h`. Null is shown as `default`.
    Retention,
    /// An array, shown with this separator.
    List(&'static str),
    /// A long text, of which the beginning is shown.
    Truncated,
    /// A text that is shown in full. A word that is wider than the column is broken.
    Prose,
    /// Left out if the terminal is too narrow for all columns.
    Optional,
    /// Left out of tables.
    JsonOnly,
}

impl OutputTable {
    pub(crate) fn new(columns: &[&'static str]) -> Self {
        Self {
            columns: columns.to_vec(),
            title: None,
            formats: Vec::new(),
            rows: Vec::new(),
            remarks: Vec::new(),
            is_preformatted: false,
            document: None,
            failures: Vec::new(),
            exit_code: ExitCode::SUCCESS,
        }
    }

    /// A result that is no table: a text for people, which is printed as it is, and a document for programs.
    pub(crate) fn report(text: impl Into<String>, document: Value) -> Self {
        Self { is_preformatted: true, ..Self::done(text) }.document(document)
    }

    /// Makes the command fail after it has printed its result, if `outcome` is an error.
    pub(crate) fn with_outcome(mut self, outcome: Result<()>) -> Self {
        self.failures.extend(outcome.err().map(|error| format_error(&error)));
        self
    }

    pub(crate) fn failures(mut self, failures: Vec<String>) -> Self {
        self.failures = failures;
        self
    }

    /// Returns the result of the command, for after the table is printed.
    pub(crate) fn outcome(&self) -> Result<()> {
        anyhow::ensure!(self.failures.is_empty(), "{}", self.failures.join("; "));
        Ok(())
    }

    pub(crate) fn with_exit_code(self, exit_code: ExitCode) -> Self {
        Self { exit_code, ..self }
    }

    pub(crate) fn exit_code(&self) -> ExitCode {
        self.exit_code
    }

    /// Sets the title of a column in tables. `None` keeps its name.
    pub(crate) fn title(mut self, column: &'static str, title: Option<String>) -> Self {
        self.title = title.map(|title| (column, title));
        self
    }

    /// Marks columns with texts of [`timestamp::format`].
    pub(crate) fn times(self, columns: &[&'static str]) -> Self {
        self.with_format(columns, ColumnFormat::Time)
    }

    /// Marks columns with numbers of bytes.
    pub(crate) fn sizes(self, columns: &[&'static str]) -> Self {
        self.with_format(columns, ColumnFormat::Size)
    }

    /// Marks columns with a retention in hours.
    pub(crate) fn retentions(self, columns: &[&'static str]) -> Self {
        self.with_format(columns, ColumnFormat::Retention)
    }

    /// Marks columns with arrays, whose elements a table joins with `separator`.
    pub(crate) fn lists(self, columns: &[&'static str], separator: &'static str) -> Self {
        self.with_format(columns, ColumnFormat::List(separator))
    }

    /// Marks columns with long texts, of which a table shows the beginning.
    pub(crate) fn truncated(self, columns: &[&'static str]) -> Self {
        self.with_format(columns, ColumnFormat::Truncated)
    }

    /// Marks columns with sentences, which may contain a word of any length, such as a URL.
    pub(crate) fn prose(self, columns: &[&'static str]) -> Self {
        self.with_format(columns, ColumnFormat::Prose)
    }

    /// Marks columns that a table may leave out, in this order, if the terminal is too narrow. The table then names them.
    pub(crate) fn optional(self, columns: &[&'static str]) -> Self {
        self.with_format(columns, ColumnFormat::Optional)
    }

    /// Marks columns that tables leave out.
    pub(crate) fn json_only(self, columns: &[&'static str]) -> Self {
        self.with_format(columns, ColumnFormat::JsonOnly)
    }

    fn with_format(mut self, columns: &[&'static str], format: ColumnFormat) -> Self {
        assert!(columns.iter().all(|column| self.columns.contains(column)), "{columns:?} of {:?}", self.columns);
        self.formats.extend(columns.iter().map(|column| (*column, format)));
        self
    }

    /// A sentence without rows, about what was done.
    pub(crate) fn done(remark: impl Into<String>) -> Self {
        Self::new(&[]).remark(remark)
    }

    /// Like [`Self::done`], with several lines.
    pub(crate) fn done_lines(lines: Vec<String>) -> Self {
        Self::new(&[]).remarks(lines)
    }

    /// Deleting succeeds also if nothing was there, but then the text says so.
    pub(crate) fn deleted(what: String, existed: bool) -> Self {
        Self::done(format!("{what} {}", if existed { "is deleted" } else { "was not there" }))
    }

    pub(crate) fn row(&mut self, cells: impl IntoIterator<Item = Value>) {
        let cells: Vec<Value> = cells.into_iter().collect();
        assert_eq!(cells.len(), self.columns.len(), "a cell for each column");
        self.rows.push(cells);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Sets one line below the table. An empty one is left out.
    pub(crate) fn remark(self, remark: impl Into<String>) -> Self {
        let remark: String = remark.into();
        self.remarks(if remark.is_empty() { Vec::new() } else { vec![remark] })
    }

    /// Sets the lines below the table. A line feed within one of them is shown as its escape.
    pub(crate) fn remarks(self, remarks: Vec<String>) -> Self {
        Self { remarks, ..self }
    }

    /// Sets JSON that replaces the rows. [`timestamp::format_fields`] converts its times.
    pub(crate) fn document(mut self, mut document: Value) -> Self {
        timestamp::format_fields(&mut document);
        self.document = Some(document);
        self
    }

    pub(crate) fn print(&self, output: OutputFormat) -> Result<()> {
        match output {
            OutputFormat::Json => {
                // A reader such as `head` may close the pipe early.
                let _ = writeln!(std::io::stdout(), "{}", serde_json::to_string_pretty(&self.json())?);
                if self.document.is_none() && !self.columns.is_empty() {
                    self.remarks.iter().for_each(note);
                }
            }
            OutputFormat::Table => {
                let width = super::width();
                match (self.columns.is_empty(), self.rows.is_empty(), self.remarks.is_empty()) {
                    (false, false, _) => print_line(self.render(width)),
                    (false, true, true) => print_line("nothing found"),
                    // The remark replaces an empty table.
                    _ => {}
                }
                if self.remarks.is_empty() {
                    return Ok(());
                }
                if self.is_preformatted {
                    self.remarks.iter().for_each(print_line);
                } else {
                    print_line(layout::paragraphs(&self.remarks, width, 0));
                }
            }
        }
        Ok(())
    }

    /// The document if there is one, else a list of objects, or a sentence about what was done.
    fn json(&self) -> Value {
        if let Some(document) = &self.document {
            return document.clone();
        }
        if self.columns.is_empty() {
            return serde_json::json!({ "done": self.remarks.join("\n") });
        }
        self.rows.iter().map(|row| Self::object(&self.columns, row)).collect()
    }

    /// A row as a JSON object.
    pub(crate) fn object(columns: &[&str], row: &[Value]) -> Value {
        let names = columns.iter().map(|name| name.replace(' ', "_"));
        Value::Object(names.zip(row.iter().cloned()).collect::<Map<_, _>>())
    }

    /// Chooses the first layout that fits: as many columns as possible without wrapped cells, as many as possible with wrapped
    /// cells, or a list of fields for each row.
    pub(crate) fn render(&self, width: usize) -> String {
        let is_shown = |at: &usize| !self.formats.contains(&(self.columns[*at], ColumnFormat::JsonOnly));
        let all: Vec<TableColumn> = (0..self.columns.len()).filter(is_shown).map(|at| self.column(at)).collect();
        let optional =
            self.formats.iter().filter(|(_, format)| *format == ColumnFormat::Optional).map(|(name, _)| *name);
        let optional: Vec<&str> = optional.collect();
        let without = |count: usize| -> Vec<TableColumn> {
            all.iter().filter(|column| !optional[..count].contains(&&*column.name)).cloned().collect()
        };
        let mut counts = 0..=optional.len();
        let whole = counts.clone().find(|count| layout::fits(&without(*count), width));
        let shown = match whole {
            Some(count) => layout::table(&without(count), width).map(|table| (count, table)),
            None => counts.find_map(|count| Some((count, layout::table(&without(count), width)?))),
        };
        match shown {
            None => layout::records(&all, width),
            Some((0, table)) => table,
            Some((count, table)) => {
                let names = optional[..count].join(", ");
                let hidden = format!("(Hidden columns: {names}. Widen the terminal, or use --json.)");
                format!("{table}\n{}", layout::paragraph(&hidden, width, 1))
            }
        }
    }

    fn column(&self, at: usize) -> TableColumn {
        let name = self.columns[at];
        let title = self.title.iter().find(|(column, _)| *column == name).map_or(name, |(_, title)| title);
        let is = |format| self.formats.contains(&(name, format));
        let formats = self.formats.iter().filter(|(column, _)| *column == name);
        let cells = self.rows.iter().map(|row| {
            formats.clone().find_map(|(_, format)| format.render(&row[at])).unwrap_or_else(|| text(&row[at]))
        });
        let has_unit = is(ColumnFormat::Size) || is(ColumnFormat::Retention);
        let is_number =
            !has_unit && !self.rows.is_empty() && self.rows.iter().all(|row| row[at].is_number() || row[at].is_null());
        TableColumn {
            name: printable::line(title),
            cells: cells.map(|cell| printable::line(&cell)).collect(),
            is_number,
            is_breakable: is(ColumnFormat::Truncated) || is(ColumnFormat::Prose),
        }
    }
}

impl ColumnFormat {
    /// Returns `None` if this format does not change the cell's text.
    fn render(self, cell: &Value) -> Option<String> {
        match self {
            Self::Time => timestamp::local_text(cell.as_str()?),
            Self::Size => cell.as_u64().map(size_text),
            Self::Retention => Some(timestamp::retention_text(cell.as_u64())),
            Self::List(separator) => Some(cell.as_array()?.iter().map(text).collect::<Vec<_>>().join(separator)),
            Self::Truncated => Some(truncate(text(cell))),
            Self::Prose | Self::Optional | Self::JsonOnly => None,
        }
    }
}

fn size_text(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let power = bytes.ilog(1024);
    format!("{:.1} {}", bytes as f64 / 1024_u64.pow(power) as f64, UNITS[power as usize])
}

fn truncate(text: String) -> String {
    match text.char_indices().nth(MAX_CELL_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

fn text(cell: &Value) -> String {
    match cell {
        Value::Null => "-".into(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rows_render_as_text_and_as_json() {
        let mut table = OutputTable::new(&["queue", "next offset"]);
        table.row(["a".into(), 7.into()]);
        table.row(["b".into(), Value::Null]);
        assert_eq!(table.json(), json!([{"queue": "a", "next_offset": 7}, {"queue": "b", "next_offset": null}]));
        let rendered = table.render(80);
        let lines: Vec<Vec<&str>> = rendered.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(lines, [vec!["queue", "next", "offset"], vec!["a", "7"], vec!["b", "-"]]);
        assert_eq!(OutputTable::done("topic T is deleted").json(), json!({"done": "topic T is deleted"}));
    }

    #[test]
    fn formats_change_only_the_text_for_people() {
        for (format, cell, shown) in [
            (ColumnFormat::Time, json!("2026-11-21T12:00:00.123+08:00"), "2026-11-21 12:00:00.123"),
            (ColumnFormat::Time, json!("first"), "first"),
            (ColumnFormat::Size, json!(0), "0 B"),
            (ColumnFormat::Size, json!(1536), "1.5 KiB"),
            (ColumnFormat::Size, Value::Null, "-"),
            (ColumnFormat::Retention, json!(48), "48h"),
            (ColumnFormat::Retention, Value::Null, "default"),
            (ColumnFormat::List(","), json!(["Pub", "Sub"]), "Pub,Sub"),
        ] {
            let mut table = OutputTable::new(&["cell"]).with_format(&["cell"], format);
            table.row([cell.clone()]);
            assert_eq!(table.column(0).cells, [shown]);
            assert_eq!(table.json(), json!([{"cell": cell}]));
        }
    }

    #[test]
    fn table_names_omitted_columns_when_narrow() {
        let mut table = OutputTable::new(&["key", "id", "body"]).optional(&["id"]).truncated(&["body"]);
        let id = "f".repeat(32);
        let body = "b".repeat(61);
        table.row(["order-7".into(), id.as_str().into(), body.as_str().into()]);
        let wide = table.render(120);
        assert!(wide.contains(&id) && wide.ends_with(&format!("{}…", "b".repeat(60))), "{wide}");
        let narrow = table.render(50);
        assert!(!narrow.contains(&id) && narrow.contains("(Hidden columns: id. Widen the terminal"), "{narrow}");
        assert_eq!(table.json(), json!([{"key": "order-7", "id": id, "body": body}]));
    }
}
