//! The broker: its parts, how they are opened, and the operations that span several of them.

mod access;
mod archive;
mod archive_files;
mod config_update;
mod control_records;
pub(crate) mod dead_letters;
mod delivery_hook;
pub(crate) mod drain_state;
mod errors;
mod group_progress;
pub(crate) mod holders;
mod leader_state;
mod lite;
mod live;
mod log;
pub(crate) mod needed;
mod parts;
mod reader;
mod readiness;
pub(crate) mod replica;
pub(crate) mod retention_state;
pub(crate) mod retry_rules;
pub(crate) mod role;
pub(crate) mod scheduling;
mod security;
pub(crate) mod settings;
mod shared_settings;
pub(crate) mod standby;
mod store_listener;
mod timer_state;
mod topic_copy;
pub(crate) mod topic_expiry;
mod users;

use std::io;
use std::sync::Arc;

use mq_auth::AuthenticationMode;
use mq_protocol::ids::{QueueId, QueueOffset};
use mq_protocol::topic;
use mq_protocol::unique_key::UniqueKeyGenerator;
use mq_replica::group::Member;
use mq_store::timer::TimerError;
use mq_store::{Backend, Clock, CloseError, FileBackend, OpenError, PoisonedError, ReadError, Store, StoreOptions};
use mq_tier::TierError;
use parking_lot::Mutex;
use tokio::time::timeout;
use tracing::{info, warn};
use txn_coordinator::Coordinator;

pub(crate) use self::readiness::STORE_IS_CLOSED;
use crate::config::{BrokerConfig, ConfigError};
use crate::control::{CarriedMessages, ControlRecorder, TopicDeletionTracker};
use crate::delivery::delayed_retries::DelayedRetries;
use crate::delivery::deleted_copies::{DeletedCopyFilter, current_mark};
use crate::delivery::lite::LiteParents;
use crate::delivery::placement::DelayedMessageRouter;
use crate::delivery::pop::{self, GroupQueue, PopState};
use crate::delivery::schedule::DelayScheduler;
use crate::delivery::send_properties::BrokerAddedProperties;
use crate::delivery::timers::RollWindow;
use crate::error::BrokerError;
use crate::stats::{BrokerMetricInstruments, Stats};
use crate::tables::assignment::MessageRequestModeTable;
use crate::tables::audit::AuditLog;
use crate::tables::cluster::ClusterTable;
use crate::tables::config_file::ConfigSaveError;
use crate::tables::groups::GroupTable;
use crate::tables::offsets::{OffsetTable, parse_lite_key};
use crate::tables::outboxes::KnownOutboxTable;
use crate::tables::topics::TopicTable;
use crate::tables::users::DurableUserTable;
pub use access::Requirement;
pub(crate) use access::{AccessControl, Target};
use archive::open_archive;
use archive_files::ArchiveFiles;
pub(crate) use config_update::REPLICATED_FIELD;
pub use config_update::{SettingOverridesError, is_replicated};
pub(crate) use control_records::AuditRecorder;
use dead_letters::DeadLetterStates;
pub(crate) use delivery_hook::ReadHook;
pub use delivery_hook::{DeliveryHook, HookedConsumer};
pub(crate) use leader_state::LeaderState;
pub(crate) use live::Settings;
use log::DurabilityState;
pub(crate) use log::Log;
pub(crate) use parts::{MetadataTables, Metrics, PeerRegistries, PopAndDelayState};
pub(crate) use reader::{LiteMessageReader, LogRead, PoppedMessageReads, QueueRead, QueueReader, StoreOrder};
use retention_state::RetentionState;
pub(crate) use role::ReplicationState;
use role::RoleState;
use scheduling::SchedulerTable;
use settings::{store_host, store_options, timer_options, transaction_options};
pub(crate) use shared_settings::SharedSettings;
use store_listener::StoreEventSink;
use timer_state::TimerState;
pub(crate) use topic_copy::TopicSyncOffsetFile;

/// The region, which every message and every response to a send has. Clients write it into traces.
pub(crate) const REGION: &str = "DefaultRegion";
pub(crate) const TRACE_ON: bool = true;

