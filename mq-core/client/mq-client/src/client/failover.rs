//! Follows the masters of replica groups: asks the name servers who leads, moves to a new master, and repeats requests
//! there. It does nothing for a single broker.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mq_protocol::ByteString;
use mq_protocol::codes::response;
use mq_protocol::command::Command;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::ClientInner;
use crate::error::{CallError, RequestError};
use crate::masters::MasterAddressAndEpoch;
use crate::remoting::{BackoffWaitPolicy, Connection, LingerPolicy};

/// How often the name servers are asked while all is well. An idle client has no other sign that a master is paused.
const MASTER_QUERY_INTERVAL: Duration = Duration::from_millis(500);
/// The shortest time between two queries to a name server.
const MIN_QUERY_INTERVAL: Duration = Duration::from_millis(40);
/// How often the client checks whether a master is slow.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A master that owes a response for this long may be gone. The client then asks the name servers at every check.
const SLOW_THRESHOLD: Duration = Duration::from_millis(300);
/// A former master that owes a response for this long loses its connection. One that handed over responds sooner.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// The shortest and the longest pause before a request is repeated.
const MIN_BACKOFF: Duration = Duration::from_millis(20);
const MAX_BACKOFF: Duration = Duration::from_millis(200);

/// Says when a request may be sent to a replica group again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailoverRetryPolicy {
    /// The request does no harm if it takes effect twice.
    Always,
    /// The request is repeated only if it certainly had no effect.
    IfNotApplied,
}

impl FailoverRetryPolicy {
    /// Says whether a request is repeated after this error. A single broker gets it again only if no connection took
    /// it.
    fn allows(self, error: &CallError, is_group: bool) -> bool {
        let is_harmless = self == Self::Always || !error.may_have_happened();
        let is_unsent = matches!(error, CallError::Request(RequestError::Connect { .. }));
        is_unsent || (is_group && is_harmless && error.may_be_failover())
    }
}

/// How a request is sent to a broker.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestOptions {
    pub(crate) deadline: Instant,
    pub(crate) retry: FailoverRetryPolicy,
    pub(crate) linger: LingerPolicy,
}

impl RequestOptions {
    pub(crate) fn with_timeout(timeout: Duration, retry: FailoverRetryPolicy) -> Self {
        Self { deadline: Instant::now() + timeout, retry, linger: LingerPolicy::Immediate }
    }
}

/// Returns what is left of a long poll's hold time, so that a repeated poll still ends before its deadline. It counts
/// whole seconds, so that the first attempt has all of the time.
pub(crate) fn remaining_hold(hold: Duration, began: Instant) -> Duration {
    hold.saturating_sub(Duration::from_secs(began.elapsed().as_secs()))
}

/// Returns the pause before a request is repeated that has been failing for `waited`. It is short for the time that a
/// failover takes, and grows after it, so that waiting clients do not flood a group that stays without a master.
pub(crate) fn retry_backoff(waited: Duration) -> Duration {
    (waited / 20).clamp(MIN_BACKOFF, MAX_BACKOFF)
}

impl ClientInner {
    /// Triggers a query for the masters at all name servers. It does not wait for their responses.
    pub(crate) fn request_master_refresh(&self) {
        self.master_refresh.notify_one();
    }

    /// Says whether another master of this broker may serve what the present one did not.
    pub(crate) fn may_fail_over(&self, broker: &str) -> bool {
        self.routes.is_group(broker) && !self.closed.is_cancelled()
    }

    /// Connects to the broker at `address`. If that is a replica of a group, it connects to the group's master instead,
    /// and moves on when the master changes meanwhile.
    pub(crate) async fn connection_to_master(
        &self,
        address: &ByteString,
        on_backoff: BackoffWaitPolicy,
    ) -> Result<Arc<Connection>, RequestError> {
        let mut address = address.clone();
        loop {
            let leader = self.routes.leader_for(&address);
            if let Some(leader) = &leader {
                address = leader.address.clone();
            }
            if let Some(connection) = self.pool.existing(&address) {
                return Ok(connection);
            }
            let connecting = async {
                match on_backoff {
                    BackoffWaitPolicy::Fail => self.connection(&address, on_backoff).await,
                    BackoffWaitPolicy::WaitUntil(deadline) => self.connect_until(&address, deadline).await,
                }
            };
            address = tokio::select! {
                connected = Box::pin(connecting) => return connected,
                next = self.routes.next_leader(&address, leader.as_ref()) => next.address,
            };
            self.pool.reset_backoff(&address);
        }
    }

