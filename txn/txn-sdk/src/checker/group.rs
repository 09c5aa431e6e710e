//! One producer group of a checker: its client, and the choice of a database for each check.
//!
//! A half message names its database by an id, and a copy of a database has the original's id until it gets a new one. A
//! committed marker proves a commit wherever it is. A rollback needs a tombstone in every database that may have had the id.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::{StreamExt, stream};
use mq_client::{
    CheckResponse, CheckerRole, Client, ClientError, ClientOptions, Producer, ReceivedMessage, SecurityOptions,
    Supervisor, TransactionCheck, Verdict,
};
use mq_protocol::topic;
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, SetOnce, mpsc},
    time::{Instant, sleep},
};

use super::database::{GroupDatabase, LateVerdict};
use super::table::{DatabaseEntry, DatabaseTable};
use crate::id::{DATABASE_PROPERTY, DatabaseId, TRANSACTION_ID_PROPERTY, TransactionId};
use crate::metrics::{MarkerReadCounters, MetricSample, TxnCounters};
use crate::producer::{confirm_rollback_in_copies, follows_contract};

/// Limits the checks that are held for slow transactions. A broker stops sending checks while 2,048 have no response,
/// so slow transactions could otherwise block the checks of fast ones.
const MAX_LONG_HOLDS: usize = 1024;
/// Late verdicts of one database that wait for a broker's response at the same time.
const MAX_PENDING_VERDICTS: usize = 256;
/// The pause after a broker or a name server has denied the checker.
const DENIED_RETRY_DELAY: Duration = Duration::from_secs(5);
/// The shortest time between two errors about another database in the log.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(super) struct GroupOptions {
    pub(super) name_servers: String,
    pub(super) security: Option<SecurityOptions>,
    pub(super) topics: BTreeSet<String>,
    pub(super) supervisor: Supervisor,
}

/// Each group has a client of its own, because a broker denies a whole heartbeat, and limits the checks of a connection.
pub(super) struct GroupChecker {
    name: String,
    options: GroupOptions,
    table: Arc<DatabaseTable>,
    producer: SetOnce<Producer>,
    pub(super) long_holds: Arc<Semaphore>,
    pub(super) counters: TxnCounters,
    /// A check has got no verdict because of a database's state, since the group last registered.
    has_declined: AtomicBool,
    /// When the last error about another database was logged.
    last_logged: Mutex<Option<Instant>>,
}

impl GroupChecker {
    /// Rejects the options with which [`GroupChecker::run`] could never connect.
    pub(super) fn new(
        name: String,
        options: GroupOptions,
        table: Arc<DatabaseTable>,
    ) -> Result<Self, Box<ClientError>> {
        topic::check_group(&name)
            .and_then(|()| options.topics.iter().try_for_each(|name| topic::check_topic(name)))
            .map_err(|error| ClientError::Invalid(error.to_string()))?;
        let mut client_options = ClientOptions::new(options.name_servers.as_str());
        client_options.security.clone_from(&options.security);
        Client::new(client_options)?.close();
        Ok(Self {
            name,
            options,
            table,
            producer: SetOnce::new(),
            long_holds: Arc::new(Semaphore::new(MAX_LONG_HOLDS)),
            counters: TxnCounters::default(),
            has_declined: AtomicBool::new(false),
            last_logged: Mutex::default(),
        })
    }

    /// Keeps the group registered at the brokers only while one of its databases is usable. Otherwise brokers would go
    /// on sending checks here that another checker could decide.
    pub(super) async fn run(self: Arc<Self>) {
        let mut changes = self.table.subscribe();
        let mut is_registered = false;
        loop {
            let is_usable = self.has_usable_database();
            if let Some(producer) = self.producer.get() {
                // Brokers repeat their checks when a checker registers. So after declining a check, the group registers
                // again, and that check need not wait for the next check interval.
                let has_declined = self.has_declined.swap(false, Ordering::Relaxed);
                if is_registered && (has_declined || !is_usable) {
                    Box::pin(producer.pause_checks()).await;
                }
                if is_usable && (has_declined || !is_registered) {
                    Box::pin(producer.resume_checks()).await;
                }
            } else if is_usable {
                let _ = self.producer.set(self.connect_when_permitted().await);
                tracing::info!(group = %self.name, "the checker responds to checkbacks");
            }
            is_registered = is_usable;
            changes.changed().await.expect("the table has the sender");
        }
    }

    fn has_usable_database(&self) -> bool {
        self.table.read().iter().any(|entry| entry.usable_for(&self.name).is_some())
    }

    async fn connect_when_permitted(self: &Arc<Self>) -> Producer {
        loop {
            let GroupOptions { name_servers, security, topics, supervisor } = self.options.clone();
            let group = Arc::downgrade(self);
            let builder = Producer::builder(name_servers)
                .client_options(|options| options.security = security)
                .client_options(|options| options.supervisor = Some(supervisor))
                .group(self.name.clone())
                .topics(topics)
                .checker_role(CheckerRole::Dedicated)
                .checker(move |check| Self::respond(group.clone(), check));
            match builder.build().await {
                Ok(producer) => return producer,
                Err(error) => tracing::error!(
                    group = %self.name, %error,
                    "the checker is denied, and keeps trying: check its user, its permissions and TLS"
                ),
            }
            sleep(DENIED_RETRY_DELAY).await;
        }
    }

    pub(super) fn is_registered(&self) -> bool {
        self.producer.get().is_some_and(Producer::is_registered)
    }

