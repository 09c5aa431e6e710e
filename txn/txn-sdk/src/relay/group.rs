//! One producer group of a relay: its client, and the choice of a database for each checkback.
//!
//! A half message names its database by an id, and a copy of a database has the original's id until it gets a new one. A
//! committed marker proves a commit wherever it is. A rollback needs a tombstone in every database that may have had the id.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::future::BoxFuture;
use mq_client::{
    CheckResponse, Client, ClientError, ClientOptions, OpenTransactionCountFn, Producer, SecurityOptions, Supervisor,
    TransactionCheck, Verdict,
};
use mq_protocol::topic;
use parking_lot::Mutex;
use tokio::{
    sync::SetOnce,
    time::{Instant, sleep},
};
use tokio_util::task::TaskTracker;

use super::report::{change_row, report};
use super::table::{DatabaseEntry, DatabaseTable};
use crate::half::checkback::{self, confirm_rollback_in_copies};
use crate::id::{DATABASE_PROPERTY, DatabaseId, TRANSACTION_ID_PROPERTY, TransactionId};
use crate::marker::MarkerStore;
use crate::metrics::TxnCounters;
use crate::tables::marker::MarkerGroupAndTopic;

/// The pause after a broker or a name server has denied the relay.
const DENIED_RETRY_DELAY: Duration = Duration::from_secs(5);
/// The shortest time between two errors about another database in the log.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(super) struct GroupOptions {
    pub(super) name_servers: String,
    pub(super) security: Option<SecurityOptions>,
    pub(super) supervisor: Supervisor,
    /// It counts the open half messages.
    pub(super) tasks: TaskTracker,
}

impl GroupOptions {
    pub(super) fn client_options(&self) -> ClientOptions {
        let mut options = ClientOptions::new(self.name_servers.as_str());
        options.security.clone_from(&self.security);
        options
    }
}

/// Each group has a client of its own, because a broker limits the checkbacks of a connection.
pub(super) struct GroupClient {
    name: String,
    options: GroupOptions,
    table: Arc<DatabaseTable>,
    producer: SetOnce<Producer>,
    pub(super) counters: Arc<TxnCounters>,
    /// When the last error about another database was logged.
    last_logged: Mutex<Option<Instant>>,
}

impl GroupClient {
    /// Rejects the options with which [`GroupClient::connect`] could never succeed.
    pub(super) fn new(
        name: String,
        options: GroupOptions,
        table: Arc<DatabaseTable>,
    ) -> Result<Self, Box<ClientError>> {
        topic::check_group(&name).map_err(|error| ClientError::Invalid(error.to_string()))?;
        Client::new(options.client_options())?.close();
        let counters = Arc::default();
        Ok(Self { name, options, table, producer: SetOnce::new(), counters, last_logged: Mutex::default() })
    }

    /// Tries until no server denies the client. An unreachable one does not count.
    pub(super) async fn connect(self: Arc<Self>) {
        loop {
            let GroupOptions { name_servers, security, supervisor, tasks } = self.options.clone();
            let group = Arc::downgrade(&self);
            let table = self.table.clone();
            let name = self.name.clone();
            let change = {
                let table = table.clone();
                move |change| change_row(table.clone(), change)
            };
            let builder = Producer::builder(name_servers)
                .client_options(|options| options.security = security)
                .client_options(|options| options.supervisor = Some(supervisor))
                .options(|options| options.open_transactions = Some(OpenTransactionCountFn::new(move || tasks.len())))
                .group(self.name.clone())
                .all_brokers()
                .relay(move |query| report(table.clone(), name.clone(), query), change)
                .checker(move |check| Self::respond(group.clone(), check));
            match builder.build().await {
                Ok(producer) => return drop(self.producer.set(producer)),
                Err(error) => tracing::error!(
                    group = %self.name, %error,
                    "the relay is denied, and keeps trying: check its user, its permissions and TLS"
                ),
            }
            sleep(DENIED_RETRY_DELAY).await;
        }
    }

    pub(super) async fn producer(&self) -> Producer {
        self.producer.wait().await.clone()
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
        let response = Box::pin(group.decide(check)).await;
        group.counters.count_check(response.verdict());
        response
    }

    /// Decides a checkback from the database of its half message. If that database is missing or unusable, the response is
    /// "unavailable": "unknown" would count toward the limit at which the broker parks the message.
    async fn decide(&self, check: TransactionCheck) -> CheckResponse {
        let id = check.message.property(TRANSACTION_ID_PROPERTY).and_then(|id| id.parse::<TransactionId>().ok());
        let topic = check.half.topic.to_string();
        let Some(markers) = self.route(check.message.property(DATABASE_PROPERTY)) else {
            return CheckResponse::Unavailable;
        };
        let database = markers.database_id();
        // The counters are discarded, because the final response may differ.
        match (checkback::respond(markers, Arc::default(), check).await, id) {
            (CheckResponse::Verdict(Verdict::Rollback), Some(id)) => self.confirm_rollback(database, id, &topic).await,
            (response, _) => response,
        }
    }

    fn is_member(&self, entry: &DatabaseEntry) -> bool {
        entry.groups.contains(&self.name)
    }

    fn route(&self, named: Option<&str>) -> Option<MarkerStore> {
        let entries = self.table.read();
        let members = || entries.iter().filter(|entry| self.is_member(entry));
        let entry = named.and_then(DatabaseId::parse).and_then(|id| members().find(|entry| entry.id == Some(id)));
        if entry.is_none() && members().all(|entry| entry.id.is_some()) {
            self.report_other_database(named.unwrap_or("none"));
        }
        entry?.markers_of(&self.name)
    }

    /// Returns the response for a transaction that `database` has rolled back, and that may belong to a copy of it.
    async fn confirm_rollback(&self, database: DatabaseId, id: TransactionId, topic: &str) -> CheckResponse {
        let Some(copies) = self.copies(database, id) else { return CheckResponse::Unavailable };
        let mut checks: Vec<BoxFuture<'_, CheckResponse>> = Vec::new();
        for copy in &copies {
            checks.push(Box::pin(copy.check_without_deadline(id, MarkerGroupAndTopic { group: &self.name, topic })));
        }
        confirm_rollback_in_copies(checks).await
    }

    /// Returns the other databases that may have had the id `database` during a transaction. `None`: one cannot be asked now.
    /// A database that was never reached may have any id.
    fn copies(&self, database: DatabaseId, transaction: TransactionId) -> Option<Vec<MarkerStore>> {
        let may_be_copy = |entry: &DatabaseEntry| match entry.id {
            None => true,
            Some(id) if id == database => entry.is_duplicate,
            Some(id) => id.may_have_replaced(database, transaction),
        };
        let entries = self.table.read();
        let copies = entries.iter().filter(|entry| self.is_member(entry) && may_be_copy(entry));
        copies.map(|entry| entry.markers_of(&self.name)).collect()
    }

    fn report_other_database(&self, theirs: &str) {
        self.counters.check_other_database.add_one();
        let mut last_logged = self.last_logged.lock();
        if last_logged.is_some_and(|time| time.elapsed() < LOG_INTERVAL) {
            return;
        }
        *last_logged = Some(Instant::now());
        tracing::error!(
            group = %self.name, their_database = theirs,
            "a half message belongs to another database and gets no verdict here: it waits until a relay of that database runs"
        );
    }
}
