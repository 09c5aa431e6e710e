//! Publishes the outbox. The [publisher] does that for one database, and a producer with the outbox runs one for each shard.
//! [`TxnRelay`] runs publishers for services in any language and for many databases, and deletes their old rows.
//!
//! In a [`TxnRelay`], each [database] has a task that opens and serves it. Each producer [group] has one client for all its
//! databases. They meet only in the [table], so no database waits for another. One task looks for [unserved]
//! outboxes in the other schemas of all databases.

mod database;
mod group;
mod publisher;
mod report;
mod table;
mod unserved;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use mq_client::{SecurityOptions, Supervisor};
use tokio::time::timeout;
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};
use tracing::Instrument;

use crate::database::{ConnectionLimit, Database, DatabaseError, SdkPool};
use crate::error::BuildError;
use crate::metrics::MetricSample;
use crate::tables::lease::OutboxBacklog;
use database::DatabaseTask;
use group::{GroupClient, GroupOptions};
pub(crate) use publisher::{DatabaseReporter, OutboxRelay, RelayHandle};
use table::{DatabaseEntry, DatabaseTable};

/// The producer group of a row that names none.
pub const DEFAULT_GROUP: &str = "default";
/// The default limit has this many connections beside one for each database.
const SPARE_CONNECTIONS: usize = 4;
/// How long a stopping relay waits for its last batches and for the release of its leases.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);

/// How a [`TxnRelay`] reaches the brokers, and how many connections it opens.
#[derive(Clone, Debug, Default)]
pub struct RelayOptions {
    /// The name servers, in the form of `NAMESRV_ADDR`.
    pub name_servers: String,
    /// The credentials and the TLS options. `None`: [`SecurityOptions::from_env`]. The user needs Pub on each topic.
    pub security: Option<SecurityOptions>,
    /// The limit for all databases together. Each gets an equal share of at most four, and they take turns with the
    /// rest. `None`: the number of databases plus four.
    pub max_connections: Option<usize>,
}

/// What a [`TxnRelay`] is responsible for in one of its databases.
#[derive(Clone, Debug, Default)]
pub struct RelayDatabaseOptions {
    /// The database's name in the log and in [`TxnRelay::databases`].
    pub name: String,
    /// The producer groups whose rows it publishes. Empty: [`DEFAULT_GROUP`].
    pub groups: Vec<String>,
    /// The consumer groups whose old inbox rows are deleted. Empty: all groups in the inbox.
    pub consumer_groups: Vec<String>,
    /// Creates or migrates the tables. Otherwise the relay waits for the service's own migrations.
    pub create_tables: bool,
}

/// A database of any engine, for [`TxnRelay::start_all`].
pub struct RelayDatabase {
    pool: SdkPool,
    options: RelayDatabaseOptions,
    /// Its name for operators who do not know the relay's configuration.
    reported_name: String,
    on_outage: Box<dyn Fn() + Send + Sync>,
}

impl RelayDatabase {
    /// Does not connect yet. The relay uses only the pool's options, and opens connections of its own.
    ///
    /// # Errors
    ///
    /// [`DatabaseError::Unsupported`] for a connection of sea-orm that the SDK cannot use.
    pub fn new(database: &impl Database, mut options: RelayDatabaseOptions) -> Result<Self, DatabaseError> {
        if options.groups.is_empty() {
            options.groups.push(DEFAULT_GROUP.to_owned());
        }
        options.groups.sort();
        options.groups.dedup();
        Ok(Self {
            pool: SdkPool::new(database)?,
            reported_name: options.name.clone(),
            options,
            on_outage: Box::new(|| ()),
        })
    }

    /// Sets the name that `mq explain` and the console show, such as `db1/shop`. The default is its [name](RelayDatabaseOptions::name).
    #[must_use]
    pub fn reported_as(self, name: impl Into<String>) -> Self {
        Self { reported_name: name.into(), ..self }
    }

