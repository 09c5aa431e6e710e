//! The outbox holds messages in a table, in the transactions that they belong to. It is used while no broker takes half
//! messages. This module decides when it is used, and how many messages may wait.

mod row;

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use tokio::{sync::Notify, time::Instant};

use crate::clock;
pub(crate) use row::{PendingOutboxMessage, relayed, row};

/// Settings of the outbox. Without an outbox, a producer rejects transactions while no broker takes half messages.
#[derive(Clone, Copy, Debug)]
pub struct OutboxOptions {
    /// About how many messages may wait. Beyond it, transactions are rejected. The number is not exact, because an
    /// instance counts the messages of the others only every few seconds.
    pub limit: u64,
    /// How long no transaction tries the broker after one has failed there. Then one of them tries it again.
    pub retry_broker_after: Duration,
}

impl Default for OutboxOptions {
    fn default() -> Self {
        Self { limit: 100_000, retry_broker_after: Duration::from_secs(1) }
    }
}

/// State that the transactions of a producer share with its relay.
pub(crate) struct Outbox {
    options: OutboxOptions,
    /// Number of waiting rows: the relay's last count, and the rows written since.
    waiting: AtomicU64,
    began: Instant,
    /// When a transaction tries the broker again, in milliseconds after `began`. [`UP`]: all transactions use the broker.
    tries_at_ms: AtomicU64,
    /// Wakes the relay when it has something to do.
    pub(crate) stored: Notify,
}

const UP: u64 = 0;

impl Outbox {
    pub(crate) fn new(options: OutboxOptions) -> Self {
        Self {
            options,
            waiting: AtomicU64::new(0),
            began: clock::instant(),
            tries_at_ms: AtomicU64::new(UP),
            stored: Notify::new(),
        }
    }

    /// Says whether this transaction tries the broker. While the broker is down this is true for one transaction at a time.
    /// The next one gets its turn when that one has not returned within `send_timeout`.
    pub(crate) fn tries_broker(&self, send_timeout: Duration) -> bool {
        match self.tries_at_ms.load(Ordering::Relaxed) {
            UP => true,
            at if at > self.in_ms(Duration::ZERO) => false,
            at => {
                let next = self.in_ms(send_timeout);
                self.tries_at_ms.compare_exchange(at, next, Ordering::Relaxed, Ordering::Relaxed).is_ok()
            }
        }
    }

    pub(crate) fn is_broker_down(&self) -> bool {
        self.tries_at_ms.load(Ordering::Relaxed) != UP
    }

    pub(crate) fn broker_is_up(&self) {
        if self.is_broker_down() {
            self.tries_at_ms.store(UP, Ordering::Relaxed);
        }
    }

    pub(crate) fn broker_is_down(&self) {
        self.tries_at_ms.store(self.in_ms(self.options.retry_broker_after), Ordering::Relaxed);
    }

    /// Returns the time `after` from now, for `tries_at_ms`. Never returns [`UP`].
    fn in_ms(&self, after: Duration) -> u64 {
        u64::try_from((clock::instant() - self.began + after).as_millis()).unwrap_or(u64::MAX).max(1)
    }

    pub(crate) fn waiting(&self) -> u64 {
        self.waiting.load(Ordering::Relaxed)
    }

    pub(crate) fn limit(&self) -> u64 {
        self.options.limit
    }

    pub(crate) fn on_row_stored(&self) {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        self.stored.notify_one();
    }

    pub(crate) fn on_rows_deleted(&self, rows: u64) {
        let less = |waiting: u64| Some(waiting.saturating_sub(rows));
        let _ = self.waiting.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less);
    }

    pub(crate) fn set_waiting(&self, waiting: u64) {
        self.waiting.store(waiting, Ordering::Relaxed);
    }
}
