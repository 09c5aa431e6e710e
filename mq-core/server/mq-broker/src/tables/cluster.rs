//! What this broker knows of its cluster, in `config/cluster.json`: the brokers, the placements and deletions of
//! topics, and the progress of tasks that a new master continues. It calls no other server.
//!
//! Every setter waits for the disk. A change is visible here before the replicas have it, so a caller waits for the
//! log's commit before it tells another broker.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use mq_protocol::cluster::{BrokerRecord, BrokerState, CatalogCursor, ClusterView, KeyPlacement, MAX_CLUSTER_BROKERS};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::watch;

use crate::config::BrokerConfig;
use crate::error::{BrokerError, ErrorKind};
use crate::tables::config_file::ConfigSaveError;
use crate::tables::durable_table::{DurableTable, ObservableTable, TableContents, as_json};
use crate::tables::table_file::TableFile;
use crate::tables::topic_deletions::{DeletionMark, DeletionMarks, SharedDeletionMarks};

/// A topic has at most one placement, so this equals the maximum number of topics.
const MAX_PLACEMENTS: usize = 100_000;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ClusterFile {
    /// The name of the broker that wrote the file. After a rename it differs from the configured one.
    name: String,
    /// The drain state of each broker. This broker is missing until it is drained, so a lone broker writes nothing.
    brokers: BTreeMap<String, BrokerRecord>,
    placements: BTreeMap<String, Arc<KeyPlacement>>,
    catalog: Option<CatalogCursor>,
    progress: BTreeMap<String, Value>,
    #[serde(skip_serializing_if = "DeletionMarks::is_empty")]
    deletions: DeletionMarks,
}

impl ClusterFile {
    /// Sets the broker name. If an operator has renamed the cluster's only broker, the placements are rewritten too,
    /// because they would otherwise assign keys to a broker that no longer exists.
    fn with_name(mut self, name: &str) -> Self {
        if self.name != name && self.brokers.is_empty() {
            for (owner, _) in self.placements.values_mut().flat_map(|it| &mut Arc::make_mut(it).segments) {
                name.clone_into(owner);
            }
        }
        Self { name: name.to_owned(), ..self }
    }

    /// Stores a broker's drain state if it is newer than the known one. Returns true if the file has changed.
    fn merge(&mut self, record: BrokerRecord) -> bool {
        let is_new = match self.brokers.get(&record.name) {
            Some(known) => record.supersedes(known),
            None => record != BrokerRecord::active(&self.name),
        };
        if is_new {
            self.brokers.insert(record.name.clone(), record);
        }
        is_new
    }

    fn own(&self) -> BrokerRecord {
        self.brokers.get(&self.name).cloned().unwrap_or_else(|| BrokerRecord::active(&self.name))
    }
}

impl TableContents for ClusterFile {
    fn file_form(&self) -> impl Serialize {
        self
    }
}

#[derive(Default)]
pub(crate) struct KnownMasters {
    /// The `host:port` of each master, by broker name.
    pub(crate) addresses: BTreeMap<String, String>,
    /// The brokers in `addresses` that some name server does not list, so that its routes are incomplete.
    pub(crate) unregistered: BTreeSet<String>,
}

pub(crate) struct ClusterTable {
    name: String,
    /// True in a replica group. Otherwise the view omits the catalog cursor: a store that has left its group still has
    /// one, but no longer follows the catalog.
    in_group: bool,
    file: DurableTable<ClusterFile>,
    /// `publish` holds this lock throughout, so that an older view never overwrites a newer one.
    masters: Mutex<KnownMasters>,
    /// Sends read the view here, without a lock.
    view: ArcSwap<ClusterView>,
    pub(crate) deletions: SharedDeletionMarks,
    /// True if [`Self::predecessor`] would return a broker. It is cached, because every pull and pop checks it.
    has_predecessor: AtomicBool,
    changes: watch::Sender<Arc<ClusterView>>,
    /// Gets the same views as `changes`. It belongs to the node, so its subscribers outlive this table.
    node_changes: OnceLock<watch::Sender<Arc<ClusterView>>>,
    /// Held while a topic is assigned its placement, so that concurrent first sends ask the other brokers only once.
    pub(crate) pinning: tokio::sync::Mutex<()>,
    /// Topics for which a background task has to assign a placement, because a remoting send cannot wait for that.
    pub(crate) topics_to_pin: watch::Sender<BTreeSet<String>>,
}

