//! What the comparison with Apache's broker shows, and its goals. A ratio above 1 favours ours.

use mq_bench::goals::Goal::{self, AtLeast, AtMost, RatioAtLeast};
use mq_bench::goals::Measurement;
use mq_bench::statistics::SamplesByMetric;

use super::CompareApacheOptions;
use super::measurement::OVERLOAD;

/// `sync_ms` has the p50 and the p99 of the disk's syncs.
pub(crate) fn comparison(
    flush: &str,
    ours: &SamplesByMetric,
    apache: &SamplesByMetric,
    sync_ms: [f64; 2],
) -> Vec<Measurement> {
    let row = |what: &str, name: &str, summary: fn(&SamplesByMetric, &str) -> f64, goal: Option<Goal>| {
        let row = Measurement::new(format!("{flush}: {what}"), summary(ours, name)).with_goal(goal);
        if apache.values(name).is_empty() { row } else { row.with_reference(summary(apache, name)) }
    };
    let rate = |what: &str, name: &str, times| row(what, name, SamplesByMetric::median, Some(RatioAtLeast(times)));
    let cost = |what: &str, name: &str, limit: Option<f64>| {
        row(what, name, SamplesByMetric::median, limit.map(AtMost)).with_inverse_ratio()
    };
    let is_async = flush == "ASYNC_FLUSH";
    let [p50_wait, p99_wait] = sync_ms.map(|ms| if is_async { 0.0 } else { 2.0 * ms });
    vec![
        cost("send, µs CPU", "send.cpu", Some(if is_async { 5.0 } else { 7.0 })),
        rate("send, messages/s", "send.rate", 4.0),
        cost("batches of 64, µs CPU a message", "batch.cpu", Some(1.0)),
        rate("batches of 64, messages/s", "batch.rate", 1.0),
        cost("transaction, µs CPU", "txn.cpu", is_async.then_some(12.0)),
        rate("transactions/s", "txn.rate", if is_async { 5.0 } else { 10.0 }),
        cost("pull of 32, µs CPU a message", "pull.cpu", Some(0.9)),
        rate("pull of 32, messages/s", "pull.rate", 1.0),
        cost("pop of 32 and its acknowledgement, µs CPU a message", "pop.cpu", None),
        rate("pop of 32 and its acknowledgement, messages/s", "pop.rate", 1.0),
        cost("send to receive at 1,000/s, p50 ms", "latency.p50", Some(0.3 + p50_wait)),
        cost("send to receive at 1,000/s, p99 ms", "latency.p99", Some(1.0 + p99_wait)),
        cost("anonymous MiB after start", "memory at start", Some(64.0)),
        row("peak anonymous MiB in these runs", "memory", SamplesByMetric::maximum, Some(AtMost(256.0)))
            .with_inverse_ratio(),
        cost("requests rejected as busy", "rejected", None),
        cost("start to first acknowledgement, empty, s", "start", Some(0.2)),
    ]
}

/// Returns the results that have no counterpart of Apache's.
pub(crate) fn standalone_results(samples: &SamplesByMetric, options: &CompareApacheOptions) -> Vec<Measurement> {
    let CompareApacheOptions { clean_gib, unclean_gib, .. } = *options;
    let row = |what: &str, value, limit| Measurement::new(what, value).with_goal(AtMost(limit));
    let ratio = |name: &str, reference: &str| samples.median(name) / samples.median(reference);
    let overload = |what: &str, name: &str| Measurement::new(what, ratio(name, "1 topic.rate")).with_goal(AtLeast(0.8));
    vec![
        row("peak anonymous MiB with 1 to 1,000 topics and connections", samples.maximum("memory"), 256.0),
        row("peak anonymous MiB under overload at a fixed rate", samples.maximum("flood memory"), 256.0),
        row("15,000 idle connections, KiB each", samples.median("idle"), 20.0),
        row(&format!("start with {clean_gib} GiB after a clean stop, s"), samples.median("clean start"), 0.5),
        row(
            &format!("start with {unclean_gib} GiB after kill -9, s"),
            samples.median("unclean start"),
            3.0 * unclean_gib as f64,
        ),
        row("cost of 1,000 topics, relative to one", ratio("1000 topics.cpu", "1 topic.cpu"), 1.2),
        row("cost of 100 connections, relative to one", ratio("100 connections.cpu", "1 connection.cpu"), 1.2),
        overload("overload: rate with 64,000 requests in flight, relative to 256", "1000 connections.rate"),
        overload(&format!("overload: rate when {OVERLOAD:.0} times it is offered, relative to it"), "flood.rate"),
    ]
}

/// The times of the disk's syncs in the same run, on which the goals of latency depend.
pub(crate) fn disk([p50, p99]: [f64; 2]) -> [Measurement; 2] {
    [("p50", p50), ("p99", p99)]
        .map(|(name, ms)| Measurement::new(format!("disk: 1 KiB with fdatasync, {name} ms"), ms))
}
