//! The handle of a client's connection, with its id, its state, and a way to send to it from any thread.
//!
//! The socket belongs to a front end's session. A handle only posts typed events to the session, and never waits.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mq_auth::{ConnectionPermit, Principal};
use mq_protocol::ids::LogOffset;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout};

use crate::limits::{
    CLIENT_RESPONSE_TIMEOUT, MAX_OPEN_CLIENT_CALLS, MAX_OUTSTANDING_CHECKS, MAX_POSTED_EVENTS, MAX_UNSENT_BYTES,
};
use crate::peers::client_request::{BrokerToClientRequest, ClientResponse, QueuedPushRequest};
use crate::peers::held_pops::PendingPop;
use crate::peers::pending_pull::PendingPull;
use crate::tables::offsets::ConsumerConnectionId;

/// Unique for the life of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

impl From<ConnectionId> for ConsumerConnectionId {
    fn from(connection: ConnectionId) -> Self {
        Self(connection.0)
    }
}

impl ConnectionId {
    pub(crate) fn next() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

/// The sender of a request, as the rules see it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestSender {
    pub(crate) connection: ConnectionId,
    pub(crate) address: SocketAddr,
}

/// The protocol that a client speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientProtocol {
    Remoting,
    Grpc,
}

impl ClientProtocol {
    /// Returns the name in metrics.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Remoting => "remoting",
            Self::Grpc => "grpc",
        }
    }
}

/// Where a held pull or pop is resumed when a message arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PollResumeTarget {
    /// Nobody waits for the result, so the request is not held.
    Nobody,
    /// The connection's session gets a [`ReadyPoll`], and knows the request by this number.
    Session(u64),
    /// The task that awaits a pop continues it. No task awaits a pull.
    Task,
}

/// Which checks of half messages a client gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckScope {
    /// Those of its producer groups, for which it has a checker. Every connection begins with this.
    Groups,
    /// Its producer groups are the topics that it sends to, and it is known to have a checker only for its
    /// `checkback_topics`. A check of another topic does not count if only such clients get it.
    Topics,
    /// No check would reach it now.
    Unreachable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the connection is closed, or its peer does not read what was sent")]
pub(crate) struct ConnectionClosed;

/// Why the broker got no response to a request of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ClientCallError {
    #[error(transparent)]
    Closed(#[from] ConnectionClosed),
    #[error("it did not respond within {0:?}")]
    Timeout(Duration),
}

/// A handle that is cheap to clone.
#[derive(Clone)]
pub struct Connection(Arc<ConnectionState>);

struct ConnectionState {
    id: ConnectionId,
    peer: SocketAddr,
    protocol: ClientProtocol,
    /// Empty while the client is anonymous.
    principal: OnceLock<Principal>,
    /// Counts toward the user's quota of connections until the connection is closed.
    quota_permit: Mutex<Option<ConnectionPermit>>,
    closed: AtomicBool,
    next_push_id: AtomicI32,
    posted: Mutex<EventQueue>,
    /// The broker's requests to which the peer has not responded yet.
    open_calls: Mutex<HashMap<i32, oneshot::Sender<ClientResponse>>>,
    changed: Notify,
    /// The number of unsent bytes when the session last reported it.
    unsent: AtomicUsize,
    check_scope: Mutex<CheckScope>,
    checks: Mutex<OutstandingChecks>,
    awaited_sends: Mutex<VecDeque<(LogOffset, Instant)>>,
}

/// The checks to which the peer has not responded.
struct OutstandingChecks {
    count: usize,
    /// When the peer got the first outstanding check, or last responded to one.
    since: Instant,
}

#[derive(Default)]
struct EventQueue {
    events: Vec<ConnectionEvent>,
    /// The number of bytes in the bodies of the broker's own requests.
    bytes: usize,
}

/// A message from another thread to a session.
pub(crate) enum ConnectionEvent {
    Push(Box<QueuedPushRequest>),
    Ready(ReadyPoll),
}

