//! The change feed publishes one full copy of the orders' tables, and then every change after its saved position. The
//! code for each database is in `sources`. It reads the analytics store's progress to tell how complete the store is,
//! and publishes another full copy if the store has missed a message.

use std::convert::Infallible;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use sea_orm::{DatabaseConnection, DbErr, EntityTrait};
use shop_platform::clock::Clock;
use shop_platform::publisher::PublishError;
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};
use txn_sdk::TxnProducer;

use super::changes::{ChangeBatch, CopyBoundary};
use super::publisher::{ChangePublisher, MAX_ROWS};
use super::store::only_row;
use super::tables::{progress, store_progress};

/// Changes are gathered for this long, so that many orders share the cost of a message.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(200);
/// How long the feed waits before it restarts a full copy, because another process may still be copying. If that
/// process publishes a page meanwhile, this one fails with `ConcurrentWriter`. The delay doubles with each unfinished
/// copy, so that two processes on a slow database do not interrupt each other for ever.
const COPY_TAKEOVER_DELAY: Duration = Duration::from_secs(1);
/// The pause after an error. It doubles up to the longest one.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// How often the feed queries the end of the source's log, and the store's progress.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// A source that does not respond, or has newer changes but sends nothing, for so long has lost the connection without an error.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How often the position is saved while other tables change, but no orders. The source can then drop its old log.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

/// A database that has orders and reports their changes.
pub(super) trait ChangeSource: Sized + Send {
    /// The end of the source's log at one moment.
    type End: Send;

    /// Connects, and rejects a server whose settings would lose changes. `reader` names the feed.
    fn connect(url: &str, reader: &str) -> impl Future<Output = Result<Self, FeedError>> + Send;
    /// Publishes all rows. Returns the log position at which the feed must continue to miss no change.
    fn copy(&mut self, publisher: &mut ChangePublisher) -> impl Future<Output = Result<String, FeedError>> + Send;
    /// Continues at a position. Fails with [`FeedError::PositionLost`] if the source no longer has all changes after it.
    fn follow(&mut self, position: &str) -> impl Future<Output = Result<(), FeedError>> + Send;
    /// Returns the next transactions, or after a moment without any an empty batch.
    fn next(&mut self) -> impl Future<Output = Result<ChangeBatch, FeedError>> + Send;
    /// Everything up to this position is published, so that the source may drop it.
    fn release(&mut self, position: &str) -> impl Future<Output = Result<(), FeedError>> + Send;
    /// Returns the end of the log. It checks the source's settings again, because they can change at any time.
    fn end(&mut self) -> impl Future<Output = Result<Self::End, FeedError>> + Send;
    /// Returns true once the batches went up to this end.
    fn has_reached(&self, end: &Self::End) -> bool;
}

