//! The id and the health of each database of a relay. The databases' tasks write it, and the groups route checkbacks by it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tokio::sync::watch;

use super::RelayDatabaseOptions;
use super::publisher::{DatabaseReporter, RelayHandle};
use crate::id::DatabaseId;
use crate::marker::MarkerStore;
use crate::metrics::CleanupLag;

const DUPLICATE_ID: &str = "another database of this relay has the same id, so the rows of one or both wait: list each \
    database once, and run `mq outbox new-identity` on a shard that began as a copy";

pub(super) enum Health {
    Opening,
    /// It is not opened yet, because it is unreachable or no primary.
    Unavailable(String),
    /// The last attempt to open it failed, and not because of an outage.
    OpenFailed(String),
    Failed(String),
    Usable,
}

pub(super) struct DatabaseEntry {
    pub(super) name: String,
    pub(super) reported_name: String,
    pub(super) groups: Vec<String>,
    /// `None`: it has not been opened yet.
    pub(super) id: Option<DatabaseId>,
    pub(super) is_duplicate: bool,
    /// The markers of each producer group, by the name of the group.
    markers: BTreeMap<String, MarkerStore>,
    pub(super) relay: Arc<RelayHandle>,
    pub(super) inbox_lag: Arc<CleanupLag>,
    pub(super) unserved_schemas: BTreeSet<String>,
    health: Health,
}

impl DatabaseEntry {
    pub(super) fn new(options: &RelayDatabaseOptions, reported_name: &str) -> Self {
        Self {
            name: options.name.clone(),
            reported_name: reported_name.to_owned(),
            groups: options.groups.clone(),
            id: None,
            is_duplicate: false,
            markers: BTreeMap::new(),
            relay: Arc::default(),
            inbox_lag: Arc::default(),
            unserved_schemas: BTreeSet::new(),
            health: Health::Opening,
        }
    }

    pub(super) fn error(&self) -> Option<&str> {
        match &self.health {
            Health::Opening => Some("the relay waits for the database or its tables"),
            Health::Unavailable(error) | Health::OpenFailed(error) | Health::Failed(error) => Some(error.as_str()),
            Health::Usable => self.is_duplicate.then_some(DUPLICATE_ID),
        }
    }

    /// `None`: the database has not been opened yet.
    pub(super) fn reporter(&self) -> Option<DatabaseReporter> {
        let pool = self.markers.values().next()?.pool().clone();
        Some(DatabaseReporter { name: self.reported_name.clone(), id: self.id?, pool, relay: self.relay.clone() })
    }

    /// `None`: the database is not open, is down, has a duplicate id, or lacks the group. Checkbacks that waited for a database that
    /// is down would fill the broker's limit for the group, and delay those of the other databases.
    pub(super) fn markers_of(&self, group: &str) -> Option<MarkerStore> {
        let is_down = self.relay.status().renewal_error.as_ref().is_some_and(|error| error.is_outage());
        if is_down || self.is_duplicate { None } else { self.markers.get(group).cloned() }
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

    /// Waits until no other database has the id of this one.
    pub(super) async fn wait_until_unique(&self, index: usize) {
        let mut entries = self.0.subscribe();
        entries.wait_for(|entries| !entries[index].is_duplicate).await.expect("the table has the sender");
    }

    pub(super) fn set_opened(
        &self,
        index: usize,
        id: DatabaseId,
        markers: BTreeMap<String, MarkerStore>,
        relay: Arc<RelayHandle>,
    ) {
        self.0.send_modify(|entries| {
            entries[index].id = Some(id);
            entries[index].markers = markers;
            entries[index].relay = relay;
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
            // Only a change of state is logged, and not a new error text in the same state.
            let is_changed = std::mem::discriminant(&entry.health) != std::mem::discriminant(&health);
            match &health {
                Health::OpenFailed(error) | Health::Failed(error) if is_changed => {
                    tracing::error!(database = %entry.name, %error, "the database is not usable, so its rows wait");
                }
                Health::Usable if is_changed => tracing::info!(database = %entry.name, "the database is usable"),
                _ => {}
            }
            entry.health = health;
            is_changed
        });
    }

    /// Changes the unserved schemas of a database. Nobody waits for them, so it wakes no task.
    pub(super) fn update_unserved(&self, index: usize, change: impl FnOnce(&mut BTreeSet<String>)) {
        self.0.send_if_modified(|entries| {
            change(&mut entries[index].unserved_schemas);
            false
        });
    }

    /// Waits until one database has been checked. Returns the first error if none can be opened.
    pub(super) async fn opened(&self) -> Result<(), String> {
        let mut changes = self.0.subscribe();
        loop {
            if let Some(outcome) = self.opening_outcome() {
                return outcome;
            }
            changes.changed().await.expect("the table has the sender");
        }
    }

    fn opening_outcome(&self) -> Option<Result<(), String>> {
        let entries = self.read();
        if entries.iter().any(|entry| matches!(entry.health, Health::Usable | Health::Failed(_))) {
            return Some(Ok(()));
        }
        let error = entries.first().and_then(DatabaseEntry::error).unwrap_or("the relay has no database");
        entries.iter().all(|entry| matches!(entry.health, Health::OpenFailed(_))).then(|| Err(error.to_owned()))
    }
}