impl ClusterTable {
    pub(crate) fn open(config: &BrokerConfig) -> io::Result<Self> {
        let (file, saved) = TableFile::open::<ClusterFile>(&config.config_directory(), "cluster.json")?;
        let table = Self {
            name: config.broker_name.clone(),
            file: DurableTable::new(file, saved.unwrap_or_default().with_name(&config.broker_name)),
            in_group: config.replication.in_group,
            masters: Mutex::default(),
            view: ArcSwap::default(),
            deletions: Arc::default(),
            has_predecessor: AtomicBool::new(false),
            changes: watch::Sender::default(),
            node_changes: OnceLock::new(),
            pinning: tokio::sync::Mutex::default(),
            topics_to_pin: watch::Sender::default(),
        };
        table.publish();
        Ok(table)
    }

    pub(crate) fn saved(&self) -> &dyn ObservableTable {
        &self.file
    }

    pub(crate) fn snapshot(&self) -> ClusterFile {
        ClusterFile::clone(&self.file.current())
    }

    /// Replaces a slave's table with its master's.
    pub(crate) fn copy(&self, master: ClusterFile) -> Result<(), BrokerError> {
        let master = master.with_name(&self.name);
        self.change(|file| {
            let differs = *file != master;
            *file = master;
            Ok(differs)
        })
    }

    pub(crate) fn view(&self) -> Arc<ClusterView> {
        self.view.load_full()
    }

    /// Returns the broker that has moved its keys to this one, and is not removed yet.
    pub(crate) fn predecessor(&self) -> Option<String> {
        if self.has_predecessor.load(SeqCst) { self.predecessor_in(&self.view()) } else { None }
    }

    fn predecessor_in(&self, view: &ClusterView) -> Option<String> {
        let mut moved = view.brokers.values().filter(|record| record.state == BrokerState::Moved);
        moved.find(|record| view.resolve(&record.name) == self.name).map(|record| record.name.clone())
    }

    pub(crate) fn changes(&self) -> watch::Receiver<Arc<ClusterView>> {
        self.changes.subscribe()
    }

    /// Sends this view and every later one to the node's channel.
    pub(crate) fn publish_to(&self, node: &watch::Sender<Arc<ClusterView>>) {
        self.node_changes.get_or_init(|| node.clone());
        self.publish();
    }

    /// Notes the masters, in memory only.
    pub(crate) fn set_masters(&self, masters: KnownMasters) {
        *self.masters.lock() = masters;
        self.publish();
    }

    /// Returns true if every name server that responds lists a master for the broker `name`.
    pub(crate) fn is_registered(&self, name: &str) -> bool {
        let masters = self.masters.lock();
        masters.addresses.contains_key(name) && !masters.unregistered.contains(name)
    }

    pub(crate) fn own(&self) -> BrokerRecord {
        self.file.current().own()
    }

    /// Changes the drain state of this broker. It fails if keys that have moved would come back.
    pub(crate) fn set_own(&self, state: BrokerState, successor: Option<String>) -> Result<(), BrokerError> {
        self.change(|file| {
            let own = file.own();
            if own.state == state && own.successor == successor {
                return Ok(false);
            }
            if own.state.has_moved() && (state < own.state || successor != own.successor) {
                let reason = format!("the keys of {} have moved, which cannot be undone; add a new broker", own.name);
                return Err(BrokerError::new(ErrorKind::FailedPrecondition, reason));
            }
            Ok(file.merge(BrokerRecord { version: own.version.saturating_add(1), state, successor, ..own }))
        })
    }

    /// Saves the records that are newer than the known ones.
    pub(crate) fn merge(&self, records: Vec<BrokerRecord>) -> Result<(), BrokerError> {
        self.change(|file| {
            let added = records.iter().filter(|record| !file.brokers.contains_key(&record.name)).count();
            if file.brokers.len() + added > MAX_CLUSTER_BROKERS {
                let reason =
                    format!("a cluster has at most {MAX_CLUSTER_BROKERS} brokers; use another brokerClusterName");
                return Err(BrokerError::new(ErrorKind::FailedPrecondition, reason));
            }
            let mut is_changed = false;
            for record in records {
                is_changed |= file.merge(record);
            }
            Ok(is_changed)
        })
    }

    pub(crate) fn set_catalog_cursor(&self, cursor: CatalogCursor) -> Result<(), BrokerError> {
        self.change(|file| Ok(file.catalog.replace(cursor) != Some(cursor)))
    }

