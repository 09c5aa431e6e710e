//! Streams the progress of a purchase as server-sent events, until it is decided. Polling the purchase shows the same.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::http::StatusCode;
use futures_util::stream::unfold;
use shop_platform::http::{EventStream, Problem};
use tokio_util::sync::CancellationToken;

use crate::purchases::{PurchaseProcessor, PurchaseProgress};
use crate::queue_position::{MessageLocation, QueuePosition, QueueTracker};
use crate::responses::ErrorResponse;

/// Each open stream holds a connection and polls for changes. Further buyers poll.
const MAX_STREAMS: usize = 2_000;
/// A user may watch from several windows.
const MAX_STREAMS_PER_USER: usize = 3;
/// The bounds of the poll interval. A buyer who is far from the front needs fewer updates.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(500);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A buyer this near to the front is polled at the minimum interval, also while the rate of the queue is unknown.
const NEAR_FRONT_POSITION: u64 = 100;

/// The users who watch, each once for each of his streams.
#[derive(Clone, Debug, Default)]
pub(crate) struct StreamLimiter(Arc<Mutex<Vec<String>>>);

/// An open stream. Dropping it makes room for another.
struct StreamPermit {
    user_id: String,
    limiter: StreamLimiter,
}

impl StreamLimiter {
    fn admit(&self, user_id: &str) -> Result<StreamPermit, ErrorResponse> {
        let mut users = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let own = users.iter().filter(|user| *user == user_id).count();
        if users.len() >= MAX_STREAMS || own >= MAX_STREAMS_PER_USER {
            let detail = "too many streams are open: poll GET /sales/{sale}/purchases/{id}?wait=30 instead";
            let problem = Problem::new(StatusCode::TOO_MANY_REQUESTS, "too_many_streams", detail);
            return Err(ErrorResponse::RateLimited(problem, MAX_POLL_INTERVAL));
        }
        users.push(user_id.to_owned());
        Ok(StreamPermit { user_id: user_id.to_owned(), limiter: self.clone() })
    }
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        let mut users = self.limiter.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(own) = users.iter().position(|user| *user == self.user_id) {
            users.swap_remove(own);
        }
    }
}

/// One purchase, and what its buyer knows about it.
pub(crate) struct PurchaseWatchContext {
    pub(crate) purchases: PurchaseProcessor,
    pub(crate) queue_tracker: QueueTracker,
    pub(crate) sale_id: String,
    pub(crate) user_id: String,
    pub(crate) purchase_id: String,
    pub(crate) stopping: CancellationToken,
}

impl PurchaseWatchContext {
    pub(crate) fn events(self, stream_limiter: &StreamLimiter) -> Result<EventStream<PurchaseProgress>, ErrorResponse> {
        let permit = stream_limiter.admit(&self.user_id)?;
        let poller = ProgressPoller { watch: self, location: None, last: None, _permit: permit };
        Ok(EventStream::new(unfold(poller, |mut poller| async move { Some((poller.next().await?, poller)) })))
    }
}

struct ProgressPoller {
    watch: PurchaseWatchContext,
    location: Option<MessageLocation>,
    last: Option<PurchaseProgress>,
    _permit: StreamPermit,
}

impl ProgressPoller {
    /// Returns the next change. Returns `None` once the purchase is decided, or when the service stops.
    async fn next(&mut self) -> Option<PurchaseProgress> {
        let stopping = self.watch.stopping.clone();
        stopping.run_until_cancelled(Box::pin(self.next_change())).await?
    }

    async fn next_change(&mut self) -> Option<PurchaseProgress> {
        loop {
            match &self.last {
                Some(PurchaseProgress::Queued(estimate)) => tokio::time::sleep(poll_interval(estimate)).await,
                Some(_) => return None,
                None => {}
            }
            let progress = self.poll().await;
            if progress.is_some() && progress != self.last {
                self.last.clone_from(&progress);
                return progress;
            }
            if progress.is_none() {
                tokio::time::sleep(MIN_POLL_INTERVAL).await;
            }
        }
    }

    /// Returns `None` if Redis or order-service is unavailable.
    async fn poll(&mut self) -> Option<PurchaseProgress> {
        let PurchaseWatchContext { purchases, queue_tracker, sale_id, user_id, purchase_id, .. } = &self.watch;
        let progress = purchases.progress(sale_id, user_id, purchase_id).await.ok()?;
        if !matches!(progress, PurchaseProgress::Queued(_)) {
            return Some(progress);
        }
        if self.location.is_none() {
            self.location = queue_tracker.find(purchase_id).await;
        }
        let estimate = match &self.location {
            Some(location) => queue_tracker.estimate(location).await,
            None => QueuePosition::default(),
        };
        Some(PurchaseProgress::Queued(estimate))
    }
}

fn poll_interval(estimate: &QueuePosition) -> Duration {
    match estimate.estimated_wait_ms {
        Some(wait_ms) => (Duration::from_millis(wait_ms) / 4).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL),
        None if estimate.position.is_some_and(|position| position > NEAR_FRONT_POSITION) => MAX_POLL_INTERVAL,
        None => MIN_POLL_INTERVAL,
    }
}
