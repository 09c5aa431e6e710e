//! The broker's metrics for Prometheus, with RocketMQ's names and labels.
//!
//! Counters are read where they are kept, and gauges are computed on request. `stats/instruments.rs` has the counters
//! that only metrics need. Names have their unit, as in Apache's exporter. `docs/reference/metrics.md` lists them.

mod gather;
mod text;

use crate::broker::Broker;
use crate::stats::HistogramSnapshot;

/// Limit of series in one response. It holds the counters and lags of 10,000 topics with one group each.
const MAX_SERIES: usize = 100_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MetricKind {
    /// Its name is printed with `_total`.
    Counter,
    Gauge,
    Histogram,
}

#[derive(Clone, Debug)]
enum MetricValue {
    Number(u64),
    Distribution(HistogramSnapshot),
}

impl From<u64> for MetricValue {
    fn from(number: u64) -> Self {
        Self::Number(number)
    }
}

impl From<HistogramSnapshot> for MetricValue {
    fn from(distribution: HistogramSnapshot) -> Self {
        Self::Distribution(distribution)
    }
}

type Labels = Vec<(&'static str, String)>;

/// A metric and all its rows.
#[derive(Debug)]
struct MetricFamily {
    name: &'static str,
    help: &'static str,
    kind: MetricKind,
    rows: Vec<(Labels, MetricValue)>,
}

impl MetricFamily {
    fn new(kind: MetricKind, name: &'static str, help: &'static str) -> Self {
        Self { name, help, kind, rows: Vec::new() }
    }

    /// A row of a histogram has a series for each bucket, one for its sum and one for its count.
    fn series_per_row(&self) -> usize {
        match self.rows.first() {
            Some((_, MetricValue::Distribution(distribution))) => distribution.buckets.len() + 2,
            _ => 1,
        }
    }

    fn push(&mut self, labels: Labels, value: impl Into<MetricValue>) {
        self.rows.push((labels, value.into()));
    }

    fn with(mut self, labels: Labels, value: impl Into<MetricValue>) -> Self {
        self.push(labels, value);
        self
    }
}

/// Omits rows beyond `limit`, and returns the number of their series. The largest families lose their rows first, so
/// that many topics do not displace the metrics of replication and of the disk.
fn limit_series(families: &mut [MetricFamily], limit: usize) -> usize {
    families.sort_by_key(|family| family.rows.len() * family.series_per_row());
    let mut left = limit;
    let mut dropped = 0;
    for family in families {
        let per_row = family.series_per_row();
        let kept = family.rows.len().min(left / per_row);
        dropped += (family.rows.len() - kept) * per_row;
        family.rows.truncate(kept);
        left -= kept * per_row;
    }
    dropped
}

impl Broker {
    /// Returns the metrics in the text format of Prometheus. It reads the log, so it must not run on a thread that serves
    /// connections.
    #[must_use]
    pub fn metrics(&self) -> String {
        let mut families = gather::all(self);
        let dropped = limit_series(&mut families, MAX_SERIES);
        let help = "Series beyond the limit, omitted from this response";
        families.push(
            MetricFamily::new(MetricKind::Gauge, "rocketmq_dropped_series", help).with(Vec::new(), dropped as u64),
        );
        let node = vec![
            ("cluster", self.settings.config.cluster_name.clone()),
            ("node_type", "broker".to_owned()),
            ("node_id", self.settings.config.broker_name.clone()),
            ("broker_role", if self.replication.is_slave() { "slave" } else { "master" }.to_owned()),
        ];
        text::print(&node, families)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gauge(name: &'static str, rows: usize) -> MetricFamily {
        let mut family = MetricFamily::new(MetricKind::Gauge, name, "");
        (0..rows).for_each(|row| family.push(vec![("topic", row.to_string())], 1u64));
        family
    }

    #[test]
    fn large_families_do_not_displace_small_ones() {
        let mut families = [gauge("by_topic", 20), gauge("by_group", 3), gauge("in_sync", 1)];
        assert_eq!(limit_series(&mut families, 10), 14);
        let kept = families.map(|family| (family.name, family.rows.len()));
        assert_eq!(kept, [("in_sync", 1), ("by_group", 3), ("by_topic", 6)]);
    }

    #[test]
    fn label_values_are_escaped() {
        let family = gauge("size", 0).with(vec![("topic", "a\"b\n".to_owned())], 1u64);
        let text = text::print(&vec![("cluster", "c\\d".to_owned())], vec![family]);
        assert!(text.contains(r#"size{cluster="c\\d",topic="a\"b\n"} 1"#), "{text}");
    }
}
