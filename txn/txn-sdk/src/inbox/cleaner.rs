//! Deletes old inbox rows. Each message that a group has acknowledged either has a row, or was born before the horizon
//! of its topic. The cleaner raises the horizon before it deletes rows, and a consumer rejects a message before the horizon.
//!
//! The horizon follows the messages that the group has handled, not the clock. So a group that is behind loses nothing.
//!
//! A message that the group has not finished may arrive at any age. So the cleaner asks the brokers for those that are half the
//! retention old, and [exempts](crate::tables::exemption) their born times before the horizon reaches them. Many listings
//! see such a message in that time, so it does no harm if one misses it while it waits for a retry.

use std::{collections::HashMap, sync::Arc, time::Duration};

use mq_client::ClientOptions;
use mq_protocol::ids::UnixMillis;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::needed::{ListingError, list_needed_times};
use crate::cleanup::{self, DueRows};
use crate::clock;
use crate::database::{DatabaseError, SdkPool};
use crate::metrics::CleanupLag;
use crate::tables::GroupId;
use crate::tables::exemption::{self, END_OF_EXEMPTIONS};
use crate::tables::expiry::{ExpiringRows, STEP_ROWS};
use crate::tables::inbox::{self, SubscriptionId};

pub(crate) const DEFAULT_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);
pub(crate) const DEFAULT_DELETE_DELAY: Duration = Duration::from_secs(60);
/// Rows stay for at least this long. So every horizon is at least half of it in the past, whatever the cleaner's clock says.
const MIN_RETENTION: Duration = Duration::from_secs(24 * 3600);
/// How often the brokers list a subscription's needed messages. It is far below half of [`MIN_RETENTION`].
const LISTING_INTERVAL: Duration = Duration::from_secs(3600);

/// What a cleaner knows about the needed messages of a subscription.
#[derive(Clone, Copy, Default)]
pub(crate) struct NeededListing {
    next_due: UnixMillis,
    /// The last complete listing had the messages that were born before this time. The horizon must not pass it.
    covered: Option<UnixMillis>,
    has_exemptions: bool,
}

/// Deletes old inbox rows.
pub(crate) struct InboxCleaner {
    pub(crate) pool: SdkPool,
    /// Empty: all groups.
    pub(crate) groups: Vec<GroupId>,
    /// `None`: the retention that each group has stored.
    pub(crate) retention: Option<Duration>,
    /// The pause between raising horizons and deleting rows. With REPEATABLE READ, a transaction of PostgreSQL that began
    /// before the raise reads the old horizon. The pause lets its insert still find the row.
    pub(crate) delete_delay: Duration,
    pub(crate) lag: Arc<CleanupLag>,
    pub(crate) brokers: ClientOptions,
    /// By the subscription's id.
    pub(crate) listings: Mutex<HashMap<i64, NeededListing>>,
}

impl InboxCleaner {
    pub(crate) fn for_relay(pool: SdkPool, groups: &[String], lag: Arc<CleanupLag>, brokers: ClientOptions) -> Self {
        Self {
            pool,
            groups: groups.iter().map(GroupId::of).collect(),
            retention: None,
            delete_delay: DEFAULT_DELETE_DELAY,
            lag,
            brokers,
            listings: Mutex::default(),
        }
    }

    pub(crate) async fn run_until(self, shutdown: CancellationToken) {
        let rounds = async {
            loop {
                cleanup::wait_for_next_round().await;
                self.round().await;
            }
        };
        shutdown.run_until_cancelled(rounds).await;
    }

    pub(crate) async fn round(&self) {
        cleanup::report_round(self.clean(clock::now()).await, &self.lag);
    }