/// A held request that is to be retried.
pub(crate) enum ReadyPoll {
    Pull(Box<PendingPull>),
    Pop(Box<PendingPop>),
}

impl Connection {
    pub(crate) fn new(id: ConnectionId, peer: SocketAddr) -> Self {
        Self::with_protocol(id, peer, ClientProtocol::Remoting)
    }

    pub(crate) fn with_protocol(id: ConnectionId, peer: SocketAddr, protocol: ClientProtocol) -> Self {
        Self(Arc::new(ConnectionState {
            id,
            peer,
            protocol,
            principal: OnceLock::new(),
            quota_permit: Mutex::default(),
            closed: AtomicBool::new(false),
            next_push_id: AtomicI32::new(0),
            posted: Mutex::default(),
            open_calls: Mutex::default(),
            changed: Notify::new(),
            unsent: AtomicUsize::new(0),
            check_scope: Mutex::new(CheckScope::Groups),
            checks: Mutex::new(OutstandingChecks { count: 0, since: Instant::now() }),
            awaited_sends: Mutex::default(),
        }))
    }

    #[must_use]
    pub fn id(&self) -> ConnectionId {
        self.0.id
    }

    #[must_use]
    pub fn peer(&self) -> SocketAddr {
        self.0.peer
    }

    pub(crate) fn protocol(&self) -> ClientProtocol {
        self.0.protocol
    }

    pub(crate) fn sender(&self) -> RequestSender {
        RequestSender { connection: self.id(), address: self.peer() }
    }

    /// Returns who the connection belongs to. It changes at most once, from anonymous.
    #[must_use]
    pub fn principal(&self) -> &Principal {
        static ANONYMOUS: Principal = Principal::Anonymous;
        self.0.principal.get().unwrap_or(&ANONYMOUS)
    }

    /// Returns the principal and its address, as the audit names them.
    pub(crate) fn audit_name(&self) -> String {
        format!("{} ({})", self.principal(), self.peer())
    }

