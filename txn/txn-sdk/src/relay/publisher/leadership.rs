//! Takes and renews a relay's leases while its database passes the [trial](super::trial), and counts the backlogs.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::{Instant, sleep, timeout};

use super::{Leases, OutboxRelay, trial};
use crate::database::{DatabaseError, SqlTransactionPurpose, require_primary};
use crate::tables::{
    identity,
    lease::{self, COUNTED_PAGE_ROWS, LEASE_DURATION, LeaseHolders, OutboxBacklog},
};

/// A lease survives one renewal that fails.
const RENEW_INTERVAL: Duration = Duration::from_secs(LEASE_DURATION.as_secs() / 3);
/// The trial is also repeated after a pass has failed, and on another server.
const TRIAL_INTERVAL: Duration = Duration::from_secs(30);
const MAX_COUNT_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct PassedTrial {
    server: String,
    at: Instant,
}

impl OutboxRelay {
    pub(super) async fn renew_repeatedly(&self) {
        loop {
            let error = match Box::pin(self.renew()).await {
                Ok(()) => None,
                // Another relay writes the lease, or on SQLite the service writes anything.
                Err(error)
                    if (error.is_lock_timeout() || error.is_conflict()) && self.passed_trial.lock().is_some() =>
                {
                    None
                }
                Err(error) => {
                    if self.handle.status().renewal_error.is_none() {
                        tracing::warn!(%error, "rows of the outbox wait, because the relay cannot lead");
                    }
                    self.leases.send_replace(Leases::default());
                    *self.passed_trial.lock() = None;
                    Some(error.into())
                }
            };
            self.handle.status.send_modify(|status| status.renewal_error = error);
            let _ = timeout(RENEW_INTERVAL, self.renewal_due.notified()).await;
        }
    }

    /// Checks the database, and takes or renews the leases.
    async fn renew(&self) -> Result<(), DatabaseError> {
        let (server, mut holders) = self.check_database().await?;
        let mut groups = self.reachable_groups();
        groups.retain(|group| holders.get(group).is_none_or(|holder| holder == self.holder.as_bytes()));
        if !groups.is_empty() {
            holders = self.acquire_leases(&groups).await?;
            self.report_holders(&holders);
            groups.retain(|group| holders.get(group).is_some_and(|holder| holder == self.holder.as_bytes()));
        }
        for group in groups.iter().filter(|group| !self.leases.borrow().groups.contains(group)) {
            tracing::info!(group, "the relay leads");
        }
        if groups.is_empty() {
            self.handle.update(|status| status.pass_errors.clear());
        }
        self.handle.update(|status| status.note_renewal(&groups, Instant::now()));
        self.leases.send_replace(Leases { groups, server });
        Ok(())
    }

    /// Fails unless the server is the primary of the relay's database, and has recently passed the trial. Returns its name.
    pub(super) async fn check_database(&self) -> Result<(String, LeaseHolders), DatabaseError> {
        let mut tx = self.pool.begin(SqlTransactionPurpose::Read).await?;
        let mut server = require_primary(&mut *tx).await?;
        if identity::select(&mut tx).await? != Some(self.database_id) {
            return Err(DatabaseError::DatabaseChanged);
        }
        let holders = lease::select_holders(&mut tx).await?;
        tx.commit().await?;
        // The writes that follow may wait for a lock, and the metrics must show that no relay leads meanwhile.
        self.report_holders(&holders);
        let is_recent = |trial: &PassedTrial| trial.server == server && trial.at.elapsed() < TRIAL_INTERVAL;
        let has_passed = self.passed_trial.lock().as_ref().is_some_and(is_recent);
        if !has_passed {
            server = Box::pin(trial::run(&self.pool, self.database_id)).await?;
            *self.passed_trial.lock() = Some(PassedTrial { server: server.clone(), at: Instant::now() });
        }
        Ok((server, holders))
    }

    /// Tries the database at once. A relay that fails the trial lets its leases expire, so that another one takes over.
    pub(super) fn repeat_trial(&self) {
        if self.passed_trial.lock().take().is_some() {
            self.renewal_due.notify_one();
        }
    }

    async fn acquire_leases(&self, groups: &[String]) -> Result<LeaseHolders, DatabaseError> {
        let mut tx = self.pool.begin_for_relay().await?;
        let holders = lease::acquire(&mut tx, groups, self.holder).await?;
        tx.commit().await?;
        Ok(holders)
    }

    fn report_holders(&self, holders: &LeaseHolders) {
        self.handle.update(|status| status.led_groups = holders.keys().cloned().collect());
    }

    /// Lets the next relay lead without waiting for the leases to expire.
    pub(super) async fn release_leases(&self) -> Result<(), DatabaseError> {
        for group in self.leases.send_replace(Leases::default()).groups {
            let mut tx = self.pool.begin_for_relay().await?;
            lease::release(&mut tx, &group, self.holder).await?;
            tx.commit().await?;
        }
        Ok(())
    }

    /// Returns the groups with rows that have waited for longer than a takeover takes, and that no relay leads.
    fn unserved_groups(&self, backlogs: &BTreeMap<String, OutboxBacklog>) -> Vec<String> {
        // Until this relay has passed its trial and has a group, it knows neither the leases nor its own groups.
        let own_groups = Vec::from_iter(self.senders.lock().keys().cloned());
        if own_groups.is_empty() || self.passed_trial.lock().is_none() {
            return Vec::new();
        }
        let status = self.handle.status();
        let is_unserved = |(group, backlog): &(&String, &OutboxBacklog)| {
            backlog.oldest_row_age > LEASE_DURATION
                && backlog.rows > backlog.rejected_rows
                && !own_groups.contains(group)
                && !status.led_groups.contains(*group)
        };
        backlogs.iter().filter(is_unserved).map(|(group, _)| group.clone()).collect()
    }

    /// Counts a large backlog less often, so that the cost does not grow with it.
    pub(super) async fn count_repeatedly(&self) {
        let mut is_failing = false;
        let mut logged_groups = Vec::new();
        loop {
            let counted = lease::count_backlogs(&mut self.pool.reader()).await;
            let was_failing = std::mem::replace(&mut is_failing, counted.is_err());
            let mut rows = 0_u64;
            match counted {
                Ok(backlogs) => {
                    rows = backlogs.values().map(|backlog| backlog.rows).sum();
                    let unserved = self.unserved_groups(&backlogs);
                    for group in unserved.iter().filter(|group| !logged_groups.contains(*group)) {
                        tracing::warn!(
                            group,
                            "rows of the outbox wait, because no relay leads their producer group: start one with --group, or \
                             correct the rows' producer_group"
                        );
                    }
                    logged_groups = unserved;
                    self.handle.update(|status| status.counted = backlogs);
                }
                Err(_) if was_failing => {}
                Err(error) => tracing::warn!(%error, "the outbox cannot be counted, so its gauges are stale"),
            }
            let pages = u32::try_from(1 + rows / COUNTED_PAGE_ROWS).unwrap_or(u32::MAX);
            sleep(RENEW_INTERVAL.saturating_mul(pages).min(MAX_COUNT_INTERVAL)).await;
        }
    }
}
