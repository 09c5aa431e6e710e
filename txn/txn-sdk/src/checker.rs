//! The checker of the SQL contract: a producer that sends no message, and responds to the checkbacks of services in other
//! languages. Decides nothing itself: the [watcher](MarkerWatcher) and the markers do.
//!
//! Those services send no verdict, so the broker asks at once, usually just before their COMMIT. The checker holds such a
//! check until the watcher finds a row. If that takes long, it responds "still open", and sends the verdict later by itself.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt, stream};
use mq_client::{CheckResponse, HalfReceipt, Producer, SecurityOptions, TransactionCheck, Verdict};
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, mpsc, oneshot},
    time::{Instant, sleep, timeout},
};
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};

use crate::consumer::{AllGroupsCleaner, Inbox};
use crate::database::{Database, DatabaseError, Dialect, MaintenancePool, SdkPool, with_timeout};
use crate::id::{TRANSACTION_ID_PROPERTY, TransactionId};
use crate::marker::{MarkerOptions, MarkerStore, probe};
use crate::metrics::{MetricSample, TxnCounters};
use crate::producer::{self, BuildError, MarkerWatcher, VerdictWaiter, WatchList, follows_contract, other_database};

/// Every check is held for this long. Most transactions commit within it.
const SHORT_HOLD: Duration = Duration::from_millis(100);
/// Some checks are held for this much longer, which outlasts the first attempt to insert their tombstone.
const LONG_HOLD: Duration = Duration::from_secs(2);
/// A broker sends no more checks while 2,048 have no response. So slow transactions may take only a part of those.
const MAX_LONG_HOLDS: usize = 1024;
/// How long a tombstone waits for an open transaction. It is short, because the tombstones of others wait behind it.
const FENCE_LOCK_TIMEOUT: Duration = Duration::from_millis(50);
/// Late verdicts that wait for a broker's response at the same time.
const MAX_PENDING_VERDICTS: usize = 256;
/// The pause between two attempts to open a database that is unavailable.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A checker leaves its checks to others if its database takes longer to respond.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a broker or a name server has denied the checker.
const DENIED_RETRY_DELAY: Duration = Duration::from_secs(5);
/// The shortest time between two errors about another database in the log.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How long a stopping checker waits for its last verdicts. The watcher takes up to a second of it.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// The client writes responses in tasks of its own. They get this time before the checker's process may exit.
const LAST_RESPONSES_DELAY: Duration = Duration::from_millis(50);

/// What a [`TxnChecker`] is responsible for.
#[derive(Clone, Debug, Default)]
pub struct CheckerOptions {
    /// The name servers, in the form of `NAMESRV_ADDR`.
    pub name_servers: String,
    /// The credentials and the TLS options. `None`: [`SecurityOptions::from_env`]. The user needs Pub on the group and on
    /// each topic.
    pub security: Option<SecurityOptions>,
    /// The producer group whose checkbacks get responses. `None`: the service only consumes.
    pub group: Option<String>,
    /// The topics whose brokers must know the checker before it [is registered](TxnChecker::is_registered). It responds for
    /// all other topics, too.
    pub topics: Vec<String>,
    /// The consumer groups whose old inbox rows are deleted. Empty: all groups in the inbox.
    pub consumer_groups: Vec<String>,
    /// Creates or migrates the tables. Otherwise the checker waits for the service's own migrations.
    pub create_tables: bool,
}

/// Responds to the checkbacks of a producer group whose services follow the SQL contract, and deletes their old marker and
/// inbox rows. The program `txn-checker` runs one. Several checkers of a group may run side by side.
pub struct TxnChecker<D: Database> {
    /// `None`: the service only consumes.
    group: Option<(Producer, Arc<CheckResponder<D>>)>,
    database_error: Arc<Mutex<Option<String>>>,
    tasks: TaskTracker,
    stopped: CancellationToken,
    _stop_on_drop: DropGuard,
}