/// One per process and store directory. A function takes the parts that it uses, and the whole only if it needs most.
///
/// Fields drop in their order. The store's threads end with the last handle of the store, which several parts hold.
pub struct Broker {
    pub(crate) settings: Settings,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) log: Log,
    pub(crate) replication: ReplicationState,
    pub(crate) metadata: MetadataTables,
    pub(crate) transactions: Coordinator,
    pub(crate) delivery: PopAndDelayState,
    pub(crate) dead_letters: Arc<DeadLetterStates>,
    /// Empty until this broker leads.
    pub(crate) schedulers: SchedulerTable,
    pub(crate) peers: PeerRegistries,
    pub(crate) access: AccessControl,
    pub(crate) metrics: Metrics,
    /// The parts that run only on a leading node. Every node has the fields above.
    pub(crate) leader_state: LeaderState,
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("the store cannot be opened: {0}")]
    Store(#[from] OpenError),
    #[error("a message of the store cannot be read: {0}")]
    Read(#[from] ReadError),
    #[error("the timers cannot be read: {0}")]
    Timers(#[from] TimerError),
    #[error("the transactions cannot be read: {0}")]
    Transactions(#[from] txn_coordinator::OpenError),
    #[error("a file of {} cannot be used: {error}", directory.display())]
    Config { directory: std::path::PathBuf, error: io::Error },
    #[error(transparent)]
    Settings(#[from] ConfigError),
    #[error("the archive cannot be opened: {0}")]
    Tier(#[from] TierError),
    #[error("the store directory cannot be used: {0}")]
    Directory(String),
    #[error("the user of initAuthenticationUser cannot be created: {0}")]
    InitialUser(BrokerError),
}

#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error("the listener failed: {0}")]
    Listener(#[from] io::Error),
    #[error("{0}; restart to recover what is on disk")]
    Store(PoisonedError),
    #[error("the store could not be closed cleanly: {0}")]
    Close(#[from] CloseError),
    #[error("the consumer offsets are not saved: {0}")]
    Offsets(#[from] ConfigSaveError),
    #[error("the slave cannot follow its master, and its log is unchanged: {0}")]
    Following(String),
    #[error(
        "the master's files begin after this slave's log. The archive has that log, so it was deleted here; start the \
         slave again, and it copies the master's files"
    )]
    StaleLogDeleted,
    #[error("the end of the log cannot be read: {0}")]
    Read(#[from] ReadError),
    #[error("the elected replica cannot take over: {0}")]
    TakingOver(String),
    #[error(
        "{damage}, and it is not repaired from other replicas: {reason}. If another replica is in sync, this one can \
         start with an empty directory instead. If this is the last copy of the log, run `mq store rebuild`; with \
         `--skip-damaged` it loses what it cannot correct"
    )]
    NotRepaired { damage: String, reason: String },
    #[error("{damage}, and its repair has failed: {reason}")]
    RepairFailed { damage: String, reason: String },
    #[error(transparent)]
    Start(#[from] Box<StartError>),
}

impl Broker {
    /// Opens the store, as a slave of its group if it has a `member`.
    pub(crate) fn open(
        member: Option<Arc<Member>>,
        backend: Arc<dyn Backend>,
        config: BrokerConfig,
        clock: Arc<dyn Clock>,
    ) -> Result<Arc<Self>, StartError> {
        let (store, role, config) = open_store(member, backend.clone(), config, clock.clone())?;
        let leads = role.master().is_some() && store.visible() == store.end();
        let now = clock.now();
        let on_config = |error| StartError::Config { directory: config.config_directory(), error };
        let settings = Settings::open(&config, now).map_err(on_config)?;
        // The parts open with the inherited retention.
        let config = settings.next_config();
        let users = Arc::new(DurableUserTable::open(&config.store_root).map_err(on_config)?);
        let archive_files = ArchiveFiles::new(backend.clone());
        let archive = open_archive(&settings, &store, archive_files.clone(), &users.load(), &clock)?;
        let topics = Arc::new(TopicTable::open(&config, now).map_err(on_config)?);
        let cluster = open_cluster(&config, &role, &store).map_err(on_config)?;
        let placement = delayed_message_router(&config, topics.clone(), &cluster);
        let store_host = store_host(&config);
        let deletions = open_deletions(&store);
        let copied_topics =
            TopicSyncOffsetFile::open(&*backend, &role, &store, &topics, store_host, now).map_err(on_config)?;
        let groups = GroupTable::open(&config, now).map_err(on_config)?;
        let offsets = OffsetTable::open(&config, backend.clone(), now).map_err(on_config)?;
        // A slave's queues may still grow up to its offsets.
        if role.master().is_some() {
            clamp_offsets(&offsets, &store);
        }
        let transactions = Coordinator::open_lazily(
            store.clone(),
            backend.clone(),
            transaction_options(&config, store_host, placement.clone()),
            clock.clone(),
        )?;
        if !leads {
            transactions.follow();
        }
        let revive_queues =
            topics.get(&topic::revive_topic(&config.cluster_name)).map_or(1, |topic| topic.read_queue_nums);
        let pops = PopState::open(&config, store.clone(), store_host, revive_queues.max(1), &offsets, now);
        let pops = pops.map_err(|error| match error {
            pop::OpenError::Io(error) => on_config(error),
            pop::OpenError::Read(error) => error.into(),
        })?;
        let schedule = DelayScheduler::new(store.clone(), clock.clone(), placement.clone(), &config)?;
        let retention = RetentionState::new(&store, &*clock, &config);
        let stats = Arc::new(Stats::new(&config.cluster_name, now));
        let (timer_state, timers) =
            TimerState::open(&config, &store, backend, clock.clone(), placement, stats.clone())?;
        let delivered = schedule.delivered();
        let recorder = ControlRecorder::new(store.clone(), store_host, clock.clone());
        let broker = Arc::new(Self {
            settings,
            clock,
            log: Log {
                durability: DurabilityState::new(&store, config.flush_disk_type),
                carried: CarriedMessages::open(store.clone(), deletions.clone())?,
                holders: Default::default(),
                store,
                archive,
                archive_files,
                store_host,
                retention_clock: retention.clock.clone(),
                retention: Mutex::new(retention),
                deletions,
                deleted_copies: DeletedCopyFilter(cluster.deletions.clone()),
                topic_expiry: Arc::default(),
                archived_times: Default::default(),
                scan_buffers: Default::default(),
            },
            replication: ReplicationState::new(role, leads, recorder, &config),
            metadata: MetadataTables {
                topics,
                copied_topics,
                groups,
                offsets,
                request_modes: MessageRequestModeTable::open(&config).map_err(on_config)?,
                cluster,
                outboxes: KnownOutboxTable::open(&config.config_directory()),
                users,
                audit: AuditLog::new(&config.store_root),
            },
            transactions,
            leader_state: LeaderState::new(schedule, timers, pops.revive_topic().clone()),
            delivery: PopAndDelayState {
                pops,
                lite: Arc::new(LiteParents::new(config.store_root.clone())),
                timer_state,
                delivered,
                delayed_retries: DelayedRetries::default(),
                unique_keys: UniqueKeyGenerator::new(store_host.ip()),
                broker_properties: BrokerAddedProperties::new(REGION, TRACE_ON, &config.cluster_name),
            },
            dead_letters: Arc::default(),
            schedulers: SchedulerTable::default(),
            peers: PeerRegistries::new(&config),
            access: AccessControl::default(),
            metrics: Metrics { started_at: now, stats, instruments: Arc::new(BrokerMetricInstruments::new()) },
        });
        broker.start(leads)?;
        Ok(broker)
    }

    /// Does what needs the whole broker before anybody else uses it.
    fn start(&self, leads: bool) -> Result<(), StartError> {
        self.subscribe_to_store();
        self.apply_drain_state();
        self.protect_log(&self.metadata.users.load());
        if leads {
            self.lead_dead_letters()?;
            self.lead_schedulers()?;
            self.start_recording();
        } else {
            self.dead_letters.catch_up(&self.log)?;
        }
        if self.replication.role.master().is_some() {
            self.create_initial_user().map_err(StartError::InitialUser)?;
        }
        Ok(())
    }

    fn subscribe_to_store(&self) {
        let Self { log, peers, metrics, leader_state, .. } = self;
        let sink = StoreEventSink::new(
            &log.durability,
            peers.held.clone(),
            metrics.stats.clone(),
            metrics.instruments.clone(),
        );
        log.store.subscribe(Arc::new(sink));
        log.store.subscribe(Arc::new(leader_state.notifiers.clone()));
        log.store.subscribe(self.delivery.lite.clone());
        log.store.subscribe(self.dead_letters.clone());
    }

    /// Reads the part of the log that was not committed at the start. It may wait for the disk.
    pub(crate) fn read_rest_of_log(&self) -> Result<(), ReadError> {
        self.log.deletions.apply(&self.log.store)?;
        self.log.carried.catch_up()?;
        self.log.forget_default_expiry();
        self.lead_dead_letters()?;
        self.lead_schedulers()?;
        self.transactions.lead()?;
        self.delivery.pops.catch_up(&self.metadata.offsets)?;
        self.leader_state.schedule.lock().recover()
    }

    /// Brings the JSON files of the tables up to date with their journals. A failure loses nothing.
    pub(crate) fn compact_tables(&self) {
        let tables = &self.metadata;
        for outcome in [tables.topics.compact(), tables.groups.compact(), tables.request_modes.compact()] {
            if let Err(error) = outcome {
                warn!(%error, "a table's latest changes are only in its journal, which Apache RocketMQ does not read");
            }
        }
    }

    /// Runs work that may wait for the disk. The store stays open until it has ended, also if the caller is cancelled.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        let broker = self.clone();
        let token = self.replication.role_tasks.token();
        mq_process::run_blocking(move || {
            let result = work(&broker);
            // The node may reopen the store once the token is gone.
            drop(broker);
            drop(token);
            result
        })
        .await
    }

    /// Saves the consumer offsets, together with the progress of pops and the known outboxes.
    pub(crate) fn save_offsets(&self) -> Result<(), ConfigSaveError> {
        let now = self.clock.now();
        // A slave copies this progress from its master.
        if self.replication.leads() {
            self.delivery.pops.note_progress(&self.metadata.offsets);
        }
        let orders = self.delivery.pops.save_orders(now, |group_queue| {
            self.metadata.topics.get(&group_queue.topic).is_some()
                && self.metadata.groups.get(&group_queue.group).is_some()
        });
        self.metadata.offsets.save(now).and(orders).and(self.metadata.outboxes.save(now))
    }

    /// Returns how many popped messages of a queue a group has not acknowledged. Its offset is after them.
    #[must_use]
    pub fn pop_in_flight(&self, topic: &str, group: &str, queue: QueueId) -> usize {
        self.delivery.pops.in_flight(&GroupQueue { topic: topic.into(), group: group.into(), queue_id: queue })
    }

    /// Completes once a name server knows this broker, or at once if none is configured.
    pub async fn registered(&self) {
        if !self.settings.config.name_servers.is_empty() {
            self.peers.name_servers.registrations.any().await;
        }
    }

    /// Completes once the name servers that know this broker have its present topics, or after a timeout. A client
    /// that learns of a topic may ask for its route at once.
    pub(crate) async fn wait_for_routes(&self) {
        let version = *self.metadata.topics.changes().borrow();
        if timeout(self.settings.config.route_timeout, self.peers.name_servers.registrations.all_know(version))
            .await
            .is_err()
        {
            warn!("a name server has not confirmed a change of topics in time; the client gets its response now");
        }
    }
}

/// Returns the highest offset that a group can have in a queue. That of a lite topic is an offset in the log.
fn end_of(store: &Store, topic: &str, queue: QueueId) -> QueueOffset {
    if parse_lite_key(topic).is_some() { QueueOffset(store.end().0) } else { store.queue_end(topic, queue) }
}

fn open_cluster(config: &BrokerConfig, role: &RoleState, store: &Store) -> io::Result<ClusterTable> {
    let cluster = ClusterTable::open(config)?;
    // A slave's log may still grow up to its marks.
    if role.master().is_some() {
        cluster.clamp_deletions(current_mark(store)).map_err(io::Error::other)?;
    }
    Ok(cluster)
}

fn delayed_message_router(
    config: &BrokerConfig,
    topics: Arc<TopicTable>,
    cluster: &ClusterTable,
) -> Arc<DelayedMessageRouter> {
    Arc::new(DelayedMessageRouter {
        topics,
        precision_ms: timer_options(config).precision_ms,
        window: RollWindow::new(settings::timer_window(config, &config.live)),
        deleted_copies: DeletedCopyFilter(cluster.deletions.clone()),
    })
}

/// Applies the deletions in the log before anybody reads a queue. After an error, their background task retries.
fn open_deletions(store: &Store) -> Arc<TopicDeletionTracker> {
    let deletions = Arc::new(TopicDeletionTracker::default());
    store.subscribe(deletions.clone());
    if let Err(error) = deletions.apply(store) {
        warn!(%error, "the messages of a deleted topic are not removed yet");
    }
    deletions
}

pub(crate) fn file_backend(config: &BrokerConfig) -> Result<Arc<dyn Backend>, StartError> {
    let io_error = |error| StartError::Config { directory: config.store_root.clone(), error };
    Ok(Arc::new(FileBackend::new(&config.store_root).map_err(io_error)?))
}

/// Opens the log. Returns the configuration with the values that the store decides: an existing store keeps the
/// lengths of its files, and delay levels stay while messages wait in them.
fn open_store(
    member: Option<Arc<Member>>,
    backend: Arc<dyn Backend>,
    mut config: BrokerConfig,
    clock: Arc<dyn Clock>,
) -> Result<(Store, RoleState, BrokerConfig), StartError> {
    config.flush_disk_type = config.effective_flush_disk_type();
    // The older name of a pop retry topic may also be that of another user's group.
    config.pop.isolates_groups = config.security.authentication != AuthenticationMode::Disabled;
    config.pop.retry_topic_v2 |= config.pop.isolates_groups;
    let io_error = |error| StartError::Config { directory: config.store_root.clone(), error };
    let disk = backend.usage().map_err(io_error)?;
    let (committed, file) = role::committed_at_start(&config.replication, &*backend).map_err(io_error)?;
    let (store, report) =
        Store::open(backend.clone(), StoreOptions { committed, ..store_options(&config) }, clock.clone())?;
    let config = BrokerConfig {
        commit_log_segment_bytes: store.segment_bytes(),
        consume_queue_file_bytes: store.queue_file_bytes(),
        ..config
    };
    config.check(disk.limit_bytes)?;
    store.raise_format()?;
    info!(
        clean_shutdown = report.clean,
        scanned_from = report.scanned_from.0,
        scanned_records = report.scanned_records,
        end = report.end.0,
        visible = report.visible.0,
        durable_mark = report.durable_mark.map(|offset| offset.0),
        torn_group = report.torn_group.map(|offset| offset.0),
        "store opened"
    );
    let has_messages = |queue| store.queue_end(topic::SCHEDULE, queue) > QueueOffset::ZERO;
    let role = RoleState::new(&config, member, &store, &backend, file, clock);
    let role = role.map_err(|error| StartError::Config { directory: config.store_root.clone(), error })?;
    let delay_levels = config.delay_levels.with_former(has_messages);
    Ok((store, role, BrokerConfig { delay_levels, ..config }))
}

fn clamp_offsets(offsets: &OffsetTable, store: &Store) {
    let queues = offsets.clamp_to_queue_ends(|topic, queue| end_of(store, topic, queue));
    if queues > 0 {
        warn!(queues, "consumer offsets were after the end of their queues and are corrected");
    }
}
