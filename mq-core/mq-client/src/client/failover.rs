//! Follows the masters of replica groups: asks the name servers who leads, moves to a new master, and repeats requests there.
//! It does nothing for a single broker.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mq_protocol::ByteString;
use mq_protocol::codes::response;
use mq_protocol::command::Command;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::Inner;
use crate::error::{CallError, RequestError};
use crate::masters::Leader;
use crate::remoting::{Connection, Gather, OnPause};

/// How often the name servers are asked while all is well. An idle client has no other sign that a master is paused.
const ASK_EVERY: Duration = Duration::from_millis(500);
/// The shortest time between two questions to a name server.
const ASK_AT_MOST_EVERY: Duration = Duration::from_millis(40);
/// How often the client checks whether a master is slow.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// A master that owes an answer for this long may be gone. The client then asks the name servers at every check.
const SLOW: Duration = Duration::from_millis(300);
/// A former master that owes an answer for this long loses its connection. One that handed over answers sooner.
const STUCK: Duration = Duration::from_secs(1);
/// The shortest and the longest pause before a request is repeated.
const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_millis(200);

/// Says when a request may be sent to a replica group again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Repeat {
    /// The request does no harm if it takes effect twice.
    Always,
    /// The request is repeated only if it certainly had no effect.
    IfNotDone,
}

impl Repeat {
    /// Says whether a request is repeated after this error. A single broker gets it again only if no connection took it.
    fn allows(self, error: &CallError, is_group: bool) -> bool {
        let is_harmless = self == Self::Always || !error.may_have_happened();
        let is_unsent = matches!(error, CallError::Request(RequestError::Connect { .. }));
        is_unsent || (is_group && is_harmless && error.may_be_failover())
    }
}

/// How a request is sent to a broker name.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sending {
    pub(crate) deadline: Instant,
    pub(crate) repeat: Repeat,
    pub(crate) gather: Gather,
}

impl Sending {
    pub(crate) fn within(time: Duration, repeat: Repeat) -> Self {
        Self { deadline: Instant::now() + time, repeat, gather: Gather::AtOnce }
    }
}

/// Returns what is left of a long poll's hold time, so that a repeated poll still ends before its deadline. It counts whole
/// seconds, so that the first attempt has all of the time.
pub(crate) fn hold_left(hold: Duration, began: Instant) -> Duration {
    hold.saturating_sub(Duration::from_secs(began.elapsed().as_secs()))
}

/// Returns the pause before a request is repeated that has been failing for `waited`. It is short for the time that a
/// failover takes, and grows after it, so that waiting clients do not flood a group that stays without a master.
pub(crate) fn pause_before_repeat(waited: Duration) -> Duration {
    (waited / 20).clamp(SHORTEST_PAUSE, LONGEST_PAUSE)
}

impl Inner {
    /// Has all name servers asked now who leads. It does not wait for their answers.
    pub(crate) fn ask_for_masters(&self) {
        self.doubts_masters.notify_one();
    }

    /// Says whether another master of this broker name may serve what the present one did not.
    pub(crate) fn may_fail_over(&self, broker: &str) -> bool {
        self.routes.is_group(broker) && !self.closed.is_cancelled()
    }

