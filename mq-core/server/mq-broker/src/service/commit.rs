//! The wait until records are durable and replicated, with its timeout and its end at a failover.
//!
//! A session keeps one queue for all its requests, and an awaited operation has its own. The coordinator learns of a
//! half message here, before its producer gets the receipt.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mq_protocol::ids::LogOffset;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use txn_coordinator::StoredHalf;

use super::Service;
use crate::broker::Broker;
use crate::error::BrokerError;
use crate::limits::MAX_WAITING_REQUESTS;
use crate::peers::connection::Connection;

/// Whether committed records have as many copies as `inSyncReplicas` asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicationOutcome {
    Complete,
    Insufficient,
}

/// After an error the records are in doubt.
pub(crate) type CommitResult = Result<ReplicationOutcome, BrokerError>;

/// Requests that wait for the log. `P` is what the caller keeps for all requests that wait for the same offset.
pub(crate) struct CommitWaitQueue<P> {
    broker: Arc<Broker>,
    high_watermark: watch::Receiver<LogOffset>,
    entries: CommitWaitEntries<P>,
}

/// Ordered by log offset. Offsets of one connection rarely decrease. A lower one then waits for the higher one before
/// it.
struct CommitWaitEntries<P>(VecDeque<CommitWaitEntry<P>>);

struct CommitWaitEntry<P> {
    at: LogOffset,
    since: Instant,
    half_messages: Vec<StoredHalf>,
    payload: P,
}

impl<P: Default> CommitWaitEntries<P> {
    fn entry(&mut self, at: LogOffset, now: Instant) -> &mut CommitWaitEntry<P> {
        if self.0.back().is_none_or(|last| last.at < at) {
            self.0.push_back(CommitWaitEntry { at, since: now, half_messages: Vec::new(), payload: P::default() });
        }
        self.0.back_mut().expect("pushed above if there was none")
    }

    fn take_committed(&mut self, high_watermark: LogOffset) -> Option<CommitWaitEntry<P>> {
        self.0.pop_front_if(|first| first.at <= high_watermark)
    }

    fn longest_wait(&self, now: Instant) -> Duration {
        self.0.front().map_or(Duration::ZERO, |first| now.saturating_duration_since(first.since))
    }
}

impl<P: Default> CommitWaitQueue<P> {
    pub(crate) fn new(service: &Service) -> Self {
        let broker = service.broker.clone();
        Self {
            high_watermark: broker.log.durability.high_watermark.subscribe(),
            broker,
            entries: CommitWaitEntries(VecDeque::new()),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.0.is_empty()
    }

    /// Adds a request that waits until the log is committed up to `at`, and returns the payload that it shares with its
    /// neighbours.
    pub(crate) fn push(&mut self, at: LogOffset, now: Instant, half: Option<StoredHalf>) -> &mut P {
        let entry = self.entries.entry(at, now);
        entry.half_messages.extend(half);
        &mut entry.payload
    }

    /// Requests a sync of the log if a request waits, also with asynchronous flushing.
    pub(crate) fn request_flush(&self) {
        if !self.is_empty() {
            self.broker.log.request_flush();
        }
    }

    pub(crate) fn longest_wait(&self, now: Instant) -> Duration {
        self.entries.longest_wait(now)
    }

    /// Completes when [`CommitWaitQueue::release`] may have something to do. Cancelling it loses nothing.
    pub(crate) async fn changed(&mut self) {
        // The queue keeps the broker, and so the sender, alive.
        let _ = self.high_watermark.changed().await;
    }

    /// Returns when [`CommitWaitQueue::expire`] is due. A wait for this broker's own disk has no limit.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        Some(self.entries.0.front()?.since + self.broker.replication.slave_timeout()?)
    }

    /// Ends the waits whose records are committed, and all others if this master has stepped down. `each` also gets the
    /// time at which a wait began.
    pub(crate) fn release(&mut self, mut each: impl FnMut(P, Instant, CommitResult)) {
        // Copy the value first: a borrow blocks the store's thread, which may hold a lock that a release needs.
        let high_watermark = *self.high_watermark.borrow_and_update();
        self.release_up_to(high_watermark, &mut each);
        if !self.is_empty() && self.broker.replication.role.replica().is_some() && self.broker.log.store.is_follower() {
            self.fail_overdue(Duration::ZERO, &BrokerError::master_changed(), each);
        }
    }

    /// Ends the waits for which the slaves have taken too long.
    pub(crate) fn expire(&mut self, each: impl FnMut(P, Instant, CommitResult)) {
        if let Some(limit) = self.broker.replication.slave_timeout() {
            self.fail_overdue(limit, &BrokerError::replication_timeout(limit), each);
        }
    }

    fn release_up_to(&mut self, high_watermark: LogOffset, mut each: impl FnMut(P, Instant, CommitResult)) {
        while let Some(CommitWaitEntry { at, since, half_messages, payload }) =
            self.entries.take_committed(high_watermark)
        {
            self.broker.leader_state.track_half_messages(&self.broker.transactions, half_messages);
            let is_complete = at <= self.broker.replication.role.fully_copied();
            each(
                payload,
                since,
                Ok(if is_complete { ReplicationOutcome::Complete } else { ReplicationOutcome::Insufficient }),
            );
        }
    }