    /// Sends a request to the broker at `address`, and returns the response with its connection. In a replica group it
    /// goes to the master, and is repeated until the deadline if no master serves it. `command` makes it for each
    /// attempt.
    pub(crate) async fn request_master(
        &self,
        address: &ByteString,
        command: impl Fn() -> Command,
        options: RequestOptions,
    ) -> Result<(Arc<Connection>, Command), CallError> {
        let mut address = address.clone();
        let mut in_doubt = None;
        let began = Instant::now();
        loop {
            let error = match self.request_once(&mut address, &command, options).await {
                Ok(result) => return Ok(result),
                Err(error) => error,
            };
            let is_group = self.routes.leader_for(&address).is_some();
            let may_retry = options.retry.allows(&error, is_group);
            let backoff = retry_backoff(began.elapsed());
            let has_time = Instant::now() + backoff < options.deadline && !self.closed.is_cancelled();
            if !may_retry || !has_time {
                return Err(in_doubt.unwrap_or(error));
            }
            if error.may_have_happened() {
                in_doubt = Some(error);
            }
            self.request_master_refresh();
            sleep(backoff).await;
        }
    }

    /// Sends the request once, and sets `address` to the broker that got it. Code 14 is an error.
    async fn request_once(
        &self,
        address: &mut ByteString,
        command: impl Fn() -> Command,
        options: RequestOptions,
    ) -> Result<(Arc<Connection>, Command), CallError> {
        let connection = self.connection_to_master(address, BackoffWaitPolicy::WaitUntil(options.deadline)).await?;
        address.clone_from(connection.address());
        let timeout = options.deadline.saturating_duration_since(Instant::now());
        let command = command();
        let code = command.code;
        let response = connection.request_with(command, timeout, options.linger).await?;
        if response.code == response::SERVICE_NOT_AVAILABLE {
            return Err(connection.rejection(code, &response).into());
        }
        Ok((connection, response))
    }

    /// Sends a request like [`ClientInner::request_master`]. A rejection is an error.
    pub(crate) async fn call_master_with(
        &self,
        address: &ByteString,
        command: &Command,
        options: RequestOptions,
    ) -> Result<Command, CallError> {
        let (connection, response) = self.request_master(address, || command.clone(), options).await?;
        if response.code == response::SUCCESS {
            Ok(response)
        } else {
            Err(connection.rejection(command.code, &response).into())
        }
    }

    /// Sends a request to a broker or its group's master within the request timeout. A rejection is an error.
    pub(crate) async fn call_master(
        &self,
        address: &ByteString,
        command: Command,
        retry: FailoverRetryPolicy,
    ) -> Result<Command, CallError> {
        self.call_master_with(address, &command, RequestOptions::with_timeout(self.options.request_timeout, retry))
            .await
    }

    pub(super) fn is_slow_or_lost(&self, address: &ByteString) -> bool {
        match self.pool.existing(address) {
            Some(connection) => connection.oldest_request_age().is_some_and(|wait| wait >= SLOW_THRESHOLD),
            None => self.reconnecting.lock().contains(address),
        }
    }

    /// Tells the consumers, and connects to the new master. The heartbeat of that connection lets it send checkbacks
    /// here.
    fn move_to(self: &Arc<Self>, broker: &str, former: Option<&MasterAddressAndEpoch>, leader: &MasterAddressAndEpoch) {
        tracing::info!(broker, master = %leader.address, epoch = %leader.epoch, "a replica group has a new master");
        let consumers: Vec<_> = self.consumers.lock().values().filter_map(Weak::upgrade).collect();
        for consumer in consumers {
            consumer.master_changed();
        }
        self.pool.reset_backoff(&leader.address);
        let client = self.clone();
        let address = leader.address.clone();
        let former =
            former.filter(|former| former.address != address).and_then(|former| self.pool.existing(&former.address));
        self.supervisor.spawn("the move to a new master", async move {
            tokio::join!(client.register_at(address), client.close_when_drained(former));
        });
    }

