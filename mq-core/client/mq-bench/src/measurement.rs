//! The results of a benchmark: measured values, their references, and the ratios of the two.

use std::io::Write as _;

use anyhow::Result;

use crate::statistics::{median, ratios};
use crate::table::{MarkdownTable, format_number, format_ratio};

/// One row of a benchmark's results. A value that could not be measured is NaN.
#[derive(Clone, Debug)]
pub struct Measurement {
    /// What was measured, with its unit.
    name: String,
    value: f64,
    reference: Option<ReferenceValue>,
}

#[derive(Clone, Copy, Debug)]
struct ReferenceValue {
    value: f64,
    ratio: f64,
}

impl Measurement {
    pub fn new(name: impl Into<String>, value: f64) -> Self {
        Self { name: name.into(), value, reference: None }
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

    fn cells(&self) -> [String; 4] {
        let ReferenceValue { value, ratio } =
            self.reference.unwrap_or(ReferenceValue { value: f64::NAN, ratio: f64::NAN });
        [self.name.clone(), format_number(self.value), format_number(value), format_ratio(ratio)]
    }
}

pub fn table(measurements: &[Measurement]) -> MarkdownTable<4> {
    let mut table = MarkdownTable::new(["", "measured", "reference", "ratio"], 1);
    for measurement in measurements {
        table.push(measurement.cells());
    }
    table
}

pub fn print_table(measurements: &[Measurement]) -> Result<()> {
    Ok(writeln!(std::io::stdout(), "{}", table(measurements))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratio_is_the_value_divided_by_its_reference() {
        assert_eq!(Measurement::new("p99 ms", 21.0).with_reference(10.0).cells(), ["p99 ms", "21.00", "10.00", "2.1x"]);
    }

    #[test]
    fn ratio_is_empty_when_there_is_no_reference() {
        assert_eq!(Measurement::paired("CPU", &[1.0], &[]).cells(), ["CPU", "1.00", "–", "–"]);
    }

    #[test]
    fn paired_ratio_is_the_median_of_the_rounds() {
        let cells = Measurement::paired("CPU", &[2.0, 6.0, 40.0], &[1.0, 6.0, 10.0]).cells();
        assert_eq!(cells[1..4], ["6.00", "6.00", "2.0x"]);
    }
}
