//! One database of a checker: opens it, probes it, and responds to the checks of services in other languages from
//! it. Decides nothing itself: the [watcher](MarkerWatcher) and the markers do.
//!
//! Those services send no verdict, so the broker asks at once, usually just before their COMMIT. The checker holds such a
//! check until the watcher finds a row. If that takes long, it responds "still open", and sends the verdict later by itself.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use mq_client::{CheckResponse, HalfReceipt, Supervisor, TransactionCheck, Verdict};
use tokio::{
    sync::{Semaphore, mpsc, oneshot},
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::Instrument;

use super::CheckedDatabaseOptions;
use super::group::GroupChecker;
use super::table::{DatabaseTable, Health};
use crate::consumer::InboxCleaner;
use crate::database::{Database, DatabaseError, SdkPool, with_timeout};
use crate::id::{TRANSACTION_ID_PROPERTY, TransactionId};
use crate::marker::{MarkerOptions, MarkerStore, probe};
use crate::producer::{self, MarkerWatcher, VerdictWaiter, WatchList, follows_contract};
use crate::schema;
use crate::tables::{identity, marker::MarkerGroupAndTopic};

/// How long any check may wait for its marker before the response is "still open". Most transactions commit sooner.
const SHORT_HOLD: Duration = Duration::from_millis(100);
/// The extra wait of a check that gets a `long_holds` permit. It outlasts the first attempt to insert a tombstone.
const LONG_HOLD: Duration = Duration::from_secs(2);
/// How long a tombstone waits for an open transaction. It is short, because the tombstones of others wait behind it.
const FENCE_LOCK_TIMEOUT: Duration = Duration::from_millis(50);
/// The pause between two attempts to open a database that is unavailable.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A database that takes longer to respond to a probe counts as unusable, and its checks get no verdict here.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a database could not be opened for a reason that needs an operator, such as a wrong password.
const OPEN_RETRY_DELAY: Duration = Duration::from_secs(5);

pub(super) struct DatabaseTask {
    /// The database's place in the table.
    pub(super) index: usize,
    pub(super) options: CheckedDatabaseOptions,
    /// In the order of the options' groups.
    pub(super) groups: Vec<Arc<GroupChecker>>,
    pub(super) table: Arc<DatabaseTable>,
    pub(super) tasks: TaskTracker,
    pub(super) supervisor: Supervisor,
}

impl DatabaseTask {
    /// Dropping this future stops the tasks that it has started.
    pub(super) async fn run<D: Database>(self, database: D) {
        loop {
            if let Err(error) = Box::pin(self.serve(&database)).await {
                self.table.set_health(self.index, Health::OpenFailed(error.to_string()));
                sleep(OPEN_RETRY_DELAY).await;
            }
        }
    }

    /// Opens the database, and probes it until it gets a new identity.
    async fn serve<D: Database>(&self, database: &D) -> Result<(), DatabaseError> {
        let pool = SdkPool::new(database)?;
        let stores = open_when_available(&pool, &self.options).await?;
        let stopped = CancellationToken::new();
        let _stop_on_drop = stopped.clone().drop_guard();
        let lag = self.table.read()[self.index].inbox_lag.clone();
        let cleaner = InboxCleaner::for_checker(pool.clone(), &self.options.consumer_groups, lag);
        let shutdown = stopped.clone();
        let cleaning = async move {
            shutdown.run_until_cancelled(cleaner.round()).await;
            cleaner.run_until(shutdown).await;
        };
        self.supervisor.spawn("the inbox cleanup task", cleaning);
        if let Some(first) = stores.first() {
            let mut responders = BTreeMap::new();
            for (markers, group) in stores.iter().zip(&self.groups) {
                responders.insert(markers.group().to_owned(), self.start_responder(markers, group, &stopped));
            }
            tracing::info!(id = %first.database_id(), "the database is opened");
            self.table.set_opened(self.index, first.database_id(), responders);
        }
        let pool = pool.with_lock_timeout(MarkerOptions::default().lock_timeout);
        let probe = DatabaseProbe { pool, markers: stores.into_iter().next() };
        Box::pin(probe.run(&self.table, self.index)).await;
        Ok(())
    }

    fn start_responder(
        &self,
        markers: &MarkerStore,
        group: &Arc<GroupChecker>,
        stopped: &CancellationToken,
    ) -> Arc<dyn GroupDatabase> {
        let (late_verdicts, queue) = mpsc::channel(HeldCheck::MAX_WATCHED);
        let responder = Arc::new(CheckResponder {
            markers: markers.clone(),
            watched: Arc::default(),
            long_holds: group.long_holds.clone(),
            late_verdicts: late_verdicts.downgrade(),
        });
        let fences = markers.with_options(|options| options.lock_timeout = FENCE_LOCK_TIMEOUT);
        let watching = MarkerWatcher::new(responder.watched.clone(), &fences).run_until(stopped.clone());
        let watching = Box::pin(watching).in_current_span();
        self.tasks.spawn(self.supervisor.supervise("the marker watcher", async move {
            watching.await;
            // This ends the queue, and with it the task that sends late verdicts.
            drop(late_verdicts);
        }));
        self.supervisor
            .spawn("the marker cleanup task", markers.cleaner(group.counters.add_cleaner()).run_until(stopped.clone()));
        let sending = group.clone().send_late_verdicts(markers.database_id(), queue);
        self.tasks.spawn(self.supervisor.supervise("the task for late verdicts", sending));
        responder
    }
}

/// Finds out whether the database is usable. One probe serves all its groups.
struct DatabaseProbe {
    pool: SdkPool,
    /// `None`: the database's services only consume.
    markers: Option<MarkerStore>,
}

impl DatabaseProbe {
    /// Probes until `txn-checker new-identity` has changed the database's id, so that the caller opens it again. Any
    /// other change of the id fails the probe, because the address then leads to the wrong database.
    async fn run(self, table: &DatabaseTable, index: usize) {
        loop {
            let probed = timeout(PROBE_TIMEOUT, self.query()).await;
            let has_other_id = matches!(probed, Ok(Err(DatabaseError::DatabaseChanged)));
            if has_other_id && self.has_new_identity().await {
                return table.set_health(index, Health::Opening);
            }
            let health = match probed {
                Ok(Ok(())) => Health::Usable,
                Ok(Err(error)) => Health::ProbeFailed(error.to_string()),
                Err(_) => Health::ProbeFailed(format!("no response within {PROBE_TIMEOUT:?}")),
            };
            table.set_health(index, health);
            probe::wait_until_due(|| table.read()[index].needs_frequent_probes()).await;
        }
    }

    async fn has_new_identity(&self) -> bool {
        let Ok(Ok(Some(id))) = timeout(PROBE_TIMEOUT, identity::select(&mut self.pool.reader())).await else {
            return false;
        };
        self.markers.as_ref().is_some_and(|markers| id.has_same_origin(markers.database_id()))
    }

    async fn query(&self) -> Result<(), DatabaseError> {
        probe::run(&self.pool, self.markers.as_ref()).await
    }
}

/// Waits for the database and its tables, and opens the markers of each producer group.
async fn open_when_available(
    pool: &SdkPool,
    options: &CheckedDatabaseOptions,
) -> Result<Vec<MarkerStore>, DatabaseError> {
    let mut is_advice_logged = false;
    while !options.create_tables && !retry_outages(|| schema::is_current(pool)).await? {
        if !std::mem::replace(&mut is_advice_logged, true) {
            tracing::warn!(
                "the checkback_* tables are missing or too old, and the checker waits for them: run the service's migrations \
                 with the SQL of `txn-checker schema {}`, or start the checker with --create-tables",
                pool.engine().name()
            );
        }
        sleep(PROBE_INTERVAL).await;
    }
    if options.groups.is_empty() {
        retry_outages(|| schema::prepare(pool)).await?;
    }
    let mut stores = Vec::new();
    for group in &options.groups {
        stores.push(retry_outages(|| MarkerStore::open_on(pool, group, MarkerOptions::default())).await?);
    }
    Ok(stores)
}

async fn retry_outages<T, F>(attempt: impl Fn() -> F) -> Result<T, DatabaseError>
where
    F: Future<Output = Result<T, DatabaseError>>,
{
    loop {
        match with_timeout(Box::pin(attempt())).await {
            Err(error) if error.is_outage() => {
                tracing::warn!(%error, "the database is unavailable; the checker waits for it");
            }
            result => return result,
        }
        sleep(PROBE_INTERVAL).await;
    }
}

/// The verdict for a check that has got the response "still open".
pub(super) type LateVerdict = (TransactionId, HalfReceipt, Verdict);

/// The latest check of a watched transaction. An earlier one gets "still open", because Apache's broker gives a half message a
/// new position with each check.
pub(super) struct HeldCheck {
    id: TransactionId,
    half: HalfReceipt,
    response: oneshot::Sender<Verdict>,
    late_verdicts: mpsc::Sender<LateVerdict>,
}

impl VerdictWaiter for HeldCheck {
    const MAX_WATCHED: usize = 10_000;
    const PAUSES: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(5));
    /// With this lookahead, each of the watcher's marker queries includes all transactions watched for under 100 ms.
    const LOOKAHEAD: Duration = Duration::from_millis(25);
    const CONCURRENT_FENCES: u8 = 2;

    fn topic(&self) -> &str {
        &self.half.topic
    }

    async fn settle(self, verdict: Verdict) {
        let Self { id, half, response, late_verdicts } = self;
        if response.send(verdict).is_err() && verdict != Verdict::Unknown {
            // The queue is full only while brokers do not respond. They ask again.
            let _ = late_verdicts.try_send((id, half, verdict));
        }
    }
}

