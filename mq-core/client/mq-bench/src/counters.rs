//! Counts what the load did while it was measured. It belongs to one thread, so plain cells are enough.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

use crate::histogram::LatencyHistogram;

pub(crate) struct LoadCounters {
    measuring: Cell<bool>,
    over: Cell<bool>,
    limit: u64,
    done: Cell<u64>,
    bytes: Cell<u64>,
    failed: Cell<u64>,
    first_error: RefCell<Option<String>>,
    latency: RefCell<LatencyHistogram>,
    reached: Notify,
    /// Connections that have had no response yet.
    awaiting_response: Cell<usize>,
    all_responded: Notify,
    /// The consumer groups that the load has created for this run only.
    pub(crate) temporary_groups: RefCell<Vec<String>>,
}

impl LoadCounters {
    pub(crate) fn new(count: Option<u64>) -> Self {
        Self {
            measuring: Cell::new(false),
            over: Cell::new(false),
            limit: count.unwrap_or(u64::MAX),
            done: Cell::new(0),
            bytes: Cell::new(0),
            failed: Cell::new(0),
            first_error: RefCell::new(None),
            latency: RefCell::default(),
            reached: Notify::new(),
            awaiting_response: Cell::new(0),
            all_responded: Notify::new(),
            temporary_groups: RefCell::default(),
        }
    }

    /// The warm-up waits for the first response on this many connections.
    pub(crate) fn expect_connections(&self, connections: usize) {
        self.awaiting_response.set(connections);
    }

    /// A connection calls this once, at its first response.
    pub(crate) fn on_first_response(&self) {
        self.awaiting_response.set(self.awaiting_response.get().saturating_sub(1));
        if self.awaiting_response.get() == 0 {
            self.all_responded.notify_one();
        }
    }

    pub(crate) fn awaiting_response(&self) -> usize {
        self.awaiting_response.get()
    }

    pub(crate) async fn all_responded(&self) {
        while self.awaiting_response() > 0 {
            self.all_responded.notified().await;
        }
    }

    pub(crate) fn begin(&self) {
        self.measuring.set(true);
    }

    pub(crate) fn end(&self) {
        self.measuring.set(false);
        self.over.set(true);
    }

    /// Workers send no new requests then.
    pub(crate) fn is_finished(&self) -> bool {
        self.over.get()
    }

    pub(crate) async fn count_reached(&self) {
        self.reached.notified().await;
    }

    /// Counts an accepted request with its messages and body bytes.
    pub(crate) fn succeeded(&self, began: Instant, messages: u64, bytes: u64) {
        self.succeeded_in(began.elapsed(), messages, bytes);
    }

    pub(crate) fn succeeded_in(&self, took: Duration, messages: u64, bytes: u64) {
        if !self.measuring.get() {
            return;
        }
        self.latency.borrow_mut().record(took);
        self.done.set(self.done.get() + messages);
        self.bytes.set(self.bytes.get() + bytes);
        if self.done.get() >= self.limit {
            self.over.set(true);
            self.reached.notify_one();
        }
    }

    pub(crate) fn failed(&self, why: impl FnOnce() -> String) {
        self.failed.set(self.failed.get() + 1);
        self.first_error.borrow_mut().get_or_insert_with(why);
    }

    pub(crate) fn done(&self) -> u64 {
        self.done.get()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.get()
    }

    /// The number of rejected requests, and why the first was rejected.
    pub(crate) fn failures(&self) -> (u64, Option<String>) {
        (self.failed.get(), self.first_error.borrow().clone())
    }

    pub(crate) fn latency(&self) -> LatencyHistogram {
        self.latency.borrow().clone()
    }
}
