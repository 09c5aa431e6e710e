//! What a relay shares with the producer or the program that runs it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

use crate::database::DatabaseError;
use crate::metrics::MetricSample;
use crate::tables::lease::{LEASE_DURATION, OutboxBacklog};

impl OutboxBacklog {
    /// Returns the gauges `outbox_waiting_rows`, `outbox_rejected_rows`, `outbox_oldest_row_seconds` and `outbox_has_relay`.
    #[must_use]
    pub fn samples(&self) -> [MetricSample; 4] {
        let age = self.oldest_row_age.as_secs();
        [
            MetricSample::new("outbox_waiting_rows", "Rows in the outbox, including rejected ones.", self.rows),
            MetricSample::new("outbox_rejected_rows", "Rows that wait for an operator.", self.rejected_rows),
            MetricSample::new("outbox_oldest_row_seconds", "Age of the oldest row in the outbox.", age),
            MetricSample::new("outbox_has_relay", "1 if a relay holds the group's lease.", self.has_relay.into()),
        ]
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PassKind {
    /// A pass over the rows that are ready.
    Ready,
    /// A round over the rows that wait.
    Retry,
}

/// What a relay has last found in its database.
#[derive(Clone, Debug, Default)]
pub(crate) struct RelayStatus {
    /// Why the last renewal of the leases has failed, which includes the trial.
    pub(crate) renewal_error: Option<Arc<DatabaseError>>,
    /// Why the last pass of each kind has failed, while the relay leads.
    pub(super) pass_errors: BTreeMap<PassKind, String>,
    /// The groups that had rows at the last count.
    pub(super) counted: BTreeMap<String, OutboxBacklog>,
    /// The groups whose lease any relay holds.
    pub(super) led_groups: BTreeSet<String>,
    /// The groups whose lease this relay held at its last renewal.
    terms: BTreeMap<String, LeaseTerm>,
}

/// The renewals of a lease that has not expired between them.
#[derive(Clone, Copy, Debug)]
struct LeaseTerm {
    first: Instant,
    last: Instant,
}

impl RelayStatus {
    /// Records that this relay holds the leases of `groups`, and no others.
    pub(super) fn note_renewal(&mut self, groups: &[String], now: Instant) {
        self.terms.retain(|group, term| groups.contains(group) && now - term.last < LEASE_DURATION);
        for group in groups {
            self.terms.entry(group.clone()).or_insert(LeaseTerm { first: now, last: now }).last = now;
        }
    }

    /// Returns true if this relay leads, and any earlier leader has noticed the loss of its lease.
    pub(super) fn is_steady_leader(&self, group: &str) -> bool {
        let is_steady =
            |term: &LeaseTerm| term.last - term.first > LEASE_DURATION && term.last.elapsed() < LEASE_DURATION;
        self.terms.get(group).is_some_and(is_steady)
    }

    /// Returns why rows wait, if the database is the cause.
    pub(crate) fn error(&self) -> Option<String> {
        self.renewal_error.as_ref().map(ToString::to_string).or_else(|| self.pass_errors.values().next().cloned())
    }

    pub(crate) fn of_group(&self, group: &str) -> OutboxBacklog {
        let counted = self.counted.get(group).copied().unwrap_or_default();
        OutboxBacklog { has_relay: self.led_groups.contains(group), ..counted }
    }

    /// Returns the backlogs of `groups`, and of all other groups that have rows.
    pub(crate) fn backlogs(&self, groups: &[String]) -> BTreeMap<String, OutboxBacklog> {
        groups.iter().chain(self.counted.keys()).map(|group| (group.clone(), self.of_group(group))).collect()
    }
}

#[derive(Default)]
pub(crate) struct RelayHandle {
    pub(super) woken: Notify,
    pub(super) status: watch::Sender<RelayStatus>,
}

impl RelayHandle {
    /// Tells the relay that a row was committed, or soon will be.
    pub(crate) fn wake(&self) {
        self.woken.notify_one();
    }

    /// Changes the status without waking its subscribers, which read it after each renewal.
    pub(super) fn update(&self, change: impl FnOnce(&mut RelayStatus)) {
        self.status.send_if_modified(|status| {
            change(status);
            false
        });
    }

    pub(crate) fn status(&self) -> watch::Ref<'_, RelayStatus> {
        self.status.borrow()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<RelayStatus> {
        self.status.subscribe()
    }
}