    /// Fails the requests that have waited for `limit` and are not committed.
    fn fail_overdue(&mut self, limit: Duration, error: &BrokerError, mut each: impl FnMut(P, Instant, CommitResult)) {
        self.release_up_to(self.broker.log.store.visible(), &mut each);
        let now = Instant::now();
        let mut late_half_messages = Vec::new();
        while self.entries.longest_wait(now) >= limit
            && let Some(CommitWaitEntry { at, since, half_messages, payload }) = self.entries.0.pop_front()
        {
            late_half_messages.extend(half_messages.into_iter().map(|half| (at, half)));
            each(payload, since, Err(error.clone()));
        }
        track_later(&self.broker, late_half_messages);
    }
}

impl CommitWaitQueue<()> {
    pub(super) fn for_one(service: &Service, at: LogOffset) -> Self {
        let mut queue = Self::new(service);
        queue.push(at, Instant::now(), None);
        queue.request_flush();
        queue
    }

    /// Waits for the requests of the queue, which all belong to one append.
    pub(super) async fn wait(mut self) -> CommitResult {
        let mut ended = Ok(ReplicationOutcome::Complete);
        while !self.is_empty() {
            self.release(|(), _, result| ended = result);
            if self.is_empty() {
                break;
            }
            if self.broker.log.durability.failed.get().is_some() {
                return Err(BrokerError::store_failed());
            }
            match self.deadline() {
                None => self.changed().await,
                Some(deadline) => {
                    if timeout_at(deadline, self.changed()).await.is_err() {
                        self.expire(|(), _, result| ended = result);
                    }
                }
            }
        }
        ended
    }
}

impl<P> Drop for CommitWaitQueue<P> {
    fn drop(&mut self) {
        let entries = self.entries.0.drain(..);
        let half_messages = entries.flat_map(|CommitWaitEntry { at, half_messages, .. }| {
            half_messages.into_iter().map(move |half| (at, half))
        });
        track_later(&self.broker, half_messages.collect());
    }
}

/// Notes that an awaited send of this connection waits until the log is committed up to `at`.
pub(super) fn note_awaited_send(from: &Connection, at: LogOffset, now: Instant) {
    let mut sends = from.awaited_sends();
    if sends.len() < MAX_WAITING_REQUESTS {
        sends.push_back((at, now));
    }
}

/// Returns how long the connection's oldest awaited send has waited. Like a request in a session's queue, it counts
/// until it is committed or has timed out, even if its caller has given up.
pub(super) fn longest_awaited_send(broker: &Broker, from: &Connection, now: Instant) -> Duration {
    let high_watermark = broker.log.store.high_watermark();
    let timeout = broker.replication.slave_timeout().unwrap_or(Duration::MAX);
    let waited = |since: Instant| now.saturating_duration_since(since);
    let mut sends = from.awaited_sends();
    while sends.front().is_some_and(|&(at, since)| at <= high_watermark || waited(since) >= timeout) {
        sends.pop_front();
    }
    sends.front().map_or(Duration::ZERO, |&(_, since)| waited(since))
}

/// Half messages need checks even if their producer gets no receipt.
fn track_later(broker: &Arc<Broker>, half_messages: Vec<(LogOffset, StoredHalf)>) {
    if !half_messages.is_empty()
        && broker.log.durability.failed.get().is_none()
        && let Ok(runtime) = Handle::try_current()
    {
        runtime.spawn(track_after_commit(
            Arc::downgrade(broker),
            broker.log.durability.high_watermark.subscribe(),
            half_messages,
        ));
    }
}

/// The wait does not keep the broker alive, because it lasts for as long as slaves are missing.
async fn track_after_commit(
    broker: Weak<Broker>,
    mut high_watermark: watch::Receiver<LogOffset>,
    half_messages: Vec<(LogOffset, StoredHalf)>,
) {
    for (at, half) in half_messages {
        if high_watermark.wait_for(|high_watermark| *high_watermark >= at).await.is_err() {
            return;
        }
        let Some(broker) = broker.upgrade() else { return };
        broker.leader_state.track_half_messages(&broker.transactions, vec![half]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_for_one_offset_are_released_together() {
        let mut entries = CommitWaitEntries::<usize>(VecDeque::new());
        let now = Instant::now();
        assert_eq!(entries.longest_wait(now), Duration::ZERO);
        for at in [8, 8, 8, 9, 5] {
            entries.entry(LogOffset(at), now).payload += 1;
        }
        assert_eq!(entries.longest_wait(now + Duration::from_millis(70)), Duration::from_millis(70));
        assert!(entries.take_committed(LogOffset(7)).is_none());
        for (high_watermark, requests) in [(8, 3), (9, 2)] {
            assert_eq!(
                entries.take_committed(LogOffset(high_watermark)).map(|entry| entry.payload),
                Some(requests),
                "up to {high_watermark}"
            );
            assert!(entries.take_committed(LogOffset(high_watermark)).is_none());
        }
        assert!(entries.0.is_empty());
    }
}
