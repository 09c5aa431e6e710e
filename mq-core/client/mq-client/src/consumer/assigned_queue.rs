//! The state of one queue that this consumer reads: its offset, its messages in flight, and its lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mq_protocol::body::MessageQueue;
use mq_protocol::ids::QueueOffset;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::in_flight::{FlowControlLimits, InFlightMessages};
use super::key_scheduler::KeyScheduler;
use super::read_status::ReadStatus;
use crate::message::ReceivedMessage;

/// How long the client relies on a lock after the broker granted it. The broker keeps it for 60 s.
const LOCK_TTL: Duration = Duration::from_secs(30);

pub(super) struct AssignedQueue {
    pub(super) queue: Arc<MessageQueue>,
    in_flight: Mutex<InFlightMessages>,
    /// For orderly consumers: the messages in flight, by key.
    pub(super) scheduler: Mutex<KeyScheduler>,
    /// Wakes the reader after messages were handled.
    settled: Notify,
    /// True once the last message in flight was handled, until the offset is committed.
    is_drained: AtomicBool,
    /// Cancelled when another member gets the queue. Then the results of running handlers do not count any more.
    pub(super) dropped: CancellationToken,
    locked_until: Mutex<Option<Instant>>,
    lock_changed: Notify,
    pub(super) read_status: ReadStatus,
}

impl AssignedQueue {
    pub(super) fn new(queue: Arc<MessageQueue>, position: QueueOffset) -> Self {
        Self {
            queue,
            in_flight: Mutex::new(InFlightMessages::new(position)),
            scheduler: Mutex::default(),
            settled: Notify::new(),
            is_drained: AtomicBool::new(false),
            dropped: CancellationToken::new(),
            locked_until: Mutex::new(None),
            lock_changed: Notify::new(),
            read_status: ReadStatus::default(),
        }
    }

    pub(super) fn next(&self) -> QueueOffset {
        self.in_flight.lock().next()
    }

    pub(super) fn pulled(&self, messages: &[ReceivedMessage], next: QueueOffset) {
        let sizes = messages.iter().map(|message| (message.queue_offset, message.memory()));
        self.in_flight.lock().pulled(sizes, next);
    }

    /// Removes handled messages from those in flight. Returns true if none is left.
    pub(super) fn settle(&self, messages: &[ReceivedMessage]) -> bool {
        let mut in_flight = self.in_flight.lock();
        for message in messages {
            in_flight.settle(message.queue_offset);
        }
        let is_drained = in_flight.is_empty();
        drop(in_flight);
        self.settled.notify_one();
        self.is_drained.fetch_or(is_drained, Ordering::Relaxed);
        is_drained
    }

    /// Returns whether the queue ran out of messages in flight since the last call.
    pub(super) fn take_drained(&self) -> bool {
        self.is_drained.swap(false, Ordering::Relaxed)
    }

    /// Discards the pulled messages and continues at `position`.
    pub(super) fn restart_at(&self, position: QueueOffset) {
        *self.in_flight.lock() = InFlightMessages::new(position);
    }

    /// Discards the pulled messages that are not handled yet. They are pulled again. No worker may be running.
    pub(super) fn restart(&self) {
        *self.scheduler.lock() = KeyScheduler::default();
        let mut in_flight = self.in_flight.lock();
        *in_flight = InFlightMessages::new(in_flight.committable());
    }

    pub(super) async fn wait_for_capacity(&self, limits: FlowControlLimits) {
        while !self.in_flight.lock().has_capacity(limits) {
            self.settled.notified().await;
        }
    }

    /// Returns the offset to commit: everything before it is handled.
    pub(super) fn committable(&self) -> QueueOffset {
        self.in_flight.lock().committable()
    }

    pub(super) fn set_locked(&self, locked: bool) {
        *self.locked_until.lock() = locked.then(|| Instant::now() + LOCK_TTL);
        self.lock_changed.notify_one();
    }

    pub(super) fn is_locked(&self) -> bool {
        self.locked_until.lock().is_some_and(|until| until > Instant::now())
    }

    pub(super) async fn wait_for_lock(&self) {
        while !self.is_locked() {
            self.lock_changed.notified().await;
        }
    }
}