    /// Calls `callback` before the relay reconnects to a server that is unreachable or read-only. It can point the pool at
    /// another host with sqlx's `Pool::set_connect_options`.
    #[must_use]
    pub fn on_outage(self, callback: impl Fn() + Send + Sync + 'static) -> Self {
        Self { on_outage: Box::new(callback), ..self }
    }
}

/// The state of one database of a [`TxnRelay`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelayDatabaseStatus {
    /// Its [name](RelayDatabaseOptions::name).
    pub name: String,
    /// Why its rows wait. `None`: it is usable.
    pub error: Option<String>,
    /// The backlog of each of the relay's groups, and of every other group with rows in the outbox.
    pub backlogs: BTreeMap<String, OutboxBacklog>,
    /// For how many seconds its oldest expired inbox row has been due for deletion.
    pub oldest_due_row_seconds: u64,
    /// The other schemas of its server whose outbox has waiting rows and no relay. They are not an [error](Self::error) of this
    /// database. If several databases of the relay see the same schemas, the first one lists them.
    pub unserved_schemas: Vec<String>,
}

/// Publishes the rows that services insert into `checkback_outbox`, once each and in commit order. It also deletes old marker
/// and inbox rows. `mq relay` runs one. Several relays of a group may run side by side, and one of them leads.
pub struct TxnRelay {
    table: Arc<DatabaseTable>,
    groups: BTreeMap<String, Arc<GroupClient>>,
    tasks: TaskTracker,
    supervisor: Supervisor,
    stopped: CancellationToken,
    _stop_on_drop: DropGuard,
}

impl TxnRelay {
    /// Starts a relay for one database. It waits without a limit for a database that is unavailable, and for tables that are
    /// missing, because a deployment may create those later. Credentials and TLS come from [`SecurityOptions::from_env`].
    ///
    /// # Errors
    ///
    /// Fails as [`RelayDatabase::new`], [`TxnRelay::start_all`] and [`TxnRelay::opened`] do.
    pub async fn start<D: Database>(
        name_servers: &str,
        database: D,
        options: RelayDatabaseOptions,
    ) -> Result<Self, BuildError> {
        let databases = vec![RelayDatabase::new(&database, options)?];
        let options = RelayOptions { name_servers: name_servers.to_owned(), ..RelayOptions::default() };
        let relay = Self::start_all(options, databases)?;
        relay.opened().await?;
        Ok(relay)
    }

    /// Starts a relay for several databases without waiting for any. It keeps trying a database that fails, and a broker that
    /// denies it. Call it inside a runtime of tokio.
    ///
    /// # Errors
    ///
    /// [`BuildError::Client`] if a group or a name server's address is invalid. An unreachable broker is not an error: see
    /// [`TxnRelay::is_registered`].
    pub fn start_all(options: RelayOptions, databases: Vec<RelayDatabase>) -> Result<Self, BuildError> {
        let RelayOptions { name_servers, security, max_connections } = options;
        let entries = databases.iter().map(|database| DatabaseEntry::new(&database.options, &database.reported_name));
        let table = Arc::new(DatabaseTable::new(entries.collect()));
        let supervisor = Supervisor::default();
        let tasks = TaskTracker::new();
        let stopped = CancellationToken::new();
        let options = GroupOptions { name_servers, security, supervisor: supervisor.clone(), tasks: tasks.clone() };
        let brokers = options.client_options();
        let mut groups = BTreeMap::new();
        for name in databases.iter().flat_map(|database| &database.options.groups) {
            if !groups.contains_key(name) {
                groups.insert(name.clone(), Arc::new(GroupClient::new(name.clone(), options.clone(), table.clone())?));
            }
        }
        for group in groups.values() {
            let connecting = supervisor.supervise("the task of a group", group.clone().connect());
            tokio::spawn(stopped.clone().run_until_cancelled_owned(connecting));
        }
        let connections = max_connections.unwrap_or(databases.len() + SPARE_CONNECTIONS);
        let limit = ConnectionLimit::new(connections, databases.len());
        for (index, RelayDatabase { pool, options, on_outage, .. }) in databases.into_iter().enumerate() {
            // A span of this level names the database at every log level.
            let span = tracing::error_span!("relay", database = %options.name);
            let task = DatabaseTask {
                index,
                pool: pool.under_limit(&limit),
                groups: options.groups.iter().map(|name| groups[name].clone()).collect(),
                options,
                on_outage,
                brokers: brokers.clone(),
                table: table.clone(),
                tasks: tasks.clone(),
                supervisor: supervisor.clone(),
                stopped: stopped.clone(),
            };
            tasks.spawn(supervisor.supervise("the task of a database", task.run()).instrument(span));
        }
        let searching =
            supervisor.supervise("the search for unserved outboxes", unserved::search_repeatedly(table.clone()));
        tokio::spawn(stopped.clone().run_until_cancelled_owned(searching));
        Ok(Self { table, groups, tasks, supervisor, _stop_on_drop: stopped.clone().drop_guard(), stopped })
    }