    async fn register_at(&self, address: ByteString) {
        match self.pool.existing(&address) {
            Some(connection) => self.heartbeat(&connection).await,
            None => self.reconnect(address).await,
        }
    }

    /// Closes the connection to a former master once it owes no response, or is stuck. Requests that still wait fail,
    /// and their senders repeat them at the new master.
    async fn close_when_drained(&self, former: Option<Arc<Connection>>) {
        let Some(former) = former else { return };
        loop {
            sleep(CHECK_INTERVAL).await;
            if self.routes.leader_for(former.address()).is_some_and(|leader| leader.address == *former.address()) {
                return;
            }
            if former.oldest_request_age().is_none_or(|wait| wait >= DRAIN_TIMEOUT) {
                return former.close();
            }
        }
    }

    async fn query_name_server(self: Arc<Self>, index: usize) {
        match self.routes.name_servers().cluster_at(index).await {
            Ok((cluster, epochs)) => {
                self.cluster.lists_several_brokers.store(cluster.broker_addr_table.len() > 1, Ordering::Relaxed);
                self.routes.learn_masters(&cluster, &epochs);
            }
            Err(error) => tracing::debug!(%error, "a name server did not report the masters"),
        }
    }
}

/// The state of the task that watches a client's replica groups.
pub(super) struct MasterWatcher {
    client: Weak<ClientInner>,
    closed: CancellationToken,
    refresh_requested: Arc<Notify>,
    route_changes: watch::Receiver<()>,
    leaders: BTreeMap<String, MasterAddressAndEpoch>,
    /// A broker had slaves only at the last check. It may be a group that has yet to elect a master.
    lacked_a_master: bool,
    /// The last query to each name server. Each has a task of its own, so that a silent one delays no other.
    queries: BTreeMap<usize, JoinHandle<()>>,
    queried_at: Instant,
}

impl MasterWatcher {
    pub(super) fn new(client: &Arc<ClientInner>) -> Self {
        Self {
            client: Arc::downgrade(client),
            closed: client.closed.clone(),
            refresh_requested: client.master_refresh.clone(),
            route_changes: client.routes.changes(),
            leaders: BTreeMap::new(),
            lacked_a_master: false,
            queries: BTreeMap::new(),
            queried_at: Instant::now(),
        }
    }

    /// Runs until the client is closed or dropped. It has no timer while the routes have only one single broker.
    pub(super) async fn run(mut self) {
        let mut is_needed = false;
        loop {
            let is_requested = tokio::select! {
                () = self.closed.cancelled() => return,
                () = self.refresh_requested.notified(), if is_needed => true,
                () = sleep(CHECK_INTERVAL), if is_needed => false,
                _ = self.route_changes.changed() => false,
            };
            let Some(client) = self.client.upgrade() else { return };
            self.follow(&client);
            let has_several_brokers = client.check_brokers();
            is_needed = has_several_brokers || !self.leaders.is_empty() || self.lacked_a_master;
            let is_due = is_requested
                || self.queried_at.elapsed() >= MASTER_QUERY_INTERVAL
                || self.leaders.values().any(|leader| client.is_slow_or_lost(&leader.address));
            if is_needed && is_due {
                self.query_name_servers(&client);
                drop(client);
                sleep(MIN_QUERY_INTERVAL).await;
            }
        }
    }

    fn follow(&mut self, client: &Arc<ClientInner>) {
        let before = std::mem::replace(&mut self.leaders, client.routes.leaders());
        for (broker, leader) in &self.leaders {
            let former = before.get(broker);
            if former.map_or(self.lacked_a_master, |former| former != leader) {
                client.move_to(broker, former, leader);
            }
        }
        self.lacked_a_master = client.routes.lack_a_master();
    }

    fn query_name_servers(&mut self, client: &Arc<ClientInner>) {
        self.queried_at = Instant::now();
        for index in 0..client.routes.name_servers().addresses().len() {
            if self.queries.get(&index).is_none_or(JoinHandle::is_finished) {
                let query = client.clone().query_name_server(index);
                self.queries.insert(index, client.supervisor.spawn("a query for masters", query));
            }
        }
    }
}
