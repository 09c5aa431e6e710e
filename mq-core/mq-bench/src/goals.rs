//! The table of a benchmark: measured figures, what they are compared with, and the goals.

use std::fmt;

/// A measured figure.
#[derive(Clone, Debug)]
pub struct Row {
    /// What was measured, with its unit.
    pub what: String,
    pub measured: f64,
    pub beside: Option<Beside>,
    /// Without a goal, the row only explains the others.
    pub goal: Option<Goal>,
}

/// What a figure is compared with.
#[derive(Clone, Copy, Debug)]
pub struct Beside {
    pub figure: f64,
    pub ratio: f64,
}

/// The limit of the ratio, or of the figure if it is compared with nothing.
#[derive(Clone, Copy, Debug)]
pub enum Goal {
    AtLeast(f64),
    AtMost(f64),
}

impl Row {
    pub fn is_missed(&self) -> bool {
        let judged = self.beside.map_or(self.measured, |beside| beside.ratio);
        match self.goal {
            Some(Goal::AtLeast(least)) => judged < least || judged.is_nan(),
            Some(Goal::AtMost(most)) => judged > most || judged.is_nan(),
            None => false,
        }
    }

    fn ratio(&self) -> Option<String> {
        self.beside.map(|beside| format!("{:.*}x", if beside.ratio < 2.0 { 2 } else { 1 }, beside.ratio))
    }

    fn goal(&self) -> Option<String> {
        let unit = if self.beside.is_some() { "x" } else { "" };
        self.goal.map(|goal| match goal {
            Goal::AtLeast(least) => format!("at least {least}{unit}"),
            Goal::AtMost(most) => format!("at most {most}{unit}"),
        })
    }
}

/// Says what was reached, and what is the goal.
impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reached = self.ratio().unwrap_or_else(|| number(self.measured));
        write!(f, "{}: {reached}, and the goal is {}", self.what, self.goal().as_deref().unwrap_or("none"))
    }
}

/// Prints the rows as a table of a Markdown page.
pub fn markdown(rows: &[Row]) -> String {
    let mut table = "| | measured | beside it | ratio | goal | |\n|---|---:|---:|---:|---|---|".to_owned();
    for row in rows {
        let met = match (row.goal, row.is_missed()) {
            (None, _) => "–",
            (_, true) => "**not met**",
            (_, false) => "met",
        };
        let beside = row.beside.map(|beside| number(beside.figure));
        let [beside, ratio, goal] = [beside, row.ratio(), row.goal()].map(|cell| cell.unwrap_or("–".to_owned()));
        table += &format!("\n| {} | {} | {beside} | {ratio} | {goal} | {met} |", row.what, number(row.measured));
    }
    table
}

/// Names the goals that are missed. `None`: all are met.
pub fn missed(rows: &[Row]) -> Option<String> {
    let missed: Vec<_> = rows.iter().filter(|row| row.is_missed()).map(Row::to_string).collect();
    (!missed.is_empty()).then(|| format!("missed: {}", missed.join("; ")))
}

/// Returns the figure in the middle, the upper one of two, or NaN if there is none.
pub fn median(figures: impl Iterator<Item = f64>) -> f64 {
    let mut figures: Vec<_> = figures.collect();
    figures.sort_by(f64::total_cmp);
    figures.get(figures.len() / 2).copied().unwrap_or(f64::NAN)
}

/// Rounds large figures more than small ones.
fn number(figure: f64) -> String {
    if figure >= 1_000.0 { format!("{figure:.0}") } else { format!("{figure:.2}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_goal_is_missed_by_the_figures_and_named() {
        let row = |ratio| Row {
            what: "p99 ms".to_owned(),
            measured: 10.0 * ratio,
            beside: Some(Beside { figure: 10.0, ratio }),
            goal: Some(Goal::AtMost(2.0)),
        };
        let rows = [row(1.9), row(2.1)];
        assert_eq!(rows.each_ref().map(Row::is_missed), [false, true]);
        assert_eq!(rows[1].to_string(), "p99 ms: 2.1x, and the goal is at most 2x");
        assert!(markdown(&rows).ends_with("| p99 ms | 21.00 | 10.00 | 2.1x | at most 2x | **not met** |"));
    }

    #[test]
    fn a_figure_that_was_not_measured_meets_no_goal() {
        let row = Row { what: String::new(), measured: f64::NAN, beside: None, goal: Some(Goal::AtLeast(1.0)) };
        assert!(row.is_missed());
    }
}