    /// Connects to the broker at `address`. If that is a replica of a group, it connects to the group's master instead, and
    /// moves on when the master changes meanwhile.
    pub(crate) async fn connection_to_master(
        &self,
        address: &ByteString,
        on_pause: OnPause,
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
                match on_pause {
                    OnPause::Fail => self.connection(&address, on_pause).await,
                    OnPause::WaitUntil(deadline) => self.connection_by(&address, deadline).await,
                }
            };
            address = tokio::select! {
                connected = Box::pin(connecting) => return connected,
                next = self.routes.next_leader(&address, leader.as_ref()) => next.address,
            };
            self.pool.end_pause(&address);
        }
    }

    /// Sends a request to the broker at `address`, and returns the answer with its connection. In a replica group it goes to
    /// the master, and is repeated until the deadline if no master serves it. `command` makes it for each attempt.
    pub(crate) async fn request_master(
        &self,
        address: &ByteString,
        command: impl Fn() -> Command,
        sending: Sending,
    ) -> Result<(Arc<Connection>, Command), CallError> {
        let mut address = address.clone();
        let mut in_doubt = None;
        let began = Instant::now();
        loop {
            let error = match self.request_once(&mut address, &command, sending).await {
                Ok(answered) => return Ok(answered),
                Err(error) => error,
            };
            let is_group = self.routes.leader_for(&address).is_some();
            let may_repeat = sending.repeat.allows(&error, is_group);
            let pause = pause_before_repeat(began.elapsed());
            let has_time = Instant::now() + pause < sending.deadline && !self.closed.is_cancelled();
            if !may_repeat || !has_time {
                return Err(in_doubt.unwrap_or(error));
            }
            if error.may_have_happened() {
                in_doubt = Some(error);
            }
            self.ask_for_masters();
            sleep(pause).await;
        }
    }

    /// Sends the request once, and sets `address` to the broker that got it. Code 14 is an error.
    async fn request_once(
        &self,
        address: &mut ByteString,
        command: impl Fn() -> Command,
        sending: Sending,
    ) -> Result<(Arc<Connection>, Command), CallError> {
        let connection = self.connection_to_master(address, OnPause::WaitUntil(sending.deadline)).await?;
        address.clone_from(connection.address());
        let within = sending.deadline.saturating_duration_since(Instant::now());
        let command = command();
        let code = command.code;
        let answer = connection.request_with(command, within, sending.gather).await?;
        if answer.code == response::SERVICE_NOT_AVAILABLE {
            return Err(connection.refused(code, &answer).into());
        }
        Ok((connection, answer))
    }

    /// Sends a request like [`Inner::request_master`]. A refusal is an error.
    pub(crate) async fn call_master_with(
        &self,
        address: &ByteString,
        command: &Command,
        sending: Sending,
    ) -> Result<Command, CallError> {
        let (connection, answer) = self.request_master(address, || command.clone(), sending).await?;
        if answer.code == response::SUCCESS {
            Ok(answer)
        } else {
            Err(connection.refused(command.code, &answer).into())
        }
    }

    /// Sends a request to a broker or its group's master within the request timeout. A refusal is an error.
    pub(crate) async fn call_master(
        &self,
        address: &ByteString,
        command: Command,
        repeat: Repeat,
    ) -> Result<Command, CallError> {
        self.call_master_with(address, &command, Sending::within(self.options.request_timeout, repeat)).await
    }

    fn is_slow_or_lost(&self, address: &ByteString) -> bool {
        match self.pool.existing(address) {
            Some(connection) => connection.longest_wait().is_some_and(|wait| wait >= SLOW),
            None => self.reconnecting.lock().contains(address),
        }
    }

    /// Tells the consumers, and connects to the new master. The heartbeat of that connection lets it send checkbacks here.
    fn move_to(self: &Arc<Self>, broker: &str, former: Option<&Leader>, leader: &Leader) {
        tracing::info!(broker, master = %leader.address, epoch = %leader.epoch, "a replica group has a new master");
        let consumers: Vec<_> = self.consumers.lock().values().filter_map(Weak::upgrade).collect();
        for consumer in consumers {
            consumer.master_changed();
        }
        self.pool.end_pause(&leader.address);
        let client = self.clone();
        let address = leader.address.clone();
        let former =
            former.filter(|former| former.address != address).and_then(|former| self.pool.existing(&former.address));
        tokio::spawn(async move {
            tokio::join!(client.introduce_at(address), client.close_when_drained(former));
        });
    }

    async fn introduce_at(&self, address: ByteString) {
        match self.pool.existing(&address) {
            Some(connection) => self.heartbeat(&connection).await,
            None => self.reconnect(address).await,
        }
    }

    /// Closes the connection to a former master once it owes no answer, or is stuck. Requests that still wait fail, and
    /// their senders repeat them at the new master.
    async fn close_when_drained(&self, former: Option<Arc<Connection>>) {
        let Some(former) = former else { return };
        loop {
            sleep(CHECK_EVERY).await;
            if self.routes.leader_for(former.address()).is_some_and(|leader| leader.address == *former.address()) {
                return;
            }
            if former.longest_wait().is_none_or(|wait| wait >= STUCK) {
                return former.close();
            }
        }
    }

    async fn ask_name_server(self: Arc<Self>, index: usize) {
        match self.routes.names().cluster_at(index).await {
            Ok((cluster, epochs)) => self.routes.learn_masters(&cluster, &epochs),
            Err(error) => tracing::debug!(%error, "a name server did not say who leads"),
        }
    }
}

/// The state of the task that watches a client's replica groups.
pub(super) struct Watch {
    client: Weak<Inner>,
    closed: CancellationToken,
    doubts: Arc<Notify>,
    route_changes: watch::Receiver<()>,
    leaders: BTreeMap<String, Leader>,
    /// A broker name had slaves only at the last check. It may be a group that has yet to elect a master.
    lacked_a_master: bool,
    /// The last question to each name server. Each has a task of its own, so that a silent one delays no other.
    questions: BTreeMap<usize, JoinHandle<()>>,
    asked_at: Instant,
}

impl Watch {
    pub(super) fn of(client: &Arc<Inner>) -> Self {
        Self {
            client: Arc::downgrade(client),
            closed: client.closed.clone(),
            doubts: client.doubts_masters.clone(),
            route_changes: client.routes.changes(),
            leaders: BTreeMap::new(),
            lacked_a_master: false,
            questions: BTreeMap::new(),
            asked_at: Instant::now(),
        }
    }

    /// Runs until the client is closed or dropped. It has no timer while every broker is a single one.
    pub(super) async fn run(mut self) {
        let mut is_needed = false;
        loop {
            let has_doubts = tokio::select! {
                () = self.closed.cancelled() => return,
                () = self.doubts.notified(), if is_needed => true,
                () = sleep(CHECK_EVERY), if is_needed => false,
                _ = self.route_changes.changed() => false,
            };
            let Some(client) = self.client.upgrade() else { return };
            self.follow(&client);
            is_needed = !self.leaders.is_empty() || self.lacked_a_master;
            let is_due = has_doubts
                || self.asked_at.elapsed() >= ASK_EVERY
                || self.leaders.values().any(|leader| client.is_slow_or_lost(&leader.address));
            if is_needed && is_due {
                self.ask(&client);
                drop(client);
                sleep(ASK_AT_MOST_EVERY).await;
            }
        }
    }

    fn follow(&mut self, client: &Arc<Inner>) {
        let before = std::mem::replace(&mut self.leaders, client.routes.leaders());
        for (broker, leader) in &self.leaders {
            let former = before.get(broker);
            if former.map_or(self.lacked_a_master, |former| former != leader) {
                client.move_to(broker, former, leader);
            }
        }
        self.lacked_a_master = client.routes.lack_a_master();
    }

    fn ask(&mut self, client: &Arc<Inner>) {
        self.asked_at = Instant::now();
        for index in 0..client.routes.names().addresses().len() {
            if self.questions.get(&index).is_none_or(JoinHandle::is_finished) {
                self.questions.insert(index, tokio::spawn(client.clone().ask_name_server(index)));
            }
        }
    }
}
