//! The checker of the SQL contract: it sends no message, and responds to the checkbacks of services in other languages.
//!
//! Each [database] has a task that opens and probes it. Each producer [group] has one client for all its databases. They meet
//! only in the [table], so no database waits for another.

mod database;
mod group;
mod table;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::{BoxFuture, join_all};
use mq_client::{SecurityOptions, Supervisor};
use tokio::time::{sleep, timeout};
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};
use tracing::Instrument;

use crate::database::Database;
use crate::metrics::MetricSample;
use crate::producer::BuildError;
use database::DatabaseTask;
use group::{GroupChecker, GroupOptions};
use table::{DatabaseEntry, DatabaseTable};

/// How long a stopping checker waits for its last verdicts. The watcher takes up to a second of it.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// The client writes responses in tasks of its own. They get this time before the checker's process may exit.
const LAST_RESPONSES_DELAY: Duration = Duration::from_millis(50);

/// What a [`TxnChecker`] is responsible for in one of its databases.
#[derive(Clone, Debug, Default)]
pub struct CheckedDatabaseOptions {
    /// The database's name in the log and in [`TxnChecker::databases`].
    pub name: String,
    /// The producer groups that publish in this database. Empty: its services only consume.
    pub groups: Vec<String>,
    /// The topics whose brokers must know each group's checker before it [is registered](TxnChecker::is_registered). It responds
    /// for all other topics, too.
    pub topics: Vec<String>,
    /// The consumer groups whose old inbox rows are deleted. Empty: all groups in the inbox.
    pub consumer_groups: Vec<String>,
    /// Creates or migrates the tables. Otherwise the checker waits for the service's own migrations.
    pub create_tables: bool,
}

/// A database of any engine, for [`TxnChecker::start_all`].
pub struct CheckedDatabase {
    options: CheckedDatabaseOptions,
    run: Box<dyn FnOnce(DatabaseTask) -> BoxFuture<'static, ()> + Send>,
}

impl CheckedDatabase {
    /// Does not connect yet.
    pub fn new<D: Database>(database: D, mut options: CheckedDatabaseOptions) -> Self {
        options.groups.sort();
        options.groups.dedup();
        let run =
            move |task: DatabaseTask| task.supervisor.clone().supervise("the task of a database", task.run(database));
        Self { options, run: Box::new(run) }
    }
}

/// The state of one database of a [`TxnChecker`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckedDatabaseStatus {
    /// Its [name](CheckedDatabaseOptions::name).
    pub name: String,
    /// Why its half messages get no verdict now. `None`: it is usable.
    pub error: Option<String>,
    /// For how many seconds its oldest expired inbox row has been due for deletion.
    pub oldest_due_row_seconds: u64,
}

/// Responds to the checkbacks of producer groups whose services follow the SQL contract, and deletes their old marker and
/// inbox rows. The program `txn-checker` runs one. Several checkers of a group may run side by side.
pub struct TxnChecker {
    table: Arc<DatabaseTable>,
    groups: BTreeMap<String, Arc<GroupChecker>>,
    tasks: TaskTracker,
    supervisor: Supervisor,
    stopped: CancellationToken,
    _stop_on_drop: DropGuard,
}

impl TxnChecker {
    /// Starts a checker of one database. It waits without a limit for a database that is unavailable, and for tables that are
    /// missing, because a deployment may create those later. Credentials and TLS come from [`SecurityOptions::from_env`].
    ///
    /// # Errors
    ///
    /// Fails as [`TxnChecker::start_all`] and [`TxnChecker::opened`] do.
    pub async fn start<D: Database>(
        name_servers: &str,
        database: D,
        options: CheckedDatabaseOptions,
    ) -> Result<Self, BuildError> {
        let checker = Self::start_all(name_servers, None, vec![CheckedDatabase::new(database, options)])?;
        checker.opened().await?;
        Ok(checker)
    }

    /// Starts a checker of several databases without waiting for any. It keeps trying a database that fails, and a broker that
    /// denies it. A group is unregistered while none of its databases is usable, so that brokers ask other checkers.
    /// Call it inside a runtime of tokio.
    ///
    /// `name_servers` has the form of `NAMESRV_ADDR`. `security` defaults to [`SecurityOptions::from_env`], and its user needs Pub on
    /// each group and topic.
    ///
    /// # Errors
    ///
    /// An unreachable broker is not an error: see [`TxnChecker::is_registered`].
    /// * [`BuildError::MissingGroupOrTopics`]: a database has a topic and no group.
    /// * [`BuildError::Client`]: a group, a topic or a name server's address is invalid.
    pub fn start_all(
        name_servers: &str,
        security: Option<&SecurityOptions>,
        databases: Vec<CheckedDatabase>,
    ) -> Result<Self, BuildError> {
        let entries = databases.iter().map(|database| DatabaseEntry::new(&database.options));
        let table = Arc::new(DatabaseTable::new(entries.collect()));
        let supervisor = Supervisor::default();
        let mut groups = BTreeMap::new();
        for (name, topics) in topics_by_group(&databases)? {
            let supervisor = supervisor.clone();
            let options =
                GroupOptions { name_servers: name_servers.to_owned(), security: security.cloned(), topics, supervisor };
            groups.insert(name.clone(), Arc::new(GroupChecker::new(name, options, table.clone())?));
        }
        let tasks = TaskTracker::new();
        let stopped = CancellationToken::new();
        for group in groups.values() {
            let running = supervisor.supervise("the task of a group", group.clone().run());
            tokio::spawn(stopped.clone().run_until_cancelled_owned(running));
        }
        for (index, CheckedDatabase { options, run }) in databases.into_iter().enumerate() {
            // A span of this level names the database at every log level.
            let span = tracing::error_span!("checker", database = %options.name);
            let groups = options.groups.iter().map(|name| groups[name].clone()).collect();
            let supervisor = supervisor.clone();
            let task = DatabaseTask { index, options, groups, table: table.clone(), tasks: tasks.clone(), supervisor };
            tokio::spawn(stopped.clone().run_until_cancelled_owned(run(task)).instrument(span));
        }
        Ok(Self { table, groups, tasks, supervisor, _stop_on_drop: stopped.clone().drop_guard(), stopped })
    }