    /// Returns the progress that `task` has saved. `T` must accept missing fields, because replication drops nulls.
    pub(crate) fn progress<T: DeserializeOwned>(&self, task: &str) -> Option<T> {
        let saved = self.file.current().progress.get(task)?.clone();
        serde_json::from_value(saved).ok()
    }

    pub(crate) fn set_progress<T: Serialize>(&self, task: &str, value: &T) -> Result<(), BrokerError> {
        let value = as_json(value);
        self.change(|file| Ok(file.progress.insert(task.to_owned(), value.clone()) != Some(value)))
    }

    pub(crate) fn placement(&self, topic: &str) -> Option<Arc<KeyPlacement>> {
        self.file.current().placements.get(topic).cloned()
    }

    /// Saves a placement, unless the topic has one with this version or a higher one.
    pub(crate) fn put_placement(&self, topic: &str, placement: KeyPlacement) -> Result<(), BrokerError> {
        if !placement.is_valid() {
            let reason = "the placement is invalid; list brokers with their queues, such as a:4;b:4";
            return Err(BrokerError::new(ErrorKind::InvalidArgument, reason));
        }
        self.change(|file| {
            let known = file.placements.get(topic).map(|known| known.version);
            if known >= Some(placement.version) {
                return Ok(false);
            }
            if known.is_none() && file.placements.len() >= MAX_PLACEMENTS {
                let reason = format!("at most {MAX_PLACEMENTS} topics can have ordered keys; delete unused topics");
                return Err(BrokerError::new(ErrorKind::FailedPrecondition, reason));
            }
            file.placements.insert(topic.to_owned(), Arc::new(placement));
            Ok(true)
        })
    }

    /// Removes the placement of a deleted topic, and keeps its `mark`.
    pub(crate) fn forget_topic(&self, topic: &str, mark: Option<DeletionMark>) -> Result<(), BrokerError> {
        self.change(|file| {
            if let Some(mark) = mark {
                file.deletions.insert(topic, mark);
            }
            Ok(file.placements.remove(topic).is_some() || mark.is_some())
        })
    }

    /// Moves deletions back to the `end` of a master's log. They would otherwise apply to new messages, after a power
    /// cut or a promotion that has lost the rest of the log.
    pub(crate) fn clamp_deletions(&self, end: DeletionMark) -> Result<(), BrokerError> {
        self.change(|file| Ok(file.deletions.clamp_to(end)))
    }

    /// Rejects a number of queues that would leave keys of the topic without their queue on this broker.
    pub(crate) fn check_queues(&self, topic: &str, queues: i64) -> Result<(), BrokerError> {
        let Some(placement) = self.placement(topic) else { return Ok(()) };
        let view = self.view();
        let loses_keys = |(name, used): &(String, u32)| view.resolve(name) == self.name && queues < i64::from(*used);
        if placement.segments.iter().any(loses_keys) {
            let reason = format!(
                "the keys of topic {topic} use the queues {placement}; first give them fewer with `mq admin topic order \
                 {topic} --set`"
            );
            return Err(BrokerError::new(ErrorKind::FailedPrecondition, reason));
        }
        Ok(())
    }

    /// Applies `edit`, saves the file if `edit` returns true, and publishes the view.
    fn change(&self, edit: impl FnOnce(&mut ClusterFile) -> Result<bool, BrokerError>) -> Result<(), BrokerError> {
        self.file.change(|file| edit(file).map(|is_changed| is_changed.then_some(())))?;
        self.publish();
        Ok(())
    }

    fn publish(&self) {
        let masters = self.masters.lock();
        let file = self.file.current();
        self.deletions.store(Arc::new(file.deletions.clone()));
        let mut view = ClusterView {
            brokers: file.brokers.clone(),
            masters: masters.addresses.clone(),
            catalog: if self.in_group { file.catalog } else { None },
        };
        view.merge(masters.addresses.keys().chain([&self.name]).map(|name| BrokerRecord::active(name)));
        self.has_predecessor.store(self.predecessor_in(&view).is_some(), SeqCst);
        let view = Arc::new(view);
        self.view.store(view.clone());
        for channel in self.node_changes.get().into_iter().chain([&self.changes]) {
            channel.send_if_modified(|sent| std::mem::replace(sent, view.clone()) != view);
        }
    }
}

impl From<Arc<ConfigSaveError>> for BrokerError {
    fn from(error: Arc<ConfigSaveError>) -> Self {
        Self::new(ErrorKind::Unavailable, error.to_string())
    }
}