impl<D: Database> TxnChecker<D> {
    /// Registers the group at all brokers for checkbacks. It waits without a limit for a database that is unavailable, and
    /// for tables, a user or a permission that are missing, because a deployment may create those later.
    /// Afterwards the checker is unregistered while it has a [`TxnChecker::database_error`], so that brokers ask others.
    ///
    /// # Errors
    ///
    /// An unreachable broker is not an error: see [`TxnChecker::is_registered`].
    /// * [`BuildError::MissingGroupOrTopics`]: there is a topic without a group.
    /// * [`BuildError::Database`]: [`MarkerStore::open`] failed for another reason than an outage.
    /// * [`BuildError::Client`]: the group, a topic or a name server's address is invalid.
    pub async fn start(database: D, options: CheckerOptions) -> Result<Self, BuildError> {
        if options.group.is_none() && !options.topics.is_empty() {
            return Err(BuildError::MissingGroupOrTopics);
        }
        let markers = open_when_available(&database, &options).await?;
        let database = match &markers {
            Some(markers) => markers.database().clone(),
            None => SdkPool::new(&database)?,
        };
        let pool = MaintenancePool::new(&database, 1, MarkerOptions::default().lock_timeout);
        let stopped = CancellationToken::new();
        let mut checker = Self {
            group: None,
            database_error: Arc::default(),
            tasks: TaskTracker::new(),
            _stop_on_drop: stopped.clone().drop_guard(),
            stopped,
        };
        let cleaner = AllGroupsCleaner::new(&database, options.consumer_groups.clone());
        tokio::spawn(mq_process::essential("the inbox cleanup task", cleaner.run_until(checker.stopped.clone())));
        if let Some(markers) = markers {
            Box::pin(checker.register(markers, options)).await?;
        }
        let probe = DatabaseProbe { pool, group: checker.group.clone(), last_error: checker.database_error.clone() };
        Box::pin(probe.update()).await;
        let stopped = checker.stopped.clone();
        tokio::spawn(mq_process::essential("the database probe", async move {
            stopped.run_until_cancelled(Box::pin(probe.run())).await;
        }));
        Ok(checker)
    }

    async fn register(&mut self, markers: MarkerStore<D>, options: CheckerOptions) -> Result<(), BuildError> {
        let (late_verdicts, queue) = mpsc::channel(HeldCheck::MAX_WATCHED);
        let responder = Arc::new(CheckResponder {
            database_name: markers.database_name(),
            markers: markers.clone(),
            watched: Arc::default(),
            long_holds: Semaphore::new(MAX_LONG_HOLDS),
            late_verdicts: late_verdicts.downgrade(),
            counters: Arc::default(),
            last_logged: Mutex::default(),
        });
        let fences = markers.with_options(|options| options.lock_timeout = FENCE_LOCK_TIMEOUT);
        let watching = MarkerWatcher::new(responder.watched.clone(), &fences).run_until(self.stopped.clone());
        self.tasks.spawn(mq_process::essential("the marker watcher", async move {
            Box::pin(watching).await;
            // This ends the queue, and with it the task that sends late verdicts.
            drop(late_verdicts);
        }));
        tokio::spawn(mq_process::essential(
            "the marker cleanup task",
            markers.cleaner().run_until(self.stopped.clone()),
        ));
        let producer = connect_when_permitted(&responder, &options).await?;
        let sending = send_late_verdicts(producer.clone(), responder.counters.clone(), queue);
        self.tasks.spawn(mq_process::essential("the task for late verdicts", sending));
        tracing::info!(group = markers.group(), database = %responder.database_name, "the checker responds to checkbacks");
        self.group = Some((producer, responder));
        Ok(())
    }

    /// Says whether at least one broker, and all brokers of [`CheckerOptions::topics`], can ask this checker.
    /// True for a checker without a producer group.
    #[must_use]
    pub fn is_registered(&self) -> bool {
        self.group.as_ref().is_none_or(|(producer, _)| producer.is_registered())
    }

    /// Returns why the database was not usable at the last probe. The checker probes it every second, or every 15 seconds
    /// while it is idle. Use it for a readiness check.
    ///
    /// A probe fails if the database does not respond within five seconds, is not durable, or lacks the marker table. With a
    /// producer group it also fails if the database has another id than at the start, or rejects the writes of a check.
    #[must_use]
    pub fn database_error(&self) -> Option<String> {
        self.database_error.lock().clone()
    }

    /// Returns `txn_check_total`, the metrics `txn_checker_*` and `txn_end_lost_total`. A checker
    /// without a producer group has no counters.
    #[must_use]
    pub fn counters(&self) -> Vec<MetricSample> {
        self.group.as_ref().map(|(_, responder)| responder.samples()).unwrap_or_default()
    }

    /// Adds the [counters](Self::counters) to a registry, with the label `group`. It needs the feature `prometheus`.
    ///
    /// # Errors
    ///
    /// Fails if the registry has the counters of this group already, or other metrics with these names.
    #[cfg(feature = "prometheus")]
    pub fn register_metrics(&self, registry: &prometheus::Registry) -> prometheus::Result<()> {
        let Some((producer, responder)) = &self.group else { return Ok(()) };
        let responder = Arc::downgrade(responder);
        let samples = move || responder.upgrade().map(|responder| responder.samples()).unwrap_or_default();
        crate::metrics::register(registry, producer.group(), samples)
    }