    /// Gives the connection to a principal, unless it has one.
    pub(crate) fn bind(&self, principal: Principal, quota_permit: Option<ConnectionPermit>) {
        if self.0.principal.set(principal).is_ok() {
            *self.0.quota_permit.lock() = quota_permit;
        }
    }

    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.0.closed.load(Ordering::Acquire)
    }

    /// Asks the session to end. It may or may not write what was posted before.
    pub(crate) fn close(&self) {
        self.0.closed.store(true, Ordering::Release);
        self.0.open_calls.lock().clear();
        *self.0.quota_permit.lock() = None;
        self.0.changed.notify_one();
    }

    /// Sends a request that expects no response. `Ok` means that a live connection accepted it, not that the client
    /// received it.
    pub(crate) fn send(&self, request: BrokerToClientRequest) -> Result<(), ConnectionClosed> {
        self.push(QueuedPushRequest { id: self.next_push_id(), expects_response: false, request })
    }

    pub fn set_check_scope(&self, scope: CheckScope) {
        *self.0.check_scope.lock() = scope;
    }

    pub(crate) fn check_scope(&self) -> CheckScope {
        if self.is_closed() { CheckScope::Unreachable } else { *self.0.check_scope.lock() }
    }

    /// Sends a check of a half message. `Ok(false)`: the peer has too many outstanding checks. Checks that have timed
    /// out do not count.
    pub(crate) fn check(&self, request: BrokerToClientRequest) -> Result<bool, ConnectionClosed> {
        {
            let now = Instant::now();
            let mut checks = self.0.checks.lock();
            if checks.count == 0 || now - checks.since > CLIENT_RESPONSE_TIMEOUT {
                *checks = OutstandingChecks { count: 0, since: now };
            }
            if checks.count >= MAX_OUTSTANDING_CHECKS {
                return Ok(false);
            }
            checks.count += 1;
        }
        let sent = self.send(request);
        if sent.is_err() {
            let mut checks = self.0.checks.lock();
            checks.count = checks.count.saturating_sub(1);
        }
        sent.map(|()| true)
    }

    pub(crate) fn on_check_response(&self) {
        let mut checks = self.0.checks.lock();
        *checks = OutstandingChecks { count: checks.count.saturating_sub(1), since: Instant::now() };
    }

    /// Sends a request to the client and waits for its response, also one that reports a failure.
    pub(crate) async fn call(
        &self,
        request: BrokerToClientRequest,
        limit: Duration,
    ) -> Result<ClientResponse, ClientCallError> {
        let id = self.next_push_id();
        let (sender, receiver) = oneshot::channel();
        let _guard = {
            let mut open_calls = self.0.open_calls.lock();
            if open_calls.len() >= MAX_OPEN_CLIENT_CALLS || self.is_closed() {
                return Err(ConnectionClosed.into());
            }
            open_calls.insert(id, sender);
            PendingClientCallGuard { connection: self, id }
        };
        self.push(QueuedPushRequest { id, expects_response: true, request })?;
        match timeout(limit, receiver).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(_)) => Err(ConnectionClosed.into()),
            Err(_) => Err(ClientCallError::Timeout(limit)),
        }
    }

    /// Passes on the client's response to the [`QueuedPushRequest`] with this id. Returns false if nobody waits for it.
    pub fn respond(&self, id: i32, response: ClientResponse) -> bool {
        let waiting = self.0.open_calls.lock().remove(&id);
        waiting.is_some_and(|waiting| waiting.send(response).is_ok())
    }

    /// Waits for the next requests of the broker, which the front end has to send to the client. `None`: the connection
    /// is closed. Only one task may call this.
    pub async fn next_pushes(&self) -> Option<Vec<QueuedPushRequest>> {
        while !self.is_closed() {
            let pushes = self.take_posted().into_iter().filter_map(|event| match event {
                ConnectionEvent::Push(push) => Some(*push),
                ConnectionEvent::Ready(_) => None,
            });
            let pushes: Vec<QueuedPushRequest> = pushes.collect();
            if !pushes.is_empty() {
                return Some(pushes);
            }
            self.changed().await;
        }
        None
    }

    fn next_push_id(&self) -> i32 {
        self.0.next_push_id.fetch_add(1, Ordering::Relaxed)
    }

    fn push(&self, push: QueuedPushRequest) -> Result<(), ConnectionClosed> {
        let bytes = push.request.payload_bytes();
        {
            let mut posted = self.0.posted.lock();
            let unsent = posted.bytes + self.0.unsent.load(Ordering::Relaxed);
            let has_room = posted.events.len() < MAX_POSTED_EVENTS && (bytes == 0 || unsent < MAX_UNSENT_BYTES);
            if self.is_closed() || !has_room {
                return Err(ConnectionClosed);
            }
            posted.bytes += bytes;
            posted.events.push(ConnectionEvent::Push(Box::new(push)));
        }
        self.0.changed.notify_one();
        Ok(())
    }

    /// Returns held requests to the session, with one wake-up. The limits of held requests bound their number.
    pub(crate) fn wake(&self, polls: impl IntoIterator<Item = ReadyPoll>) {
        {
            let mut posted = self.0.posted.lock();
            if self.is_closed() {
                return;
            }
            posted.events.extend(polls.into_iter().map(ConnectionEvent::Ready));
        }
        self.0.changed.notify_one();
    }

    /// Completes when something was posted since the last `take_posted`, or the connection was closed.
    pub(crate) async fn changed(&self) {
        self.0.changed.notified().await;
    }

    pub(crate) fn take_posted(&self) -> Vec<ConnectionEvent> {
        std::mem::take(&mut *self.0.posted.lock()).events
    }

    /// Returns the end in the log and the arrival time of awaited sends that may be uncommitted, oldest first. A
    /// session has its sends in its own commit queue instead, which needs no lock.
    pub(crate) fn awaited_sends(&self) -> MutexGuard<'_, VecDeque<(LogOffset, Instant)>> {
        self.0.awaited_sends.lock()
    }

    /// Notes the session's number of unsent bytes.
    pub(crate) fn set_unsent(&self, bytes: usize) {
        self.0.unsent.store(bytes, Ordering::Relaxed);
    }
}

