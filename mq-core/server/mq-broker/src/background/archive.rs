//! Drives the archive: every node verifies it, and the leader uploads the log and deletes expired objects. The archive
//! decides what is due. Each wait for the bucket ends when its future is dropped, so none delays a stop.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ids::UnixMillis;
use mq_tier::{Archive, ArchiveRole, TierError};
use tokio::task::{spawn_blocking, yield_now};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use super::archive_expiry::free_until;
use crate::broker::Broker;

const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failure doubles up to this many poll intervals.
const MAX_BACKOFF_POLLS: u32 = 16;
/// The leader looks for expired parts once in this many poll intervals.
const EXPIRY_POLLS: u32 = 60;
/// The search for abandoned objects lists every branch, so it is rare.
const ABANDONED_SCAN_INTERVAL: Duration = Duration::from_secs(3600);
/// A lasting failure is logged again after this time.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// How long a leader that stops waits for its last upload.
const FINAL_UPLOAD_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn run(broker: Arc<Broker>, stop: CancellationToken) {
    let Some(archive) = &broker.log.archive else { return };
    let poll_interval =
        broker.settings.config.tier.archive.tail_interval.clamp(Duration::from_millis(1), MAX_POLL_INTERVAL);
    tokio::select! {
        () = stop.cancelled() => {}
        never = Box::pin(keep_synced(&broker, archive, poll_interval)) => match never {},
        never = Box::pin(keep_expiring(&broker, archive, poll_interval * EXPIRY_POLLS)) => match never {},
    }
}

async fn keep_synced(broker: &Broker, archive: &Archive, poll_interval: Duration) -> Infallible {
    let mut failures = FailureLog::new("the archive cannot be updated, so files of the log stay on the disk");
    loop {
        let role = if broker.replication.leads() { ArchiveRole::Leader } else { ArchiveRole::Follower };
        match failures.observe(archive.sync(role).await) {
            Some(true) => yield_now().await,
            Some(false) | None => sleep(backoff(poll_interval, failures.consecutive)).await,
        }
    }
}

fn backoff(poll_interval: Duration, consecutive_failures: u32) -> Duration {
    poll_interval * 2u32.saturating_pow(consecutive_failures).min(MAX_BACKOFF_POLLS)
}

async fn keep_expiring(broker: &Arc<Broker>, archive: &Archive, interval: Duration) -> Infallible {
    let mut failures = FailureLog::new("expired objects cannot be deleted from the bucket");
    let mut scanned_at = None;
    loop {
        sleep(interval).await;
        if broker.settings.live().deletes_expired_objects
            && broker.replication.leads()
            && archive.status().error.is_none()
        {
            failures.observe(expire(broker, archive, &mut scanned_at).await);
        }
    }
}

/// Deletes what has expired. A deposed master may have old retention times, so each deletion follows a confirmation of
/// leadership. `scanned_at` is the time of the last search for abandoned objects.
async fn expire(broker: &Arc<Broker>, archive: &Archive, scanned_at: &mut Option<UnixMillis>) -> Result<(), TierError> {
    let default = broker.settings.live().archive_retention();
    let file_retention = broker.settings.live().file_reserved_time;
    let now = broker.log.retention_clock.now(&*broker.clock, file_retention);
    let retention = |topic: &str| broker.metadata.topics.reserve_time(topic).unwrap_or(default);
    let mut expired_until = None;
    while let Some(due) = archive.plan_expiry(now, &retention).await?
        && Some(due) > expired_until
        && let end = Box::pin(free_until(broker, archive, due)).await?
        && broker.confirm_leadership().await
    {
        let start = archive.status().start;
        archive.expire(end).await?;
        if end > start {
            info!(%end, "expired messages are deleted from the archive");
        }
        expired_until = Some(due);
    }
    if scanned_at.is_none_or(|at| now.since(at) >= ABANDONED_SCAN_INTERVAL) && broker.confirm_leadership().await {
        *scanned_at = Some(now);
        archive.delete_abandoned(now.minus(default)).await?;
    }
    Ok(())
}

/// Uploads the rest of the log if this broker has led. Call it after the last append, and before the store closes.
pub(crate) async fn upload_rest(broker: &Broker) {
    let Some(archive) = broker.log.archive.as_ref().filter(|_| broker.replication.leads()) else { return };
    // Only durable bytes are uploaded. Closing the store reports a failed sync.
    let store = broker.log.store.clone();
    let _ = spawn_blocking(move || store.flush()).await;
    let reason = match timeout(FINAL_UPLOAD_TIMEOUT, Box::pin(archive.flush())).await {
        Ok(Ok(())) => return,
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("the upload to {} has not ended within {FINAL_UPLOAD_TIMEOUT:?}", archive.bucket()),
    };
    warn!("the end of the log may not be archived until a master runs again: {reason}");
}

/// Logs the first of consecutive failures, one in each [`LOG_INTERVAL`], and the recovery.
struct FailureLog {
    consequence: &'static str,
    consecutive: u32,
    /// The successes since the last line do not reset it, so a bucket that fails now and then cannot flood the log.
    logged_at: Option<Instant>,
    is_recovery_due: bool,
}

impl FailureLog {
    fn new(consequence: &'static str) -> Self {
        Self { consequence, consecutive: 0, logged_at: None, is_recovery_due: false }
    }

    fn observe<T>(&mut self, outcome: Result<T, TierError>) -> Option<T> {
        let Err(error) = &outcome else {
            if std::mem::take(&mut self.is_recovery_due) {
                info!(failures = self.consecutive, "resolved: {}", self.consequence);
            }
            self.consecutive = 0;
            return outcome.ok();
        };
        self.consecutive = self.consecutive.saturating_add(1);
        if self.logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            self.logged_at = Some(Instant::now());
            self.is_recovery_due = true;
            if error.is_conflict() || error.is_damage() {
                error!(failures = self.consecutive, "{}: {error}", self.consequence);
            } else {
                warn!(failures = self.consecutive, "{}; retrying: {error}", self.consequence);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_doubles_with_each_failure_up_to_its_limit() {
        let pauses = [0, 1, 2, 4, 5, u32::MAX].map(|failures| backoff(MAX_POLL_INTERVAL, failures).as_secs());
        assert_eq!(pauses, [1, 2, 4, 16, 16, 16]);
    }
}