#[derive(Debug, Error)]
pub(super) enum FeedError {
    /// The feed cannot work until a person changes something and restarts the process. The text says what.
    #[error("{0}")]
    Fatal(String),
    /// The source's log does not lead from the saved position to the present rows, so all rows are copied again.
    #[error("{0}")]
    PositionLost(String),
    #[error("another process feeds this store: the feed continues at its position")]
    ConcurrentWriter,
    #[error("the connection for changes failed: {0}")]
    Stream(String),
    #[error(transparent)]
    Database(#[from] DbErr),
    #[error(transparent)]
    Publish(#[from] PublishError),
}

impl FeedError {
    /// Rejects a source that leaves changes out of its log. It may have done so already, so the position is lost.
    #[cfg(any(feature = "mysql", feature = "postgres"))]
    pub(super) fn lossy_settings(remedies: &[String]) -> FeedError {
        FeedError::PositionLost(format!("analytics would miss changes of this server: {}", remedies.join("; ")))
    }
}

/// The time until which the store has everything, in Unix milliseconds.
#[derive(Clone, Debug, Default)]
pub(super) struct FeedTimeWatermark(Arc<AtomicI64>);

impl FeedTimeWatermark {
    pub(super) fn ms(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }

    fn advance_to(&self, ms: i64) {
        self.0.fetch_max(ms, Ordering::Relaxed);
    }
}

pub(super) struct ChangeFeed {
    /// The URL of the orders' database.
    pub url: String,
    /// The store's database.
    pub db: DatabaseConnection,
    pub txn: TxnProducer<DatabaseConnection>,
    pub clock: Clock,
    pub watermark: FeedTimeWatermark,
    /// Why the feed does not follow the source. It is `None` once the feed has caught up, and until its next error.
    pub interruption: watch::Sender<Option<String>>,
}

/// The end of the source's log at one time.
struct FeedCatchUpTarget<E> {
    started: Instant,
    started_ms: i64,
    end: E,
    /// The number of the feed's last message when it reached `end`, or `None` until then.
    sequence: Option<i64>,
}

impl ChangeFeed {
    /// Feeds the store until a fatal error. Other errors are retried, so a corrected server needs no restart of the feed.
    pub(super) async fn run<S: ChangeSource>(&self) -> Result<Infallible, FeedError> {
        let mut backoff = MIN_BACKOFF;
        let mut takeover_delay = COPY_TAKEOVER_DELAY;
        loop {
            let began = Instant::now();
            let Err(error) = Box::pin(self.connect::<S>(&mut takeover_delay)).await;
            let interruption = match error {
                FeedError::Fatal(_) => return Err(error),
                // In a rolling deployment, the old process only ends once the new one is ready.
                FeedError::ConcurrentWriter => None,
                _ => Some(error.to_string()),
            };
            self.interruption.send_replace(interruption);
            if began.elapsed() > MAX_BACKOFF {
                backoff = MIN_BACKOFF;
            }
            warn!(%error, retry_ms = backoff.as_millis(), "the feed of the analytics store was interrupted");
            sleep(backoff).await;
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
    }

    async fn connect<S: ChangeSource>(&self, takeover_delay: &mut Duration) -> Result<Infallible, FeedError> {
        let mut progress = only_row(&self.db, progress::Entity::find()).await?;
        let source = without_secrets(&self.url);
        if progress.source != source {
            progress = progress::Model { source, position: None, complete_ms: 0, ..progress };
        }
        self.watermark.advance_to(progress.complete_ms);
        let mut publisher = ChangePublisher { txn: self.txn.clone(), progress };
        let Err(error) = Box::pin(self.resume::<S>(&mut publisher, takeover_delay)).await;
        // The source may accept the position later, for example when a setting is corrected. The changes stay missing.
        if matches!(error, FeedError::PositionLost(_)) && publisher.progress.position.is_some() {
            publisher.save_position(None).await?;
        }
        Err(error)
    }

    async fn resume<S: ChangeSource>(
        &self,
        publisher: &mut ChangePublisher,
        takeover_delay: &mut Duration,
    ) -> Result<Infallible, FeedError> {
        let mut source = S::connect(&self.url, &publisher.progress.reader).await?;
        let position = match publisher.progress.position.clone() {
            Some(position) => position,
            None => {
                if publisher.progress.last_sequence > 0 {
                    sleep(*takeover_delay).await;
                    *takeover_delay = (*takeover_delay * 2).min(STALL_TIMEOUT);
                }
                self.copy(&mut source, publisher).await?
            }
        };
        *takeover_delay = COPY_TAKEOVER_DELAY;
        self.follow(&mut source, publisher, &position).await
    }

    /// A copy does not move the watermark. The store is complete only when the feed has also read the log.
    async fn copy<S: ChangeSource>(
        &self,
        source: &mut S,
        publisher: &mut ChangePublisher,
    ) -> Result<String, FeedError> {
        info!("copying all orders to the analytics store");
        // After the analytics database is restored from a backup, the store can consume messages with higher numbers
        // than the feed remembers. The store would skip a new message that reused such a number.
        let applied = only_row(&self.db, store_progress::Entity::find()).await?;
        publisher.progress.last_sequence = publisher.progress.last_sequence.max(applied.last_sequence);
        publisher.mark_copy(CopyBoundary::Begin, None).await?;
        let position = Box::pin(source.copy(publisher)).await?;
        publisher.mark_copy(CopyBoundary::End, Some(position.clone())).await?;
        Ok(position)
    }

    async fn follow<S: ChangeSource>(
        &self,
        source: &mut S,
        publisher: &mut ChangePublisher,
        position: &str,
    ) -> Result<Infallible, FeedError> {
        source.follow(position).await?;
        let mut saved = Instant::now();
        let mut checked = Instant::now();
        let mut probe = self.start_probe(source).await?;
        let mut is_store_behind = false;
        loop {
            let ChangeBatch { changes, position } = gather(source).await?;
            let is_idle = changes.is_empty();
            let has_moved = publisher.progress.position.as_ref() != Some(&position);
            if !is_idle || ((has_moved || is_store_behind) && saved.elapsed() > SAVE_INTERVAL) {
                publisher.progress.complete_ms = self.watermark.ms();
                // The store only notices a lost message when it gets a later one, which may be empty.
                if !is_idle || is_store_behind {
                    publisher.publish(changes, Some(position.clone())).await?;
                } else {
                    publisher.save_position(Some(position.clone())).await?;
                }
                source.release(&position).await?;
                saved = Instant::now();
            }
            if probe.sequence.is_none() && source.has_reached(&probe.end) {
                probe.sequence = Some(publisher.progress.last_sequence);
                self.interruption.send_replace(None);
            }
            if let Some(sequence) = probe.sequence
                && checked.elapsed() > PROBE_INTERVAL
            {
                checked = Instant::now();
                is_store_behind = !self.is_applied(sequence).await?;
                if !is_store_behind {
                    self.watermark.advance_to(probe.started_ms);
                    probe = self.start_probe(source).await?;
                }
            }
            if probe.sequence.is_none() && is_idle && probe.started.elapsed() > STALL_TIMEOUT {
                return Err(FeedError::Stream("the source has newer changes and sends nothing".to_owned()));
            }
        }
    }

    /// Returns true once the store has reached message `sequence`, and fails if it has missed changes by then. An
    /// earlier gap is ignored, because a full copy that repairs it may still be in the topic.
    async fn is_applied(&self, sequence: i64) -> Result<bool, FeedError> {
        let applied = only_row(&self.db, store_progress::Entity::find()).await?;
        let has_arrived = applied.last_sequence >= sequence;
        if has_arrived && applied.has_gap {
            return Err(FeedError::PositionLost("the store has missed changes".to_owned()));
        }
        Ok(has_arrived)
    }

    async fn start_probe<S: ChangeSource>(&self, source: &mut S) -> Result<FeedCatchUpTarget<S::End>, FeedError> {
        let started_ms = self.clock.now_ms();
        let started = Instant::now();
        let end = timeout(STALL_TIMEOUT, Box::pin(source.end())).await;
        let end =
            end.map_err(|_| FeedError::Stream(format!("the source did not respond within {STALL_TIMEOUT:?}")))??;
        Ok(FeedCatchUpTarget { started, started_ms, end, sequence: None })
    }
}

/// Reads for one interval, or until a message is full.
async fn gather(source: &mut impl ChangeSource) -> Result<ChangeBatch, FeedError> {
    let began = Instant::now();
    let mut batch = source.next().await?;
    while began.elapsed() < PUBLISH_INTERVAL && batch.changes.len() < MAX_ROWS {
        let next = source.next().await?;
        batch.changes.extend(next.changes);
        batch.position = next.position;
    }
    Ok(batch)
}

/// Removes the user, the password and the settings of a URL.
fn without_secrets(url: &str) -> String {
    let (url, _) = url.split_once('?').unwrap_or((url, ""));
    match url.split_once("://") {
        Some((scheme, rest)) => {
            let (_, address) = rest.rsplit_once('@').unwrap_or(("", rest));
            format!("{scheme}://{address}")
        }
        None => url.to_owned(),
    }
}