/// The markers of one producer group in a database of any engine.
pub(super) trait GroupDatabase: Send + Sync {
    /// Responds to a check whose half message names this database.
    fn respond(&self, check: TransactionCheck) -> BoxFuture<'_, CheckResponse>;

    /// Reads the marker of a transaction that another database has fenced off, or fences it off here too.
    fn check_marker<'c>(&'c self, id: TransactionId, topic: &'c str) -> BoxFuture<'c, CheckResponse>;

    fn watched(&self) -> &WatchList<HeldCheck>;
}

impl GroupDatabase for CheckResponder {
    fn respond(&self, check: TransactionCheck) -> BoxFuture<'_, CheckResponse> {
        Box::pin(self.decide(check))
    }

    fn check_marker<'c>(&'c self, id: TransactionId, topic: &'c str) -> BoxFuture<'c, CheckResponse> {
        let owner = MarkerGroupAndTopic { group: self.markers.group(), topic };
        Box::pin(self.markers.check_without_deadline(id, owner))
    }

    fn watched(&self) -> &WatchList<HeldCheck> {
        &self.watched
    }
}

/// Responds to the checks of one producer group.
struct CheckResponder {
    markers: MarkerStore,
    watched: Arc<WatchList<HeldCheck>>,
    long_holds: Arc<Semaphore>,
    /// Weak, so that the queue ends with the watcher.
    late_verdicts: mpsc::WeakSender<LateVerdict>,
}

