//! The tables that benchmarks print: Markdown, with columns that are aligned for a terminal, too.

use std::fmt;

/// The cell of something that was not measured.
pub const NO_VALUE: &str = "–";

#[derive(Clone, Debug)]
pub struct MarkdownTable<const COLUMNS: usize> {
    /// The first columns have text, and the others have numbers.
    text_columns: usize,
    header: [String; COLUMNS],
    rows: Vec<[String; COLUMNS]>,
}

impl<const COLUMNS: usize> MarkdownTable<COLUMNS> {
    pub fn new(header: [&str; COLUMNS], text_columns: usize) -> Self {
        Self { text_columns, header: header.map(String::from), rows: Vec::new() }
    }

    pub fn push(&mut self, row: [String; COLUMNS]) {
        self.rows.push(row);
    }

    fn width(&self, column: usize) -> usize {
        let cells = self.rows.iter().chain([&self.header]).map(|row| row[column].chars().count());
        // Markdown's separator needs a hyphen beside its colon.
        cells.fold(2, usize::max)
    }
}

impl<const COLUMNS: usize> fmt::Display for MarkdownTable<COLUMNS> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let widths: [usize; COLUMNS] = std::array::from_fn(|column| self.width(column));
        let separator: [String; COLUMNS] = std::array::from_fn(|column| {
            "-".repeat(widths[column] - 1) + if column < self.text_columns { "-" } else { ":" }
        });
        for (number, row) in [&self.header, &separator].into_iter().chain(&self.rows).enumerate() {
            out.write_str(if number == 0 { "|" } else { "\n|" })?;
            for (column, (cell, width)) in row.iter().zip(widths).enumerate() {
                if column < self.text_columns {
                    write!(out, " {cell:<width$} |")?;
                } else {
                    write!(out, " {cell:>width$} |")?;
                }
            }
        }
        Ok(())
    }
}

/// Rounds large values more than small ones.
pub fn format_number(value: f64) -> String {
    match value.abs() {
        1_000.0.. => format!("{value:.0}"),
        1.0.. => format!("{value:.2}"),
        0.0.. => format!("{value:.3}"),
        _ => NO_VALUE.to_owned(),
    }
}

pub fn format_ratio(ratio: f64) -> String {
    match ratio {
        2.0.. => format!("{ratio:.1}x"),
        0.0.. => format!("{ratio:.3}x"),
        _ => NO_VALUE.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_aligned_left_and_numbers_right() {
        let mut table = MarkdownTable::new(["", "µs"], 1);
        table.push(["send".into(), format_number(4.371)]);
        table.push(["pop".into(), format_number(f64::NAN)]);
        assert_eq!(table.to_string(), "|      |   µs |\n| ---- | ---: |\n| send | 4.37 |\n| pop  |    – |");
    }
}
