//! The percentiles of more latencies than are worth keeping one by one.

use std::time::Duration;

use hdrhistogram::Histogram;

/// A longer latency is recorded as this one, which bounds the histogram's size.
const MAX_LATENCY: Duration = Duration::from_secs(3_600);

/// Latencies in microseconds, with three significant digits.
#[derive(Clone, Debug)]
pub struct LatencyHistogram(Histogram<u64>);

impl Default for LatencyHistogram {
    fn default() -> Self {
        // A histogram that grows would allocate and copy during the measurement.
        Self(Histogram::new_with_bounds(1, MAX_LATENCY.as_micros() as u64, 3).expect("the bounds are valid"))
    }
}

impl LatencyHistogram {
    pub fn record(&mut self, latency: Duration) {
        self.0.record(latency.min(MAX_LATENCY).as_micros() as u64).expect("the latency is within the bounds");
    }

    pub fn merge(&mut self, other: &Self) {
        self.0.add(&other.0).expect("both have the same bounds");
    }

    pub fn count(&self) -> u64 {
        self.0.len()
    }

    /// Returns the milliseconds within which this share of the calls ended. It is NaN if nothing was recorded.
    pub fn percentile_ms(&self, percent: f64) -> f64 {
        if self.0.is_empty() { f64::NAN } else { self.0.value_at_percentile(percent) as f64 / 1_000.0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentile_is_the_time_within_which_that_share_has_ended() {
        let mut latencies = LatencyHistogram::default();
        for ms in (1..=200).rev() {
            latencies.record(Duration::from_millis(ms));
        }
        let rounded = [1.0, 50.0, 99.0, 100.0].map(|percent| latencies.percentile_ms(percent).round());
        assert_eq!(rounded, [2.0, 100.0, 198.0, 200.0]);
    }

    #[test]
    fn latencies_beyond_the_bounds_are_counted() {
        let mut latencies = LatencyHistogram::default();
        latencies.record(Duration::ZERO);
        latencies.record(2 * MAX_LATENCY);
        let mut merged = LatencyHistogram::default();
        merged.merge(&latencies);
        assert_eq!(merged.count(), 2);
    }
}