/// Removes the request when its caller stops waiting.
struct PendingClientCallGuard<'c> {
    connection: &'c Connection,
    id: i32,
}

impl Drop for PendingClientCallGuard<'_> {
    fn drop(&mut self) {
        self.connection.0.open_calls.lock().remove(&self.id);
    }
}

impl PartialEq for Connection {
    fn eq(&self, other: &Self) -> bool {
        self.id() == other.id()
    }
}

impl Eq for Connection {}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (connection {})", self.peer(), self.id().0)
    }
}

#[cfg(test)]
mod tests {
    use mq_protocol::ext::ExtFields;

    use super::*;

    fn without_payload() -> BrokerToClientRequest {
        BrokerToClientRequest::RunningInfo { fields: ExtFields::default() }
    }

    #[test]
    fn push_is_rejected_when_unsent_bytes_reach_the_limit() {
        let connection = Connection::new(ConnectionId(1), ([127, 0, 0, 1], 1).into());
        let check = || BrokerToClientRequest::ConsumeDirectly {
            fields: ExtFields::default(),
            broker_name: "b".into(),
            record: vec![0u8; MAX_UNSENT_BYTES / 4].into(),
        };
        for (check_no, taken) in [(1, Ok(())), (2, Ok(())), (3, Ok(())), (4, Ok(())), (5, Err(ConnectionClosed))] {
            assert_eq!(connection.send(check()), taken, "check {check_no}");
        }
        assert_eq!(connection.take_posted().len(), 4);
        connection.set_unsent(MAX_UNSENT_BYTES);
        assert_eq!(connection.send(check()), Err(ConnectionClosed), "the session has it, the peer does not");
        assert_eq!(connection.send(without_payload()), Ok(()), "a request without a payload is always accepted");
        connection.set_unsent(0);
        assert_eq!(connection.send(check()), Ok(()));
        connection.close();
        assert_eq!(connection.send(without_payload()), Err(ConnectionClosed));
    }

    #[tokio::test]
    async fn call_ends_on_response_timeout_or_close() {
        let connection = Connection::new(ConnectionId(1), ([127, 0, 0, 1], 1).into());
        let call = |limit| {
            let connection = connection.clone();
            tokio::spawn(async move { connection.call(without_payload(), limit).await })
        };
        let long = Duration::from_secs(600);
        let first = call(long);
        connection.changed().await;
        let [ConnectionEvent::Push(push)] = &connection.take_posted()[..] else { panic!("one request was posted") };
        let response = ClientResponse { error_code: Some(7), ..ClientResponse::default() };
        assert!(push.expects_response && connection.respond(push.id, response.clone()));
        assert_eq!(first.await.expect("no panic"), Ok(response));
        assert!(!connection.respond(push.id, ClientResponse::default()), "nobody waits twice");
        let brief = Duration::from_millis(1);
        assert_eq!(call(brief).await.expect("no panic").map(drop), Err(ClientCallError::Timeout(brief)));
        assert!(connection.0.open_calls.lock().is_empty(), "what is over is forgotten");
        connection.take_posted();
        let last = call(long);
        while connection.take_posted().is_empty() {
            connection.changed().await;
        }
        connection.close();
        assert_eq!(last.await.expect("no panic").map(drop), Err(ConnectionClosed.into()));
        assert_eq!(call(long).await.expect("no panic").map(drop), Err(ConnectionClosed.into()));
    }
}