    pub(super) async fn close(&self) {
        if let Some(producer) = self.producer.get() {
            producer.close().await;
        }
    }

    /// `group` is weak, because it owns the client that calls this.
    async fn respond(group: Weak<Self>, check: TransactionCheck) -> CheckResponse {
        let Some(group) = group.upgrade() else { return CheckResponse::Unavailable };
        let response = group.decide(check).await;
        group.counters.count_check(response.verdict());
        response
    }

    /// Decides a check from the database of its half message. If that database is missing or unusable, the response is
    /// "unavailable": "unknown" would count toward the limit at which the broker parks the message.
    async fn decide(&self, check: TransactionCheck) -> CheckResponse {
        let id = check.message.property(TRANSACTION_ID_PROPERTY).and_then(|id| id.parse::<TransactionId>().ok());
        let topic = check.half.topic.to_string();
        let Some((database_id, database)) = self.route(&check.message) else { return CheckResponse::Unavailable };
        match (database.respond(check).await, id) {
            (CheckResponse::Verdict(Verdict::Rollback), Some(id)) => {
                self.confirm_rollback(database_id, id, &topic).await
            }
            (response, _) => response,
        }
    }

    fn is_member(&self, entry: &DatabaseEntry) -> bool {
        entry.groups.contains(&self.name)
    }

    fn route(&self, half: &ReceivedMessage) -> Option<(DatabaseId, Arc<dyn GroupDatabase>)> {
        let entries = self.table.read();
        let members = || entries.iter().filter(|entry| self.is_member(entry));
        let named = half.property(DATABASE_PROPERTY);
        let entry = match named {
            Some(name) => DatabaseId::parse(name).and_then(|id| members().find(|entry| entry.id == Some(id))),
            None if !follows_contract(half) && members().count() == 1 => members().next(),
            None => None,
        };
        if entry.is_none() && members().all(|entry| entry.id.is_some()) {
            self.report_other_database(named.unwrap_or("none"));
        }
        let route = entry.and_then(|entry| entry.id.zip(entry.usable_for(&self.name)));
        self.has_declined.fetch_or(route.is_none(), Ordering::Relaxed);
        route
    }

    /// Returns the response for a transaction that `database` has rolled back, and that may belong to a copy of it.
    async fn confirm_rollback(&self, database: DatabaseId, id: TransactionId, topic: &str) -> CheckResponse {
        let Some(copies) = self.copies(database, id) else { return CheckResponse::Unavailable };
        let checks: Vec<_> = copies.iter().map(|copy| copy.check_marker(id, topic)).collect();
        confirm_rollback_in_copies(checks).await
    }

    /// Returns the other databases that may have had the id `database` during a transaction. `None`: one cannot be asked now.
    /// A database that was never reached may have any id.
    fn copies(&self, database: DatabaseId, transaction: TransactionId) -> Option<Vec<Arc<dyn GroupDatabase>>> {
        let may_be_copy = |entry: &DatabaseEntry| match entry.id {
            None => true,
            Some(id) if id == database => entry.is_duplicate,
            Some(id) => id.may_have_replaced(database, transaction),
        };
        let entries = self.table.read();
        let copies = entries.iter().filter(|entry| self.is_member(entry) && may_be_copy(entry));
        let copies: Option<Vec<_>> = copies.map(|entry| entry.usable_for(&self.name)).collect();
        self.has_declined.fetch_or(copies.is_none(), Ordering::Relaxed);
        copies
    }

    pub(super) async fn send_late_verdicts(
        self: Arc<Self>,
        database: DatabaseId,
        mut queue: mpsc::Receiver<LateVerdict>,
    ) {
        let verdicts = stream::poll_fn(move |context| queue.poll_recv(context));
        let send = move |verdict: LateVerdict| self.clone().send_late_verdict(database, verdict);
        verdicts.for_each_concurrent(MAX_PENDING_VERDICTS, send).await;
    }

    async fn send_late_verdict(self: Arc<Self>, database: DatabaseId, (id, half, mut verdict): LateVerdict) {
        if verdict == Verdict::Rollback {
            verdict = self.confirm_rollback(database, id, &half.topic).await.verdict();
        }
        if verdict == Verdict::Unknown {
            return;
        }
        self.counters.count_check(verdict);
        if let Err(error) = self.producer.wait().await.end(&half, verdict).await {
            self.counters.end_lost.add_one();
            tracing::warn!(
                message_id = %half.message_id, %verdict, %error,
                "the broker did not confirm the verdict; it asks again, unless it has parked the half message"
            );
        }
    }

    fn report_other_database(&self, theirs: &str) {
        self.counters.check_other_database.add_one();
        let mut last_logged = self.last_logged.lock();
        if last_logged.is_some_and(|time| time.elapsed() < LOG_INTERVAL) {
            return;
        }
        *last_logged = Some(Instant::now());
        tracing::error!(
            group = %self.name, service_database = theirs,
            "a half message belongs to another database and gets no verdict: no database of this group has its \
             CHECKBACK_DATABASE in the table checkback_database. Give every checker of the group all of the group's databases"
        );
    }

    pub(super) fn samples(&self) -> Vec<MetricSample> {
        let reads = MarkerReadCounters::default();
        let mut watched = 0;
        for database in self.table.read().iter().filter_map(|entry| entry.responders.get(&self.name)) {
            let list = database.watched();
            watched += list.count() as u64;
            reads.count.add(list.reads.count.get());
            reads.micros.add(list.reads.micros.get());
        }
        self.counters.checker_samples(watched, &reads)
    }
}