impl CheckResponder {
    async fn decide(&self, check: TransactionCheck) -> CheckResponse {
        let id = check.message.property(TRANSACTION_ID_PROPERTY).and_then(|id| id.parse::<TransactionId>().ok());
        if follows_contract(&check.message)
            && let Some(id) = id
            && let Some(verdict) = self.watch(id, &check.half)
        {
            drop(check);
            return self.hold(verdict).await;
        }
        // The watch list is empty, because a checker runs no transactions of its own. The counters are discarded,
        // because `GroupChecker` counts the response.
        Box::pin(producer::respond(self.markers.clone(), Arc::default(), Arc::default(), check)).await
    }

    /// `None`: the watcher has stopped.
    fn watch(&self, id: TransactionId, half: &HalfReceipt) -> Option<oneshot::Receiver<Verdict>> {
        let late_verdicts = self.late_verdicts.upgrade()?;
        let (response, verdict) = oneshot::channel();
        self.watched.insert(id, HeldCheck { id, half: detached(half), response, late_verdicts }).then_some(verdict)
    }

    async fn hold(&self, mut verdict: oneshot::Receiver<Verdict>) -> CheckResponse {
        let mut received = timeout(SHORT_HOLD, &mut verdict).await;
        if received.is_err()
            && let Ok(_permit) = self.long_holds.try_acquire()
        {
            received = timeout(LONG_HOLD, &mut verdict).await;
        }
        let found = match received {
            Ok(received) => received.ok(),
            Err(_) => {
                // A verdict that comes after this call is sent as a late one.
                verdict.close();
                verdict.try_recv().ok()
            }
        };
        found.map_or(CheckResponse::StillOpen, CheckResponse::Verdict)
    }
}

/// Copies a receipt's texts. They are slices of the check's frame, and would keep the message's body in memory.
fn detached(half: &HalfReceipt) -> HalfReceipt {
    let copy = |text: &str| mq_protocol::ByteString::from(text.to_owned());
    HalfReceipt {
        group: copy(&half.group),
        topic: copy(&half.topic),
        message_id: copy(&half.message_id),
        transaction_id: copy(&half.transaction_id),
        broker_name: copy(&half.broker_name),
        half_offset: half.half_offset,
        log_offset: half.log_offset,
    }
}
