//! The results of a benchmark: measured values, what they are compared with, and whether they meet their goals.

use std::fmt;
use std::io::Write as _;

use anyhow::{Result, ensure};

use crate::statistics::{median, ratios};
use crate::table::{MarkdownTable, NO_VALUE, format_number, format_ratio};

/// One row of a benchmark's results. A value that could not be measured is NaN, and misses every goal.
#[derive(Clone, Debug)]
pub struct Measurement {
    /// What was measured, with its unit.
    name: String,
    value: f64,
    reference: Option<ReferenceValue>,
    /// Without a goal, the row only explains the others.
    goal: Option<Goal>,
}

#[derive(Clone, Copy, Debug)]
struct ReferenceValue {
    value: f64,
    ratio: f64,
}

/// A limit of the value, or of its ratio to the reference. A ratio is judged only if there is a reference.
#[derive(Clone, Copy, Debug)]
pub enum Goal {
    AtLeast(f64),
    AtMost(f64),
    RatioAtLeast(f64),
    RatioAtMost(f64),
}

impl Measurement {
    pub fn new(name: impl Into<String>, value: f64) -> Self {
        Self { name: name.into(), value, reference: None, goal: None }
    }

    /// Compares runs that took turns: it has the medians of both, and the median of each round's ratio.
    pub fn paired(name: impl Into<String>, values: &[f64], reference: &[f64]) -> Self {
        let reference = (!reference.is_empty()).then(|| ReferenceValue {
            value: median(reference.iter().copied()),
            ratio: median(ratios(values, reference)),
        });
        Self { reference, ..Self::new(name, median(values.iter().copied())) }
    }

    /// The ratio is the value divided by `reference`.
    #[must_use]
    pub fn with_reference(self, reference: f64) -> Self {
        Self { reference: Some(ReferenceValue { value: reference, ratio: self.value / reference }), ..self }
    }

    /// Lets the ratio say how many times smaller than its reference the value is.
    #[must_use]
    pub fn with_inverse_ratio(self) -> Self {
        let invert = |reference: ReferenceValue| ReferenceValue { ratio: reference.ratio.recip(), ..reference };
        Self { reference: self.reference.map(invert), ..self }
    }

    #[must_use]
    pub fn with_goal(self, goal: impl Into<Option<Goal>>) -> Self {
        Self { goal: goal.into(), ..self }
    }

    fn is_met(&self) -> Option<bool> {
        Some(match self.goal? {
            Goal::AtLeast(limit) => self.value >= limit,
            Goal::AtMost(limit) => self.value <= limit,
            Goal::RatioAtLeast(limit) => self.reference?.ratio >= limit,
            Goal::RatioAtMost(limit) => self.reference?.ratio <= limit,
        })
    }

    fn cells(&self) -> [String; 6] {
        let ReferenceValue { value, ratio } =
            self.reference.unwrap_or(ReferenceValue { value: f64::NAN, ratio: f64::NAN });
        let goal = self.goal.map_or_else(|| NO_VALUE.to_owned(), |goal| goal.to_string());
        let verdict = self.is_met().map_or(NO_VALUE, |is_met| if is_met { "met" } else { "**not met**" });
        [self.name.clone(), format_number(self.value), format_number(value), format_ratio(ratio), goal, verdict.into()]
    }

    /// Describes the measured value if it misses the goal.
    fn miss(&self) -> Option<String> {
        let goal = self.goal.filter(|_| self.is_met() == Some(false))?;
        let reached = match goal {
            Goal::AtLeast(_) | Goal::AtMost(_) => format_number(self.value),
            Goal::RatioAtLeast(_) | Goal::RatioAtMost(_) => format_ratio(self.reference?.ratio),
        };
        Some(format!("{}: {reached}, and the goal is {goal}", self.name))
    }
}

impl fmt::Display for Goal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::AtLeast(limit) => write!(out, "at least {}", format_number(limit)),
            Self::AtMost(limit) => write!(out, "at most {}", format_number(limit)),
            Self::RatioAtLeast(limit) => write!(out, "at least {limit}x"),
            Self::RatioAtMost(limit) => write!(out, "at most {limit}x"),
        }
    }
}

pub fn table(measurements: &[Measurement]) -> MarkdownTable<6> {
    let mut table = MarkdownTable::new(["", "measured", "reference", "ratio", "goal", ""], 1);
    for measurement in measurements {
        table.push(measurement.cells());
    }
    table
}

/// Prints the table, and then fails with the goals that are missed.
pub fn print_and_check(measurements: &[Measurement]) -> Result<()> {
    writeln!(std::io::stdout(), "{}", table(measurements))?;
    let misses: Vec<_> = measurements.iter().filter_map(Measurement::miss).collect();
    ensure!(misses.is_empty(), "missed: {}", misses.join("; "));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missed_goal_is_named_with_what_was_reached() {
        let p99 = |value| Measurement::new("p99 ms", value).with_reference(10.0).with_goal(Goal::RatioAtMost(2.0));
        assert_eq!(p99(19.0).miss(), None);
        assert_eq!(p99(21.0).miss().as_deref(), Some("p99 ms: 2.1x, and the goal is at most 2x"));
        assert_eq!(p99(21.0).cells(), ["p99 ms", "21.00", "10.00", "2.1x", "at most 2x", "**not met**"]);
    }

    #[test]
    fn goal_is_missed_when_nothing_was_measured() {
        assert!(Measurement::new("", f64::NAN).with_goal(Goal::AtLeast(1.0)).miss().is_some());
    }

    #[test]
    fn ratio_is_not_judged_when_there_is_no_reference() {
        assert_eq!(Measurement::paired("", &[1.0], &[]).with_goal(Goal::RatioAtLeast(2.0)).is_met(), None);
    }

    #[test]
    fn paired_ratio_is_the_median_of_the_rounds() {
        let cells = Measurement::paired("CPU", &[2.0, 6.0, 40.0], &[1.0, 6.0, 10.0]).cells();
        assert_eq!(cells[1..4], ["6.00", "6.00", "2.0x"]);
    }
}
