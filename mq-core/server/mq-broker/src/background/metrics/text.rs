//! Prints metrics as OpenMetrics text.

use std::borrow::Cow;
use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use super::{Labels, MetricFamily, MetricKind, MetricValue};

#[derive(Debug)]
struct MetricFamilies(Vec<MetricFamily>);

impl Collector for MetricFamilies {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        for family in self.0.iter().filter(|family| !family.rows.is_empty()) {
            let kind = match family.kind {
                MetricKind::Counter => MetricType::Counter,
                MetricKind::Gauge => MetricType::Gauge,
                MetricKind::Histogram => MetricType::Histogram,
            };
            let mut metric = encoder.encode_descriptor(family.name, family.help, None, kind)?;
            for (labels, value) in &family.rows {
                let mut row = metric.encode_family(labels)?;
                match value {
                    MetricValue::Number(value) if family.kind == MetricKind::Counter => {
                        row.encode_counter::<NoLabelSet, _, u64>(value, None)?;
                    }
                    MetricValue::Number(value) => row.encode_gauge(&i64::try_from(*value).unwrap_or(i64::MAX))?,
                    MetricValue::Distribution(distribution) => {
                        row.encode_histogram::<NoLabelSet>(
                            distribution.sum,
                            distribution.count(),
                            &distribution.buckets,
                            None,
                        )?;
                    }
                }
            }
        }
        Ok(())
    }
}

/// prometheus-client prints values as they are, and Prometheus rejects the whole response for one stray quote.
fn escape(labels: &mut [(&'static str, String)]) {
    for (_, value) in labels.iter_mut().filter(|(_, value)| value.contains(['\\', '"', '\n'])) {
        *value = value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
    }
}

/// Prints metrics. Each row gets the labels of `node`.
pub(super) fn print(mut node: Labels, mut families: Vec<MetricFamily>) -> String {
    escape(&mut node);
    families.iter_mut().flat_map(|family| &mut family.rows).for_each(|(labels, _)| escape(labels));
    let labels = node.into_iter().map(|(name, value)| (Cow::Borrowed(name), Cow::Owned(value)));
    let mut registry = Registry::with_labels(labels);
    registry.register_collector(Box::new(MetricFamilies(families)));
    let mut out = String::new();
    text::encode(&mut out, &registry).expect("a text takes any write");
    out
}