    /// Waits until one database is opened and probed.
    ///
    /// # Errors
    ///
    /// [`BuildError::NoDatabaseOpened`] if all databases fail for another reason than an outage, such as a wrong password.
    /// [`BuildError::TaskPanicked`] if a background task has panicked. All [databases](Self::databases) then have that error.
    pub async fn opened(&self) -> Result<(), BuildError> {
        tokio::select! {
            biased;
            error = self.supervisor.failed() => Err(error.into()),
            opened = self.table.opened() => opened.map_err(BuildError::NoDatabaseOpened),
        }
    }

    /// Says whether at least one broker, and all brokers of [its topics](CheckedDatabaseOptions::topics), can ask this checker about each group.
    /// True for a checker without a producer group.
    #[must_use]
    pub fn is_registered(&self) -> bool {
        self.groups.values().all(|group| group.is_registered())
    }

    /// Returns the state of each database at its last probe. It is probed every second, or every 15 seconds while it is idle.
    ///
    /// A probe fails if the database does not respond within five seconds, is not durable, or lacks the marker table. With a
    /// producer group it also fails if the database rejects the writes of a check, or has a changed or duplicate id.
    #[must_use]
    pub fn databases(&self) -> Vec<CheckedDatabaseStatus> {
        let panic = self.supervisor.check().err().map(|error| error.to_string());
        let status = |entry: &DatabaseEntry| CheckedDatabaseStatus {
            name: entry.name.clone(),
            error: panic.as_deref().or(entry.error()).map(str::to_owned),
            oldest_due_row_seconds: entry.inbox_lag.seconds(),
        };
        self.table.read().iter().map(status).collect()
    }

    /// Returns the first error of [the databases](Self::databases). Use it for a readiness check.
    #[must_use]
    pub fn database_error(&self) -> Option<String> {
        self.databases().into_iter().find_map(|status| status.error)
    }

    /// Returns `txn_check_total`, the metrics `txn_checker_*` and `txn_end_lost_total` for each producer group, in the order of
    /// the groups' names.
    #[must_use]
    pub fn counters(&self) -> Vec<MetricSample> {
        self.groups.values().flat_map(|group| group.samples()).collect()
    }

    /// Adds the [counters](Self::counters) to a registry, with the label `group`. It needs the feature `prometheus`.
    ///
    /// # Errors
    ///
    /// Fails if the registry has the counters of a group already, or other metrics with these names.
    #[cfg(feature = "prometheus")]
    pub fn register_metrics(&self, registry: &prometheus::Registry) -> prometheus::Result<()> {
        for (name, group) in &self.groups {
            let group = Arc::downgrade(group);
            let samples = move || group.upgrade().map(|group| group.samples()).unwrap_or_default();
            crate::metrics::register(registry, name, samples)?;
        }
        Ok(())
    }

    /// Unregisters at the brokers, so that they ask other checkers, and responds to the checks that it holds. It takes at most
    /// about three seconds. Later checkbacks settle the transactions that are still open.
    pub async fn shutdown(&self) {
        let closing: Vec<_> = self.groups.values().map(|group| group.close()).collect();
        join_all(closing).await;
        self.stopped.cancel();
        self.tasks.close();
        let _ = timeout(SHUTDOWN_TIMEOUT, self.tasks.wait()).await;
        sleep(LAST_RESPONSES_DELAY).await;
    }
}

fn topics_by_group(databases: &[CheckedDatabase]) -> Result<BTreeMap<String, BTreeSet<String>>, BuildError> {
    let mut topics = BTreeMap::<String, BTreeSet<String>>::new();
    for CheckedDatabase { options, .. } in databases {
        if options.groups.is_empty() && !options.topics.is_empty() {
            return Err(BuildError::MissingGroupOrTopics);
        }
        for group in &options.groups {
            topics.entry(group.clone()).or_default().extend(options.topics.iter().cloned());
        }
    }
    Ok(topics)
}
