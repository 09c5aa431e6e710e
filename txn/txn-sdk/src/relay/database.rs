//! One database of a relay: opens it, runs its outbox relay and its cleaners, and reports its health.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use mq_client::{ClientOptions, Supervisor};
use tokio::time::{Instant, sleep};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::RelayDatabaseOptions;
use super::group::GroupClient;
use super::publisher::{OutboxRelay, RelayHandle};
use super::table::{DatabaseTable, Health};
use crate::database::{DatabaseError, SdkPool};
use crate::half::{DEFAULT_SEND_TIMEOUT, HalfSender, SenderParts, transport::wrap_client};
use crate::id::DatabaseId;
use crate::inbox::InboxCleaner;
use crate::marker::{MarkerOptions, MarkerStore};
use crate::schema;
use crate::tables::identity;

/// The pause between two attempts to open a database that is unavailable.
const OUTAGE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The pause after a database could not be opened for a reason that needs an operator, such as a wrong password.
const OPEN_RETRY_DELAY: Duration = Duration::from_secs(5);
/// How long an error is not logged again while the relay waits for a database.
const OUTAGE_LOG_INTERVAL: Duration = Duration::from_secs(600);

/// The errors of an outage that are in the log, with their times. Each host of a URL may fail for another reason.
#[derive(Default)]
struct LoggedErrors(BTreeMap<String, Instant>);

impl LoggedErrors {
    /// Returns false if the log has this error from the last [`OUTAGE_LOG_INTERVAL`].
    fn insert(&mut self, error: &str, now: Instant) -> bool {
        self.0.retain(|_, logged| now - *logged < OUTAGE_LOG_INTERVAL);
        !self.0.contains_key(error) && self.0.insert(error.to_owned(), now).is_none()
    }
}

pub(super) struct DatabaseTask {
    /// The database's place in the table.
    pub(super) index: usize,
    pub(super) pool: SdkPool,
    pub(super) options: RelayDatabaseOptions,
    pub(super) on_outage: Box<dyn Fn() + Send + Sync>,
    /// For the cleaner of the inbox.
    pub(super) brokers: ClientOptions,
    /// In the order of the options' groups. There is at least one.
    pub(super) groups: Vec<Arc<GroupClient>>,
    pub(super) table: Arc<DatabaseTable>,
    pub(super) tasks: TaskTracker,
    pub(super) supervisor: Supervisor,
    pub(super) stopped: CancellationToken,
}

impl DatabaseTask {
    pub(super) async fn run(self) {
        while let Some(opened) = self.stopped.run_until_cancelled(Box::pin(self.open())).await {
            match opened {
                Ok(stores) => Box::pin(self.serve(&stores)).await,
                Err(error) => {
                    self.table.set_health(self.index, Health::OpenFailed(error.to_string()));
                    self.stopped.run_until_cancelled(sleep(OPEN_RETRY_DELAY)).await;
                }
            }
        }
    }

    /// Waits for the primary and its tables, and opens the markers of each producer group.
    async fn open(&self) -> Result<Vec<MarkerStore>, DatabaseError> {
        let mut is_advice_logged = false;
        while !self.retry_outages(|| self.has_tables()).await? && !self.options.create_tables {
            self.table.set_health(self.index, Health::Opening);
            if !std::mem::replace(&mut is_advice_logged, true) {
                tracing::warn!(
                    "the checkback_* tables are missing or too old, and the relay waits for them: run the service's migrations \
                     with the SQL of `mq outbox schema {}`, or start the relay with --create-tables",
                    self.pool.engine().name()
                );
            }
            sleep(OUTAGE_RETRY_DELAY).await;
        }
        let mut stores = Vec::new();
        for group in &self.options.groups {
            stores
                .push(self.retry_outages(|| MarkerStore::open_on(&self.pool, group, MarkerOptions::default())).await?);
        }
        Ok(stores)
    }

    /// A replica counts as an outage, so that its tables and settings do not matter.
    async fn has_tables(&self) -> Result<bool, DatabaseError> {
        self.pool.set_up().await?;
        self.pool.require_primary().await?;
        schema::require_no_row_security(&mut self.pool.reader()).await?;
        schema::is_current(&self.pool).await
    }

