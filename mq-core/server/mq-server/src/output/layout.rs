//! Fits text into the width of a terminal: tables with wrapped cells, a list of fields for each row if a table is too wide, and
//! paragraphs. It only computes text, and cuts nothing off.

use comfy_table::{CellAlignment, ColumnConstraint, Table, Width, presets};
use unicode_width::UnicodeWidthStr;

use super::printable;

/// Blanks between two columns.
const GAP: usize = 2;
/// The narrowest column for text that may break anywhere.
const BREAKABLE_WIDTH: usize = 16;

#[derive(Clone, Debug)]
pub(super) struct TableColumn {
    pub(super) name: String,
    pub(super) cells: Vec<String>,
    pub(super) is_number: bool,
    /// Text may break within a word. False for ids, which people copy.
    pub(super) is_breakable: bool,
}

impl TableColumn {
    /// The width that needs no wrapping, and the smallest width, with a line for each word.
    fn widths(&self) -> (usize, usize) {
        let widest = |texts: &mut dyn Iterator<Item = &str>| texts.map(UnicodeWidthStr::width).max().unwrap_or(0);
        let lines = widest(&mut self.cells.iter().flat_map(|cell| cell.lines()));
        let words = widest(&mut self.cells.iter().flat_map(|cell| cell.split_whitespace()));
        let words = if self.is_breakable { words.min(BREAKABLE_WIDTH) } else { words };
        (lines.max(self.name.width()), words.max(widest(&mut self.name.split_whitespace())))
    }

    /// The width with which no cell wraps; the title may.
    fn unwrapped_width(&self) -> usize {
        let lines = self.cells.iter().flat_map(|cell| cell.lines()).map(UnicodeWidthStr::width).max().unwrap_or(0);
        lines.max(self.widths().1)
    }
}

/// True if no cell has to wrap.
pub(super) fn fits(columns: &[TableColumn], width: usize) -> bool {
    columns.iter().map(TableColumn::unwrapped_width).sum::<usize>() + GAP * columns.len().saturating_sub(1) <= width
}

/// Formats a table. Returns `None` if the longest words do not fit beside each other.
pub(super) fn table(columns: &[TableColumn], width: usize) -> Option<String> {
    let widths = distribute_width(&columns.iter().map(TableColumn::widths).collect::<Vec<_>>(), width)?;
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(columns.iter().map(|column| &column.name));
    for row in 0..columns.first().map_or(0, |column| column.cells.len()) {
        table.add_row(columns.iter().map(|column| &column.cells[row]));
    }
    for ((column, width), at) in columns.iter().zip(widths).zip(0..) {
        let rendered = table.column_mut(at).expect("one for each");
        let gap = if at + 1 < columns.len() { GAP } else { 0 };
        let total = u16::try_from(width + gap).unwrap_or(u16::MAX);
        rendered.set_padding((0, gap as u16)).set_constraint(ColumnConstraint::Absolute(Width::Fixed(total)));
        if column.is_number {
            rendered.set_cell_alignment(CellAlignment::Right);
        }
    }
    Some(table.trim_fmt())
}

/// Distributes the width over columns, which are given by their widest line and their widest word. What the words leave goes to the
/// columns that need least first, so that few columns wrap.
fn distribute_width(widths: &[(usize, usize)], width: usize) -> Option<Vec<usize>> {
    let gaps = GAP * widths.len().saturating_sub(1);
    let words: usize = widths.iter().map(|(_, words)| words).sum();
    let mut left = width.checked_sub(gaps + words)?;
    let mut shares: Vec<usize> = widths.iter().map(|(_, words)| *words).collect();
    let mut by_need: Vec<usize> = (0..widths.len()).collect();
    by_need.sort_by_key(|at| widths[*at].0.saturating_sub(widths[*at].1));
    for (at, columns_left) in by_need.into_iter().zip((1..=widths.len()).rev()) {
        let (lines, words) = widths[at];
        let more = (lines - words.min(lines)).min(left / columns_left);
        shares[at] += more;
        left -= more;
    }
    Some(shares)
}

