//! How benchmarks repeat their runs, and how they summarise them: turns, medians, percentiles and ratios.

use std::collections::BTreeMap;

/// Returns the indices of the contenders in the order in which they run. Each round has all of them, and reverses the order of the
/// round before. So a machine that changes its speed affects all alike, and none always runs first.
pub fn alternating_order(rounds: usize, contenders: usize) -> impl Iterator<Item = usize> {
    (0..rounds).flat_map(move |round| {
        (0..contenders).map(move |turn| if round.is_multiple_of(2) { turn } else { contenders - 1 - turn })
    })
}

/// Returns the value below which `percent` of the values lie, interpolated between its neighbours. It is NaN without values.
pub fn percentile(values: impl IntoIterator<Item = f64>, percent: f64) -> f64 {
    let values = sorted(values);
    let Some(last) = values.len().checked_sub(1) else { return f64::NAN };
    let rank = last as f64 * (percent / 100.0).clamp(0.0, 1.0);
    let below = values[rank.floor() as usize];
    let above = values[rank.ceil() as usize];
    below + (above - below) * rank.fract()
}

pub fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    percentile(values, 50.0)
}

pub fn maximum(values: impl IntoIterator<Item = f64>) -> f64 {
    percentile(values, 100.0)
}

/// Divides each value by the reference's value of the same round.
pub fn ratios(measured: &[f64], reference: &[f64]) -> Vec<f64> {
    measured.iter().zip(reference).map(|(measured, reference)| measured / reference).collect()
}

fn sorted(values: impl IntoIterator<Item = f64>) -> Vec<f64> {
    let mut values: Vec<_> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    values
}

/// The values of one contender's runs, by the name of what was measured.
#[derive(Clone, Debug, Default)]
pub struct SamplesByMetric(BTreeMap<String, Vec<f64>>);

impl SamplesByMetric {
    pub fn record(&mut self, name: impl Into<String>, value: f64) {
        self.0.entry(name.into()).or_default().push(value);
    }

    /// Returns the values in the order of their runs.
    pub fn values(&self, name: &str) -> &[f64] {
        self.0.get(name).map(Vec::as_slice).unwrap_or_default()
    }

    pub fn median(&self, name: &str) -> f64 {
        median(self.values(name).iter().copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_round_reverses_the_order_of_the_last() {
        assert_eq!(Vec::from_iter(alternating_order(3, 3)), [0, 1, 2, 2, 1, 0, 0, 1, 2]);
    }

    #[test]
    fn percentile_lies_between_its_neighbours() {
        let values = [4.0, 1.0, 3.0, 2.0];
        assert_eq!([0.0, 50.0, 100.0].map(|percent| percentile(values, percent)), [1.0, 2.5, 4.0]);
    }

    #[test]
    fn median_is_nan_when_nothing_was_measured() {
        assert!(SamplesByMetric::default().median("send").is_nan());
    }
}