    /// Unregisters at the brokers, so that they ask other checkers, and responds to the checks that it holds. It takes at most
    /// about three seconds. Later checkbacks settle the transactions that are still open.
    pub async fn shutdown(&self) {
        if let Some((producer, _)) = &self.group {
            producer.close().await;
        }
        self.stopped.cancel();
        self.tasks.close();
        let _ = timeout(SHUTDOWN_TIMEOUT, self.tasks.wait()).await;
        sleep(LAST_RESPONSES_DELAY).await;
    }
}

async fn connect_when_permitted<D: Database>(
    responder: &Arc<CheckResponder<D>>,
    options: &CheckerOptions,
) -> Result<Producer, BuildError> {
    loop {
        let CheckerOptions { name_servers, security, topics, .. } = options.clone();
        let for_checks = responder.clone();
        let builder = Producer::builder(name_servers)
            .client_options(|options| options.security = security)
            .group(responder.markers.group().to_owned())
            .topics(topics)
            .checker_role(mq_client::CheckerRole::Dedicated)
            .checker(move |check| CheckResponder::respond(for_checks.clone(), check));
        match builder.build().await {
            Ok(producer) => return Ok(producer),
            Err(error) if error.is_denied() => {
                tracing::error!(%error, "the checker is denied, and keeps trying: check its user, its permissions and TLS");
            }
            Err(error) => return Err(BuildError::Client(Box::new(error))),
        }
        sleep(DENIED_RETRY_DELAY).await;
    }
}

/// Finds out whether the database is usable, and pauses the group's checks while it is not. A checker that cannot decide
/// would keep its share of the checks from those that can.
struct DatabaseProbe<D: Database> {
    pool: MaintenancePool<D>,
    group: Option<(Producer, Arc<CheckResponder<D>>)>,
    last_error: Arc<Mutex<Option<String>>>,
}

impl<D: Database> DatabaseProbe<D> {
    async fn run(self) {
        let has_checks = || self.group.as_ref().is_some_and(|(_, responder)| responder.watched.count() > 0);
        loop {
            probe::wait_until_due(|| has_checks() || self.last_error.lock().is_some()).await;
            self.update().await;
        }
    }

    async fn update(&self) {
        let failure = match timeout(PROBE_TIMEOUT, self.query()).await {
            Ok(probed) => probed.err().map(|error| error.to_string()),
            Err(_) => Some(format!("no response within {PROBE_TIMEOUT:?}")),
        };
        let previous = std::mem::replace(&mut *self.last_error.lock(), failure.clone());
        if failure.is_some() == previous.is_some() {
            return;
        }
        if let Some(error) = &failure {
            tracing::error!(%error, "the database is not usable, so the checker takes no checks until it is");
        } else {
            tracing::info!("the database is usable again, and the checker takes checks");
        }
        let Some((producer, _)) = &self.group else { return };
        if failure.is_some() {
            producer.pause_checks().await;
        } else {
            producer.resume_checks().await;
        }
    }

    async fn query(&self) -> Result<(), DatabaseError> {
        probe::run(&self.pool, self.group.as_ref().map(|(_, responder)| &responder.markers)).await
    }
}

/// Waits for the database and its tables, and opens the markers if there is a producer group.
async fn open_when_available<D: Database>(
    database: &D,
    options: &CheckerOptions,
) -> Result<Option<MarkerStore<D>>, DatabaseError> {
    let inbox = Inbox::new(database.clone());
    let dialect = inbox.database()?.dialect();
    let mut is_advice_logged = false;
    while !options.create_tables && !retry_outages(dialect, || inbox.is_migrated()).await? {
        if !std::mem::replace(&mut is_advice_logged, true) {
            tracing::warn!(
                "the checkback_* tables are missing or too old, and the checker waits for them: run the service's migrations \
                 with the SQL of `txn-checker schema {}`, or start the checker with --create-tables",
                dialect.migration_directory
            );
        }
        sleep(PROBE_INTERVAL).await;
    }
    match options.group.as_deref() {
        Some(group) => retry_outages(dialect, || MarkerStore::open(database.clone(), group, MarkerOptions::default()))
            .await
            .map(Some),
        None => retry_outages(dialect, || inbox.prepare()).await.map(|()| None),
    }
}

async fn retry_outages<T, F>(dialect: &Dialect, attempt: impl Fn() -> F) -> Result<T, DatabaseError>
where
    F: Future<Output = Result<T, DatabaseError>>,
{
    loop {
        match with_timeout(Box::pin(attempt())).await {
            Err(error) if error.is_outage(dialect) => {
                tracing::warn!(%error, "the database is unavailable; the checker waits for it");
            }
            result => return result,
        }
        sleep(PROBE_INTERVAL).await;
    }
}