/// Formats each row as a list of its fields.
pub(super) fn records(columns: &[TableColumn], width: usize) -> String {
    let names = columns.iter().map(|column| column.name.width()).max().unwrap_or(0) + GAP;
    let field = |column: &TableColumn, row: usize| {
        let value = paragraph(&column.cells[row], width.saturating_sub(names), 0);
        let name = format!("{:names$}", column.name);
        name + &value.replace('\n', &format!("\n{:names$}", ""))
    };
    let record = |row| columns.iter().map(|column| field(column, row)).collect::<Vec<_>>().join("\n");
    let rows = columns.first().map_or(0, |column| column.cells.len());
    (0..rows).map(record).collect::<Vec<_>>().join("\n\n")
}

/// Makes a [`paragraph`] of each text. A line feed within a text is shown as its escape.
pub(super) fn paragraphs(texts: &[String], width: usize, indent: usize) -> String {
    texts.iter().map(|text| paragraph(&printable::line(text), width, indent)).collect::<Vec<_>>().join("\n")
}

/// Wraps lines between words, and indents the continuation. A command between backticks is not wrapped, because people copy it.
pub(super) fn paragraph(text: &str, width: usize, indent: usize) -> String {
    let mut lines = Vec::new();
    for line in text.lines() {
        let margin = line.len() - line.trim_start().len();
        let mut current = " ".repeat(margin);
        let mut is_empty = true;
        for word in words(line) {
            if !is_empty && current.width() + 1 + word.width() > width {
                lines.push(std::mem::replace(&mut current, " ".repeat(indent)));
                is_empty = true;
            }
            if !is_empty {
                current.push(' ');
            }
            current.push_str(word);
            is_empty = false;
        }
        lines.push(current);
    }
    lines.join("\n")
}

/// Splits at blanks outside of backticks.
fn words(line: &str) -> impl Iterator<Item = &str> {
    let mut is_command = false;
    let is_gap = move |character: char| {
        is_command ^= character == '`';
        character == ' ' && !is_command
    };
    line.split(is_gap).filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn column(name: &str, cells: &[&str]) -> TableColumn {
        let cells = cells.iter().map(|cell| (*cell).to_owned()).collect();
        TableColumn { name: name.to_owned(), cells, is_number: false, is_breakable: false }
    }

    #[test]
    fn table_wraps_then_falls_back_to_records_when_narrow() {
        let columns =
            [column("id", &["7F0000-12"]), column("at", &["12-18 23:36"]), column("what", &["it is on its way"])];
        for (width, lines) in [
            (42, &["id         at           what", "7F0000-12  12-18 23:36  it is on its way"][..]),
            (32, &["id         at          what", "7F0000-12  12-18       it is on", "           23:36       its way"]),
        ] {
            let rendered = table(&columns, width).expect("its words fit");
            assert_eq!(rendered.lines().collect::<Vec<_>>(), lines, "{width}");
        }
        assert_eq!(table(&columns, 20), None);
        assert_eq!(records(&columns, 20), "id    7F0000-12\nat    12-18 23:36\nwhat  it is on its\n      way");
    }

    #[test]
    fn no_line_of_a_table_is_wider_than_the_terminal() {
        let columns = [column("a", &["word ".repeat(40).trim_end()]), column("b", &["x".repeat(30).as_str()])];
        for width in 36..120 {
            let rendered = table(&columns, width).expect("its words fit");
            assert!(rendered.lines().all(|line| line.width() <= width), "{width}: {rendered}");
            assert_eq!(rendered.matches("word").count(), 40, "{width}: {rendered}");
        }
    }

    #[test]
    fn a_paragraph_keeps_commands_whole() {
        let text = "start one; `mq admin group clients packets` shows them";
        assert_eq!(paragraph(text, 30, 2), "start one;\n  `mq admin group clients packets`\n  shows them");
        assert_eq!(paragraph("  two words\n\nmore", 8, 2), "  two\n  words\n\nmore");
        assert_eq!(paragraph(text, 80, 2), text);
    }
}
