//! Runs a load and takes samples of it, for live charts.

use std::mem::{replace, take};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::Result;
use mq_bench::histogram::LatencyHistogram;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::report::LoadReport;
use super::sale::DatabaseStock;
use super::{LoadOptions, PreparedLoad, PurchaseResponseKind};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// A moment of a load. Rates are per second. Rates and percentiles cover the time since the previous sample.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, JsonSchema)]
pub(crate) struct LoadSample {
    /// Seconds since the first buyer came.
    at_s: f64,
    arrivals: f64,
    accepted: f64,
    sold_out: f64,
    /// Requests with any other response, or with none.
    failed: f64,
    /// Purchases that have reached the database, also those that still wait there or that it has rejected.
    database_purchases: f64,
    /// `null` if there was no response.
    p50_ms: Option<f64>,
    p99_ms: Option<f64>,
    /// Buyers who wait for a response, or who have a unit and wait for their order.
    waiting: u64,
    /// The units that the database has left.
    left: u64,
}

/// Passes on a sample each second, and one at the end.
///
/// `begun_purchases` counts the purchases that reach the database without a queue. With a queue it is `None`: the consumer then
/// takes new purchases only after it has written the previous ones, so its orders are all that reaches the database.
pub(crate) async fn run(
    options: LoadOptions,
    begun_purchases: Option<&AtomicU64>,
    on_sample: impl Fn(LoadSample),
) -> Result<LoadReport> {
    let mut sampler = LoadSampler { buyers: options.buyers as u64, rate: options.rate, ..LoadSampler::default() };
    let load = PreparedLoad::prepare(options).await?;
    let sale = load.sale.clone();
    // The channel has at most one entry for each buyer. The load is a task, so that it goes on while the database is asked.
    let (sender, receiver) = mpsc::channel();
    let running = load.run(move |call| sender.send((call.outcome, call.took)).unwrap_or_default());
    let mut running = pin!(AbortOnDropHandle::new(mq_process::spawn(running)));
    let started = Instant::now();
    loop {
        let ended = timeout(SAMPLE_INTERVAL, &mut running).await;
        // A database that does not respond now leaves a gap in the chart.
        if let Ok(stock) = sale.stock().await {
            receiver.try_iter().for_each(|(kind, took)| sampler.count(kind, took));
            let purchases = begun_purchases.map_or(stock.orders, |count| count.load(Ordering::Relaxed));
            on_sample(sampler.sample(started.elapsed(), stock, purchases));
        }
        if let Ok(report) = ended {
            return report?;
        }
    }
}

#[derive(Default)]
struct LoadSampler {
    buyers: u64,
    rate: u32,
    /// All buyers whose request has ended without a unit.
    rejected: u64,
    sampled_at: Duration,
    sampled_purchases: u64,
    recent: RecentResponseStats,
}

/// The responses since the previous sample.
#[derive(Default)]
struct RecentResponseStats {
    accepted: u32,
    sold_out: u32,
    failed: u32,
    times: LatencyHistogram,
}

impl LoadSampler {
    fn count(&mut self, kind: PurchaseResponseKind, took: Duration) {
        match kind {
            PurchaseResponseKind::Accepted => self.recent.accepted += 1,
            PurchaseResponseKind::SoldOut => self.recent.sold_out += 1,
            _ => self.recent.failed += 1,
        }
        self.rejected += u64::from(kind != PurchaseResponseKind::Accepted);
        self.recent.times.record(took);
    }

    fn sample(&mut self, at: Duration, stock: DatabaseStock, database_purchases: u64) -> LoadSample {
        let RecentResponseStats { accepted, sold_out, failed, times } = take(&mut self.recent);
        let seconds = (at - self.sampled_at).as_secs_f64();
        let arrived = |at: Duration| self.buyers.min((at.as_secs_f64() * f64::from(self.rate)).ceil() as u64);
        let came = arrived(at);
        let arrivals = came - arrived(self.sampled_at);
        self.sampled_at = at;
        let purchases = database_purchases.saturating_sub(replace(&mut self.sampled_purchases, database_purchases));
        let responses = accepted + sold_out + failed;
        LoadSample {
            at_s: at.as_secs_f64(),
            arrivals: arrivals as f64 / seconds,
            accepted: f64::from(accepted) / seconds,
            sold_out: f64::from(sold_out) / seconds,
            failed: f64::from(failed) / seconds,
            database_purchases: purchases as f64 / seconds,
            p50_ms: (responses > 0).then(|| times.percentile_ms(50.0)),
            p99_ms: (responses > 0).then(|| times.percentile_ms(99.0)),
            waiting: came.saturating_sub(self.rejected + stock.orders),
            left: stock.units.saturating_sub(stock.sold + stock.reserved),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buyer_counts_as_waiting_until_rejected_or_ordered() {
        let mut sampler = LoadSampler { buyers: 8, rate: 10, ..LoadSampler::default() };
        for kind in [
            PurchaseResponseKind::Accepted,
            PurchaseResponseKind::Accepted,
            PurchaseResponseKind::SoldOut,
            PurchaseResponseKind::Missing,
        ] {
            sampler.count(kind, Duration::from_millis(1));
        }
        let with_orders = |orders| DatabaseStock { units: 2, sold: 0, reserved: orders, orders };
        let first = sampler.sample(Duration::from_millis(500), with_orders(1), 1);
        assert_eq!([first.arrivals, first.accepted, first.sold_out, first.failed], [10.0, 4.0, 2.0, 2.0]);
        assert_eq!((first.waiting, first.left, first.p99_ms), (2, 1, Some(1.0)));
        let second = sampler.sample(Duration::from_secs(2), with_orders(2), 2);
        assert_eq!((second.arrivals, second.waiting, second.left, second.p99_ms), (2.0, 4, 0, None));
        assert_eq!([first.database_purchases, second.database_purchases], [2.0, 1.0 / 1.5]);
    }

    #[test]
    fn database_that_writes_nothing_still_shows_its_load() {
        let mut sampler = LoadSampler { buyers: 100, rate: 10, ..LoadSampler::default() };
        let stock = DatabaseStock { units: 50, sold: 0, reserved: 0, orders: 0 };
        let samples = [(1, 10), (3, 30)].map(|(at_s, begun)| sampler.sample(Duration::from_secs(at_s), stock, begun));
        assert_eq!(samples.map(|sample| (sample.database_purchases, sample.left)), [(10.0, 50); 2]);
    }
}
