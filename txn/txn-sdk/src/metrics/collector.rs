//! Shows the counters of a producer or consumer in a registry of the crate `prometheus`. They are read at each scrape,
//! so a transaction pays nothing for it.

use prometheus::{
    IntCounter, IntGauge, Opts, Registry,
    core::{Collector, Desc},
    proto::MetricFamily,
};

use super::MetricSample;

/// Registers the metrics that `samples` returns, with the label `group`.
pub(crate) fn register(
    registry: &Registry,
    group: &str,
    samples: impl Fn() -> Vec<MetricSample> + Send + Sync + 'static,
) -> prometheus::Result<()> {
    let mut descriptors = Vec::new();
    for sample in samples() {
        descriptors.extend(metric(group, sample)?.desc().into_iter().cloned());
    }
    registry.register(Box::new(SampleCollector { group: group.to_owned(), descriptors, samples }))
}

struct SampleCollector<F> {
    group: String,
    descriptors: Vec<Desc>,
    samples: F,
}

impl<F: Fn() -> Vec<MetricSample> + Send + Sync> Collector for SampleCollector<F> {
    fn desc(&self) -> Vec<&Desc> {
        self.descriptors.iter().collect()
    }

    /// Returns a family for each sample. The registry merges those that have one name.
    fn collect(&self) -> Vec<MetricFamily> {
        // Only an invalid name is an error, and `register` has checked the names.
        let metrics = (self.samples)().into_iter().filter_map(|sample| metric(&self.group, sample).ok());
        metrics.flat_map(|metric| metric.collect()).collect()
    }
}

fn metric(group: &str, sample: MetricSample) -> prometheus::Result<Box<dyn Collector>> {
    let mut options = Opts::new(sample.name, sample.help).const_label("group", group);
    if let Some((name, value)) = sample.label {
        options = options.const_label(name, value);
    }
    if sample.name.ends_with("_total") {
        let counter = IntCounter::with_opts(options)?;
        counter.inc_by(sample.value);
        Ok(Box::new(counter))
    } else {
        let gauge = IntGauge::with_opts(options)?;
        gauge.set(i64::try_from(sample.value).unwrap_or(i64::MAX));
        Ok(Box::new(gauge))
    }
}
