//! The id and the health of each database of a checker. The databases' tasks write it, and the groups route checks by it.

use std::{collections::BTreeMap, sync::Arc};

use tokio::sync::watch;

use super::{CheckedDatabaseOptions, database::GroupDatabase};
use crate::id::DatabaseId;
use crate::metrics::CleanupLag;

const DUPLICATE_ID: &str = "another database of this checker has the same id, so the messages of both wait: list each \
    database once, and run `txn-checker new-identity` on a shard that began as a copy";

#[derive(Clone, PartialEq, Eq)]
pub(super) enum Health {
    Opening,
    /// The last attempt to open it failed, and not because of an outage.
    OpenFailed(String),
    ProbeFailed(String),
    Usable,
}

pub(super) struct DatabaseEntry {
    pub(super) name: String,
    pub(super) groups: Vec<String>,
    /// `None`: it has not been opened yet, or has no producer group.
    pub(super) id: Option<DatabaseId>,
    pub(super) is_duplicate: bool,
    /// The responder of each producer group, by the name of the group.
    pub(super) responders: BTreeMap<String, Arc<dyn GroupDatabase>>,
    pub(super) inbox_lag: Arc<CleanupLag>,
    health: Health,
}

impl DatabaseEntry {
    pub(super) fn new(options: &CheckedDatabaseOptions) -> Self {
        Self {
            name: options.name.clone(),
            groups: options.groups.clone(),
            id: None,
            is_duplicate: false,
            responders: BTreeMap::new(),
            inbox_lag: Arc::default(),
            health: Health::Opening,
        }
    }

    pub(super) fn error(&self) -> Option<&str> {
        match &self.health {
            Health::Opening => Some("the checker waits for the database or its tables"),
            Health::OpenFailed(error) | Health::ProbeFailed(error) => Some(error.as_str()),
            Health::Usable => self.is_duplicate.then_some(DUPLICATE_ID),
        }
    }

    pub(super) fn needs_frequent_probes(&self) -> bool {
        self.error().is_some() || self.responders.values().any(|responder| responder.watched().count() > 0)
    }

    /// `None`: the database is not usable, or lacks the group.
    pub(super) fn usable_for(&self, group: &str) -> Option<Arc<dyn GroupDatabase>> {
        if self.error().is_none() { self.responders.get(group).cloned() } else { None }
    }
}

pub(super) struct DatabaseTable(watch::Sender<Vec<DatabaseEntry>>);

impl DatabaseTable {
    pub(super) fn new(entries: Vec<DatabaseEntry>) -> Self {
        Self(watch::Sender::new(entries))
    }

    pub(super) fn read(&self) -> watch::Ref<'_, Vec<DatabaseEntry>> {
        self.0.borrow()
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Vec<DatabaseEntry>> {
        self.0.subscribe()
    }

    pub(super) fn set_opened(
        &self,
        index: usize,
        id: DatabaseId,
        responders: BTreeMap<String, Arc<dyn GroupDatabase>>,
    ) {
        self.0.send_modify(|entries| {
            entries[index].id = Some(id);
            entries[index].responders = responders;
            let ids: Vec<_> = entries.iter().filter_map(|entry| entry.id).collect();
            for entry in entries.iter_mut() {
                entry.is_duplicate = ids.iter().filter(|id| entry.id == Some(**id)).count() > 1;
                if entry.is_duplicate && entry.id == Some(id) {
                    tracing::error!(database = %entry.name, %id, "{DUPLICATE_ID}");
                }
            }
        });
    }

    pub(super) fn set_health(&self, index: usize, health: Health) {
        self.0.send_if_modified(|entries| {
            let entry = &mut entries[index];
            // Only a change of state is logged and wakes the groups. A new error text in the same state does neither.
            let is_changed = std::mem::discriminant(&entry.health) != std::mem::discriminant(&health);
            match &health {
                Health::OpenFailed(error) | Health::ProbeFailed(error) if is_changed => {
                    tracing::error!(database = %entry.name, %error, "the database is not usable, so its checks get no verdict here");
                }
                Health::Usable if is_changed => tracing::info!(database = %entry.name, "the database is usable"),
                _ => {}
            }
            entry.health = health;
            is_changed
        });
    }

    /// Waits until one database is probed. Returns the first error if none can be opened.
    pub(super) async fn opened(&self) -> Result<(), String> {
        let mut changes = self.subscribe();
        loop {
            if let Some(outcome) = self.opening_outcome() {
                return outcome;
            }
            changes.changed().await.expect("the table has the sender");
        }
    }

    fn opening_outcome(&self) -> Option<Result<(), String>> {
        let entries = self.read();
        if entries.iter().any(|entry| matches!(entry.health, Health::Usable | Health::ProbeFailed(_))) {
            return Some(Ok(()));
        }
        let error = entries.first().and_then(DatabaseEntry::error).unwrap_or("the checker has no database");
        entries.iter().all(|entry| entry.health != Health::Opening).then(|| Err(error.to_owned()))
    }
}
