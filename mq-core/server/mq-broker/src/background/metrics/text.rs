//! Prints metrics in the text format of Prometheus.

use prometheus::TextEncoder;
use prometheus::proto::{self, MetricType};

use super::{Labels, MetricFamily, MetricKind, MetricValue};
use crate::stats::HistogramSnapshot;

/// Prints metrics. Each row gets the labels of `node`.
pub(super) fn print(node: &Labels, mut families: Vec<MetricFamily>) -> String {
    families.retain(|family| !family.rows.is_empty());
    let families: Vec<_> = families.into_iter().map(|family| convert_family(node, family)).collect();
    TextEncoder::new().encode_to_string(&families).expect("each family has a name and a row")
}

fn convert_family(node: &Labels, MetricFamily { name, help, kind, rows }: MetricFamily) -> proto::MetricFamily {
    let (metric_type, suffix) = match kind {
        MetricKind::Counter => (MetricType::COUNTER, "_total"),
        MetricKind::Gauge => (MetricType::GAUGE, ""),
        MetricKind::Histogram => (MetricType::HISTOGRAM, ""),
    };
    let mut family = proto::MetricFamily::default();
    family.set_name(format!("{name}{suffix}"));
    family.set_help(help.to_owned());
    family.set_field_type(metric_type);
    let convert_row = |(labels, value): (Labels, MetricValue)| {
        let mut row = proto::Metric::from_label(node.iter().cloned().chain(labels).map(convert_label).collect());
        match value {
            MetricValue::Number(value) if kind == MetricKind::Counter => {
                let mut counter = proto::Counter::default();
                counter.set_value(value as f64);
                row.set_counter(counter);
            }
            MetricValue::Number(value) => {
                let mut gauge = proto::Gauge::default();
                gauge.set_value(value as f64);
                row.set_gauge(gauge);
            }
            MetricValue::Distribution(distribution) => row.set_histogram(convert_histogram(&distribution)),
        }
        row
    };
    family.set_metric(rows.into_iter().map(convert_row).collect());
    family
}

fn convert_label((name, value): (&str, String)) -> proto::LabelPair {
    let mut label = proto::LabelPair::default();
    label.set_name(name.to_owned());
    label.set_value(value);
    label
}

/// The last bucket has no upper bound. The encoder adds it, from the total count.
fn convert_histogram(distribution: &HistogramSnapshot) -> proto::Histogram {
    let mut buckets = Vec::new();
    let mut cumulative_count = 0;
    for &(upper_bound, count) in distribution.buckets.iter().filter(|(upper_bound, _)| *upper_bound < f64::MAX) {
        cumulative_count += count;
        let mut bucket = proto::Bucket::default();
        bucket.set_upper_bound(upper_bound);
        bucket.set_cumulative_count(cumulative_count);
        buckets.push(bucket);
    }
    let mut histogram = proto::Histogram::default();
    histogram.set_sample_count(distribution.count());
    histogram.set_sample_sum(distribution.sum);
    histogram.set_bucket(buckets);
    histogram
}
