//! Estimates how many purchases are ahead of a buyer's, and how long they will take. Only the broker knows their order, so it is queried.
//! If it does not respond, the buyer's position is unknown, and nothing else is affected.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mq_admin::{Admin, QueueProgress};
use mq_client::{Client, MessageQueue};
use schemars::JsonSchema;
use serde::Serialize;
use shop_platform::events;
use shop_platform::sales::PURCHASES_GROUP;
use tokio::sync::Mutex;

/// How long the consumer group's progress is cached for all waiting buyers.
const STATS_TTL: Duration = Duration::from_millis(500);
/// The rate of the queue is measured over this time, because consumers report their progress about once a second.
const RATE_WINDOW: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct QueuePosition {
    /// 1 for the purchase that becomes an order next.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub position: Option<u64>,
    /// Missing until the rate of the queue is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub estimated_wait_ms: Option<u64>,
}

/// Where the message of a purchase is stored. It never changes.
#[derive(Clone, Debug)]
pub struct MessageLocation {
    queue: Arc<MessageQueue>,
    offset: u64,
}

#[derive(Clone)]
pub struct QueueTracker {
    admin: Admin,
    stats: Arc<Mutex<QueueStats>>,
}

impl QueueTracker {
    pub fn new(queue: Client) -> QueueTracker {
        QueueTracker { admin: Admin::with_client(queue), stats: Arc::default() }
    }

    pub async fn find(&self, purchase_id: &str) -> Option<MessageLocation> {
        let found = self.admin.messages_by_key(events::SALE_PURCHASE, purchase_id, false).await;
        let found = found.inspect_err(|error| tracing::debug!(%error, "cannot find the purchase in the queue")).ok()?;
        found.first().map(|message| MessageLocation { queue: message.queue.clone(), offset: message.queue_offset.0 })
    }

    pub async fn estimate(&self, location: &MessageLocation) -> QueuePosition {
        let mut stats = self.stats.lock().await;
        if stats.fetched_at.is_none_or(|at| at.elapsed() >= STATS_TTL) {
            let result = self.admin.progress(PURCHASES_GROUP, Some(events::SALE_PURCHASE)).await;
            // A failure is cached too, so that buyers do not wait for an unreachable broker one after the other.
            stats.fetched_at = Some(Instant::now());
            match result {
                Ok(progress) => stats.update(progress.queues, Instant::now()),
                Err(error) => tracing::debug!(%error, "the progress of the queue is unknown"),
            }
        }
        stats.estimate(location)
    }
}

/// What is known about the queue of purchases.
#[derive(Debug, Default)]
struct QueueStats {
    /// When the broker was last queried.
    fetched_at: Option<Instant>,
    queues: Vec<QueueProgress>,
    /// How many purchases were decided at each time.
    samples: VecDeque<(Instant, u64)>,
}

impl QueueStats {
    fn update(&mut self, queues: Vec<QueueProgress>, now: Instant) {
        let total = queues.iter().map(QueueProgress::finished).sum();
        self.queues = queues;
        self.samples.push_back((now, total));
        while self.samples.front().is_some_and(|(at, _)| now.duration_since(*at) > RATE_WINDOW) {
            self.samples.pop_front();
        }
    }

    fn estimate(&self, location: &MessageLocation) -> QueuePosition {
        let Some(position) = self.position(location) else { return QueuePosition::default() };
        let wait_ms = self.per_second().map(|rate| (position as f64 / rate * 1000.0) as u64);
        QueuePosition { position: Some(position), estimated_wait_ms: wait_ms }
    }

    /// Purchases are spread evenly over the queues. So each queue has about as many of them ahead as the buyer's own queue.
    fn position(&self, location: &MessageLocation) -> Option<u64> {
        let own = self.queues.iter().find(|queue| queue.queue == *location.queue)?;
        let ahead = location.offset.saturating_sub(own.finished());
        let others = self.queues.iter().filter(|queue| queue.queue != *location.queue);
        Some(1 + ahead + others.map(|queue| queue.lag().min(ahead)).sum::<u64>())
    }

    fn per_second(&self) -> Option<f64> {
        let ((start, first), (end, last)) = (self.samples.front()?, self.samples.back()?);
        let decided = last.checked_sub(*first).filter(|decided| *decided > 0)?;
        Some(decided as f64 / end.duration_since(*start).as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use mq_client::QueueOffset;

    use super::*;

    fn queue(queue_id: u32) -> MessageQueue {
        MessageQueue { topic: "T".into(), broker_name: "b".into(), queue_id }
    }

    fn progress(queue_id: u32, committed: u64, end: u64) -> QueueProgress {
        let (committed, end) = (QueueOffset(committed), QueueOffset(end));
        QueueProgress {
            queue: queue(queue_id),
            end,
            committed,
            oldest: committed,
            in_flight: 0,
            popped: 0,
            delayed: 0,
            consumed_at: None,
        }
    }

    #[test]
    fn position_counts_purchases_ahead_in_all_queues() {
        let start = Instant::now();
        let mut stats = QueueStats::default();
        let location = MessageLocation { queue: Arc::new(queue(0)), offset: 50 };
        stats.update(vec![progress(0, 10, 90), progress(1, 10, 90), progress(2, 10, 12)], start);
        assert_eq!(
            stats.estimate(&location),
            QueuePosition { position: Some(1 + 40 + 40 + 2), estimated_wait_ms: None }
        );
        stats.update(
            vec![progress(0, 30, 90), progress(1, 30, 90), progress(2, 12, 12)],
            start + Duration::from_secs(2),
        );
        // 42 purchases were decided in 2 s.
        assert_eq!(
            stats.estimate(&location),
            QueuePosition { position: Some(1 + 20 + 20), estimated_wait_ms: Some(1952) }
        );
        stats.update(vec![progress(0, 90, 90)], start + Duration::from_secs(60));
        assert_eq!(stats.estimate(&location), QueuePosition { position: Some(1), estimated_wait_ms: None });
    }
}