    /// Raises the horizons, waits for `delete_delay`, and deletes the rows that are too old at `now`. Returns their number.
    pub(crate) async fn clean(&self, now: UnixMillis) -> Result<u64, DatabaseError> {
        let only_group = if let [group] = self.groups[..] { Some(group) } else { None };
        let mut subscriptions = inbox::list_subscriptions(&mut self.pool.reader(), only_group).await?;
        subscriptions.retain(|subscription| self.groups.is_empty() || self.groups.contains(&subscription.group()));
        let stored = match self.retention {
            Some(_) => HashMap::new(),
            None => inbox::select_retentions(&mut self.pool.reader()).await?,
        };
        let mut due = Vec::new();
        for of_group in Vec::from_iter(subscriptions.chunk_by(|one, other| one.group() == other.group())) {
            let retention = self.retention.or(stored.get(&of_group[0].group()).copied()).unwrap_or(DEFAULT_RETENTION);
            let Some(cutoff) = self.cutoff(of_group, retention, now).await? else { continue };
            for subscription in of_group {
                let listing = self.exempt_needed(*subscription, retention.max(MIN_RETENTION), now).await?;
                due.extend(self.raise_horizon(*subscription, cutoff, listing).await?);
            }
        }
        if !due.is_empty() {
            tokio::time::sleep(self.delete_delay).await;
        }
        cleanup::delete_in_steps(&self.pool, due, &self.lag).await
    }

    /// Renews the exemptions if that is due. Without a complete response, they and the last listing stay as they are.
    async fn exempt_needed(
        &self,
        subscription: SubscriptionId,
        retention: Duration,
        now: UnixMillis,
    ) -> Result<NeededListing, DatabaseError> {
        let mut listing = self.listings.lock().get(&subscription.0).copied().unwrap_or_default();
        // After the clock was set back, the next listing is too far ahead.
        if now < listing.next_due && listing.next_due <= now.plus(LISTING_INTERVAL) {
            return Ok(listing);
        }
        let (before, next_due) = (now.minus(retention / 2), now.plus(LISTING_INTERVAL));
        match Box::pin(list_needed_times(&self.brokers, subscription, before)).await {
            Ok(times) => {
                exemption::grant(&self.pool, subscription, &times, now.plus(retention)).await?;
                exemption::delete_ended(&self.pool, subscription, now).await?;
                listing = NeededListing { next_due, covered: Some(before), has_exemptions: !times.is_empty() };
            }
            Err(error) => {
                tracing::warn!(
                    subscription_id = subscription.0, %error,
                    "the brokers did not list the messages that a group still needs, so its inbox keeps old rows"
                );
                if matches!(error, ListingError::TooMany) {
                    listing.next_due = next_due;
                }
            }
        }
        self.listings.lock().insert(subscription.0, listing);
        Ok(listing)
    }

    /// Moves the horizon past the messages of the last rows before the cutoff. An earlier row with a younger message waits for a
    /// later clean-up. A message counts as born no later than its row, so a sender's wrong clock cannot push the horizon ahead.
    async fn raise_horizon(
        &self,
        subscription: SubscriptionId,
        cutoff: UnixMillis,
        listing: NeededListing,
    ) -> Result<Option<DueRows>, DatabaseError> {
        let Some(covered) = listing.covered else { return Ok(None) };
        let last_rows = inbox::select_newest(&mut self.pool.reader(), subscription, cutoff, STEP_ROWS).await?;
        let Some(youngest) = last_rows.iter().map(|row| row.born.min(row.created)).max() else { return Ok(None) };
        let horizon = UnixMillis(youngest.0 + 1).min(covered);
        inbox::raise_horizon(&mut self.pool.writer(), subscription, horizon).await?;
        let start = if listing.has_exemptions { END_OF_EXEMPTIONS } else { UnixMillis(0) };
        Ok(Some(DueRows { rows: ExpiringRows::Inbox { subscription, horizon }, span: start..cutoff }))
    }

    /// Returns the time before which rows are too old: half the retention before the newest row that is itself half the
    /// retention old. For a busy group that is the retention before `now`. It stands still for a group that has stopped, and
    /// for half the retention after its return, in which the group catches up with its slowest queue and its retries.
    async fn cutoff(
        &self,
        of_group: &[SubscriptionId],
        retention: Duration,
        now: UnixMillis,
    ) -> Result<Option<UnixMillis>, DatabaseError> {
        let half = retention.max(MIN_RETENTION) / 2;
        let mut newest = None;
        for subscription in of_group {
            let rows = inbox::select_newest(&mut self.pool.reader(), *subscription, now.minus(half), 1).await?;
            newest = newest.max(rows.first().map(|row| row.created));
        }
        Ok(newest.map(|created| created.minus(half)))
    }
}