    /// Waits until one database is opened and checked.
    ///
    /// # Errors
    ///
    /// [`BuildError::NoDatabaseOpened`] if all databases fail for another reason than an outage, such as a wrong password.
    /// [`BuildError::TaskPanicked`] if a background task has panicked. All [databases](Self::databases) then report that error.
    pub async fn opened(&self) -> Result<(), BuildError> {
        tokio::select! {
            biased;
            error = self.supervisor.failed() => Err(error.into()),
            opened = self.table.opened() => opened.map_err(BuildError::NoDatabaseOpened),
        }
    }

    /// Says whether each group is registered at one broker or more.
    #[must_use]
    pub fn is_registered(&self) -> bool {
        self.groups.values().all(|group| group.is_registered())
    }

    /// Returns the state of each database, which is refreshed every two seconds. A database reports an error if it does not respond,
    /// is not a primary, shows a changed or duplicate id, or failed the last batch or the relay's trial with a row.
    #[must_use]
    pub fn databases(&self) -> Vec<RelayDatabaseStatus> {
        let panic = self.supervisor.check().err().map(|error| error.to_string());
        let status = |entry: &DatabaseEntry| {
            let backlogs = entry.relay.status().backlogs(&entry.groups);
            RelayDatabaseStatus {
                name: entry.name.clone(),
                error: panic.as_deref().or(entry.error()).map(str::to_owned),
                backlogs,
                oldest_due_row_seconds: entry.inbox_lag.seconds(),
                unserved_schemas: entry.unserved_schemas.iter().cloned().collect(),
            }
        };
        self.table.read().iter().map(status).collect()
    }

    /// Returns the first error of [the databases](Self::databases). Use it for a readiness check.
    #[must_use]
    pub fn database_error(&self) -> Option<String> {
        self.databases().into_iter().find_map(|status| status.error)
    }

    /// Returns `outbox_relayed_total`, `txn_check_total` and the other counters of each producer group, in the order of the
    /// groups' names.
    #[must_use]
    pub fn counters(&self) -> Vec<MetricSample> {
        self.groups.values().flat_map(|group| group.counters.relay_samples()).collect()
    }

    /// Adds the [counters](Self::counters) to a registry, with the label `group`. It needs the feature `prometheus`.
    ///
    /// # Errors
    ///
    /// Fails if the registry already contains the counters of a group, or other metrics with these names.
    #[cfg(feature = "prometheus")]
    pub fn register_metrics(&self, registry: &prometheus::Registry) -> prometheus::Result<()> {
        for (name, group) in &self.groups {
            let counters = group.counters.clone();
            crate::metrics::register(registry, name, move || counters.relay_samples())?;
        }
        Ok(())
    }

    /// Finishes its batches, releases its leases and unregisters at the brokers. It takes at most about four seconds.
    pub async fn shutdown(&self) {
        self.stopped.cancel();
        self.tasks.close();
        let _ = timeout(SHUTDOWN_TIMEOUT, self.tasks.wait()).await;
        let closing: Vec<_> = self.groups.values().map(|group| group.close()).collect();
        join_all(closing).await;
    }
}