    async fn retry_outages<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, DatabaseError>
    where
        F: Future<Output = Result<T, DatabaseError>>,
    {
        let mut logged_errors = LoggedErrors::default();
        loop {
            match Box::pin(attempt()).await {
                Err(error) if error.is_outage() => {
                    let error = error.to_string();
                    if logged_errors.insert(&error, Instant::now()) {
                        tracing::warn!(%error, "the database is unavailable; the relay waits for it");
                    }
                    self.table.set_health(self.index, Health::Unavailable(error));
                    self.reconnect();
                }
                result => return result,
            }
            sleep(OUTAGE_RETRY_DELAY).await;
        }
    }

    fn reconnect(&self) {
        (self.on_outage)();
        self.pool.discard_connections();
    }

    /// Serves the database until the relay stops, or until `mq outbox new-identity` has changed the database's id.
    async fn serve(&self, stores: &[MarkerStore]) {
        let id = stores[0].database_id();
        let stopped = self.stopped.child_token();
        let _stop_on_drop = stopped.clone().drop_guard();
        self.spawn_cleaners(stores, &stopped);
        let handle = Arc::<RelayHandle>::default();
        let markers = BTreeMap::from_iter(stores.iter().map(|markers| (markers.group().to_owned(), markers.clone())));
        tracing::info!(%id, "the database is opened");
        self.table.set_opened(self.index, id, markers, handle.clone());

        let relay = OutboxRelay::new(&self.pool, id, handle.clone());
        let add_group = async |group: &Arc<GroupClient>| {
            let parts = SenderParts {
                counters: group.counters.clone(),
                database_id: Some(id),
                running: self.tasks.clone(),
                send_timeout: DEFAULT_SEND_TIMEOUT,
                stopped: stopped.clone(),
            };
            let client = group.producer().await;
            self.table.wait_until_unique(self.index).await;
            // Unrelated services may share a group, such as the default one.
            Box::pin(client.declare_database(id.to_string())).await;
            relay.add_group(HalfSender::new(wrap_client(client), parts));
        };
        let adding = join_all(Vec::from_iter(self.groups.iter().map(|group| Box::pin(add_group(group)))));
        let monitoring = async {
            self.report_health(&handle, id).await;
            stopped.cancel();
        };
        let beside = stopped.run_until_cancelled(async { tokio::join!(biased; monitoring, adding) });
        tokio::join!(biased; beside, Box::pin(relay.run_until(stopped.clone())));
    }

    fn spawn_cleaners(&self, stores: &[MarkerStore], stopped: &CancellationToken) {
        let lag = self.table.read()[self.index].inbox_lag.clone();
        let cleaner =
            InboxCleaner::for_relay(self.pool.clone(), &self.options.consumer_groups, lag, self.brokers.clone());
        let shutdown = stopped.clone();
        self.supervisor.spawn("the inbox cleanup task", async move {
            shutdown.run_until_cancelled(cleaner.round()).await;
            cleaner.run_until(shutdown).await;
        });
        for (markers, group) in stores.iter().zip(&self.groups) {
            let cleaner = markers.cleaner(group.counters.add_cleaner());
            self.supervisor.spawn("the marker cleanup task", cleaner.run_until(stopped.clone()));
        }
    }

    /// Returns when the database has got a new identity. Any other change of its id is an error, because the address then
    /// leads to the wrong database.
    async fn report_health(&self, handle: &RelayHandle, id: DatabaseId) {
        let mut status = handle.subscribe();
        while status.changed().await.is_ok() {
            let error = status.borrow().renewal_error.clone();
            match error.as_deref() {
                Some(DatabaseError::DatabaseChanged) if self.has_new_identity(id).await => {
                    return self.table.set_health(self.index, Health::Opening);
                }
                Some(error) if error.is_outage() => self.reconnect(),
                _ => {}
            }
            let error = status.borrow().error();
            self.table.set_health(self.index, error.map_or(Health::Usable, Health::Failed));
        }
    }

    async fn has_new_identity(&self, old: DatabaseId) -> bool {
        let found = identity::select(&mut self.pool.reader()).await;
        found.is_ok_and(|id| id.is_some_and(|id| id.has_same_origin(old)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_error_of_an_outage_is_logged_once_in_an_interval() {
        let start = Instant::now();
        let mut logged = LoggedErrors::default();
        assert!((0..100).all(|host| logged.insert(&format!("host {host} is down"), start)));
        assert!(!logged.insert("host 0 is down", start + OUTAGE_LOG_INTERVAL / 2));
        assert!(logged.insert("host 0 is down", start + OUTAGE_LOG_INTERVAL));
    }
}
