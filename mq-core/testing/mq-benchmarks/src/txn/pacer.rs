//! The clock of the measured service: when each order is due, and when its transaction began, committed and ended.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::{Instant, sleep_until};

/// Hands out order ids to the workers.
pub(crate) struct OrderPacer {
    next: AtomicU64,
    first_id: u64,
    /// Orders a second. With 0 every order is due at once.
    rate: u64,
    began: Instant,
    end: Instant,
}

impl OrderPacer {
    pub(crate) fn new(first_id: u64, rate: u64, began: Instant, end: Instant) -> Self {
        Self { next: AtomicU64::new(0), first_id, rate, began, end }
    }

    /// Returns the next order once it is due, and `None` when the time is over.
    pub(crate) async fn next_order(&self) -> Option<u64> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        if let Some(nanos) = (number * 1_000_000_000).checked_div(self.rate) {
            sleep_until((self.began + Duration::from_nanos(nanos)).min(self.end)).await;
        }
        (Instant::now() < self.end).then_some(self.first_id + number)
    }
}

/// A line of the service's output.
pub(crate) struct CommittedOrder {
    pub(crate) id: u64,
    /// When the service called `commit`.
    pub(crate) commit_unix_micros: u64,
    /// From the call of `begin` until `commit` returned. Not every service reports it.
    pub(crate) transaction_micros: Option<u64>,
    /// The duration of `commit` alone. Only the services of `languages` report it.
    pub(crate) commit_micros: Option<u64>,
}

impl CommittedOrder {
    /// Reads the fields in their order, separated by blanks. Returns `None` for any other line.
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let mut numbers = line.split(' ').map(|word| word.parse::<u64>().ok());
        Some(Self {
            id: numbers.next()??,
            commit_unix_micros: numbers.next()??,
            transaction_micros: numbers.next().flatten(),
            commit_micros: numbers.next().flatten(),
        })
    }

    /// Returns the milliseconds from the call of `commit` until the arrival of the message.
    pub(crate) fn delivery_ms(&self, arrival_unix_micros: u64) -> f64 {
        arrival_unix_micros.saturating_sub(self.commit_unix_micros) as f64 / 1000.0
    }
}

pub(crate) fn unix_micros() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64
}
