//! Latencies of requests by the labels that a front end gives them.
//!
//! The table has a fixed size and no lock. Kinds of calls that do not fit are counted together.

use std::hash::BuildHasher;
use std::sync::OnceLock;
use std::time::Duration;

use foldhash::fast::FixedState;

use super::histogram::{BucketBounds, Histogram, HistogramSnapshot};

/// Apache's buckets, in microseconds.
static MILLIS: BucketBounds<9> =
    BucketBounds { bounds: [1000, 3000, 5000, 7000, 10_000, 100_000, 1_000_000, 2_000_000, 3_000_000], per_unit: 1000 };
/// Number of different kinds of calls: some ninety requests, each with its success and a few errors.
const SLOTS: usize = 512;
/// Number of slots that are probed for one call.
const PROBES: usize = 16;

/// A kind of completed request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RpcMetricLabels {
    pub(crate) protocol: &'static str,
    /// `None` for all unknown requests, because clients choose their codes.
    pub(crate) request: Option<&'static str>,
    pub(crate) response: Option<&'static str>,
    pub(crate) long_polling: bool,
    pub(crate) oneway: bool,
}

pub(crate) struct RpcLatencyHistograms {
    slots: Box<[LabeledLatencyHistogram]>,
    others: Histogram<9>,
}

struct LabeledLatencyHistogram {
    /// The labels, and the number that stands for them.
    labels: OnceLock<(u64, RpcMetricLabels)>,
    times: Histogram<9>,
}

impl RpcLatencyHistograms {
    pub(crate) fn new() -> Self {
        let slot = || LabeledLatencyHistogram { labels: OnceLock::new(), times: Histogram::new(&MILLIS) };
        Self { slots: std::iter::repeat_with(slot).take(SLOTS).collect(), others: Histogram::new(&MILLIS) }
    }

    /// `id` is a number that the front end has for these labels alone, so that no strings are hashed or compared.
    pub(crate) fn add(&self, id: u64, labels: RpcMetricLabels, took: Duration, times: u64) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.histogram(id, labels).add(micros, times);
    }

    fn histogram(&self, id: u64, labels: RpcMetricLabels) -> &Histogram<9> {
        let start = FixedState::default().hash_one(id) as usize % SLOTS;
        let mut probed = (0..PROBES).map(|probe| &self.slots[(start + probe) % SLOTS]);
        let found = probed.find(|slot| slot.labels.get_or_init(|| (id, labels)).0 == id);
        found.map_or(&self.others, |slot| &slot.times)
    }

    /// Returns the latencies of each kind of call. `None` stands for all that did not fit.
    pub(crate) fn latencies(&self) -> Vec<(Option<RpcMetricLabels>, HistogramSnapshot)> {
        let used = self.slots.iter().filter_map(|slot| Some((Some(slot.labels.get()?.1), slot.times.distribution())));
        let others = Some((None, self.others.distribution())).filter(|(_, others)| others.count() > 0);
        used.chain(others).collect()
    }
}