/// The verdict for a check that has got the response "still open".
type LateVerdict = (HalfReceipt, Verdict);

/// The latest check of a watched transaction. An earlier one gets "still open", because Apache's broker gives a half message a
/// new position with each check.
struct HeldCheck {
    half: HalfReceipt,
    response: oneshot::Sender<Verdict>,
    late_verdicts: mpsc::Sender<LateVerdict>,
}

impl VerdictWaiter for HeldCheck {
    const MAX_WATCHED: usize = 10_000;
    const PAUSES: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(5));
    /// So a transaction joins every look during its first 100 ms.
    const LOOKAHEAD: Duration = Duration::from_millis(25);
    const CONCURRENT_FENCES: u8 = 4;

    fn topic(&self) -> &str {
        &self.half.topic
    }

    async fn settle(self, verdict: Verdict) {
        let Self { half, response, late_verdicts } = self;
        if response.send(verdict).is_err() && verdict != Verdict::Unknown {
            // The queue is full only while brokers do not respond. They ask again.
            let _ = late_verdicts.try_send((half, verdict));
        }
    }
}

async fn send_late_verdicts(producer: Producer, counters: Arc<TxnCounters>, mut queue: mpsc::Receiver<LateVerdict>) {
    let verdicts = stream::poll_fn(move |context| queue.poll_recv(context));
    let send = move |verdict: LateVerdict| send_late_verdict(producer.clone(), counters.clone(), verdict);
    verdicts.for_each_concurrent(MAX_PENDING_VERDICTS, send).await;
}

async fn send_late_verdict(producer: Producer, counters: Arc<TxnCounters>, (half, verdict): LateVerdict) {
    counters.count_check(verdict);
    if let Err(error) = producer.end(&half, verdict).await {
        counters.end_lost.add_one();
        tracing::warn!(
            message_id = %half.message_id, %verdict, %error,
            "the broker did not confirm the verdict; it asks again, unless it has parked the half message"
        );
    }
}

/// Responds to the checks of one producer group.
struct CheckResponder<D: Database> {
    markers: MarkerStore<D>,
    database_name: String,
    watched: Arc<WatchList<HeldCheck>>,
    long_holds: Semaphore,
    /// Weak, so that the queue ends with the watcher.
    late_verdicts: mpsc::WeakSender<LateVerdict>,
    counters: Arc<TxnCounters>,
    /// When the last error about another database was logged.
    last_logged: Mutex<Option<Instant>>,
}

impl<D: Database> CheckResponder<D> {
    async fn respond(self: Arc<Self>, check: TransactionCheck) -> CheckResponse {
        if let Some(theirs) = other_database(&check.message, &self.database_name) {
            self.report_other_database(theirs);
            // "Unknown" would use up the checks. This way the message is published once the right checker runs.
            return CheckResponse::Unavailable;
        }
        let id = check.message.property(TRANSACTION_ID_PROPERTY).and_then(|id| id.parse::<TransactionId>().ok());
        let verdict = id.filter(|_| follows_contract(&check.message)).and_then(|id| self.watch(id, &check.half));
        let Some(verdict) = verdict else {
            // This process has no transactions of its own, so their watch list is empty.
            return Box::pin(producer::respond(self.markers.clone(), self.counters.clone(), Arc::default(), check))
                .await;
        };
        drop(check);
        let response = self.hold(verdict).await;
        self.counters.count_check(response.verdict());
        response
    }

    /// `None`: the watcher has stopped.
    fn watch(&self, id: TransactionId, half: &HalfReceipt) -> Option<oneshot::Receiver<Verdict>> {
        let late_verdicts = self.late_verdicts.upgrade()?;
        let (response, verdict) = oneshot::channel();
        self.watched.insert(id, HeldCheck { half: detached(half), response, late_verdicts }).then_some(verdict)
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

    fn report_other_database(&self, theirs: &str) {
        self.counters.check_other_database.add_one();
        self.counters.count_check(Verdict::Unknown);
        let mut last_logged = self.last_logged.lock();
        if last_logged.is_some_and(|time| time.elapsed() < LOG_INTERVAL) {
            return;
        }
        *last_logged = Some(Instant::now());
        tracing::error!(
            group = self.markers.group(), service_database = theirs, checker_database = %self.database_name,
            "a half message belongs to another database and gets no verdict: its CHECKBACK_DATABASE differs from the id in this \
             database's table checkback_database. Start the checker on the service's database, or give a service with another \
             database a group and a checker of its own"
        );
    }

    fn samples(&self) -> Vec<MetricSample> {
        self.counters.checker_samples(self.watched.count() as u64, &self.watched.reads)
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
