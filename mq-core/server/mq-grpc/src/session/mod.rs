//! A session is what the broker knows of one user's client id. It spans the client's connections and streams.
//!
//! To the service layer it is one `Connection`. Nothing that a call needs is kept only here, because sessions do not
//! survive a restart.

mod membership;
mod settings;
mod table;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use mq_auth::Principal;
use mq_broker::{CheckScope, Connection, ProducerIdentity};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{OwnedSemaphorePermit, watch};

pub(crate) use self::membership::{ClientLibrary, Membership};
pub(crate) use self::settings::ClientSettings;
pub(crate) use self::table::SessionTable;
use crate::call::Caller;
use crate::in_flight::InFlightMessages;
use crate::transport::Peer;

/// A client that has no connection expires after this silence. Clients send a heartbeat every 10 or 30 s.
const DISCONNECTED_TIMEOUT: Duration = Duration::from_secs(45);
/// A connected client expires after this silence, as a remoting client does.
const CONNECTED_TIMEOUT: Duration = Duration::from_secs(120);
/// Limit of the topics whose routes a session remembers. A query for a further topic always counts as the first.
const MAX_ROUTED_TOPICS: usize = 1024;

/// Names a session. A client chooses its id, so the id alone would let a user reach the sessions of others.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct SessionKey {
    pub(crate) client_id: String,
    pub(crate) principal: Principal,
    /// The address of a user's client, because access lists judge a session by it. `None`: the client is anonymous.
    pub(crate) host: Option<IpAddr>,
}

pub(crate) struct Session {
    key: SessionKey,
    connection: Connection,
    pub(crate) producer: ProducerIdentity,
    pub(crate) in_flight: InFlightMessages,
    last_call: Mutex<LastCall>,
    membership: Mutex<Membership>,
    /// The topics whose routes the client has got.
    routed_topics: Mutex<BTreeSet<String>>,
    streams: watch::Sender<StreamState>,
    /// Counts the session toward the limit of the connection that has opened it.
    _slot: OwnedSemaphorePermit,
}

struct LastCall {
    /// The broker's uptime.
    at: Duration,
    /// It is gone once the connection is closed.
    peer: Weak<Peer>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionEnd {
    /// The client has said that it stops.
    Terminated,
    Expired,
}

/// What the telemetry streams of a session watch.
#[derive(Default)]
pub(crate) struct StreamState {
    /// The ids of the open streams, oldest first.
    open: Vec<u64>,
    pub(crate) end: Option<SessionEnd>,
}

impl Session {
    fn new(caller: &Caller, connection: Connection, slot: OwnedSemaphorePermit, now: Duration) -> Self {
        connection.set_check_scope(CheckScope::Unreachable);
        let user = caller.key.principal.user_name().cloned();
        Self {
            key: caller.key.clone(),
            connection,
            producer: ProducerIdentity { client_id: caller.key.client_id.as_str().into(), user },
            in_flight: InFlightMessages::default(),
            last_call: Mutex::new(LastCall { at: now, peer: Arc::downgrade(&caller.peer) }),
            membership: Mutex::new(Membership::new(caller.library)),
            routed_topics: Mutex::default(),
            streams: watch::Sender::default(),
            _slot: slot,
        }
    }

    pub(crate) fn client_id(&self) -> &str {
        &self.key.client_id
    }

    pub(crate) fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Returns what the client has announced: its last settings and its groups.
    pub(crate) fn membership(&self) -> MutexGuard<'_, Membership> {
        self.membership.lock()
    }

    pub(crate) fn note_call(&self, peer: &Arc<Peer>, now: Duration) {
        *self.last_call.lock() = LastCall { at: now, peer: Arc::downgrade(peer) };
    }

    pub(crate) fn has_route(&self, topic: &str) -> bool {
        self.routed_topics.lock().contains(topic)
    }

    pub(crate) fn note_route(&self, topic: &str) {
        let mut topics = self.routed_topics.lock();
        if topics.len() < MAX_ROUTED_TOPICS {
            topics.insert(topic.to_owned());
        }
    }

    pub(crate) fn end(&self, end: SessionEnd) {
        self.streams.send_modify(|streams| streams.end = Some(end));
    }

    fn is_expired(&self, now: Duration) -> bool {
        let has_stream = !self.streams.borrow().open.is_empty();
        let last_call = self.last_call.lock();
        let is_connected = has_stream || last_call.peer.strong_count() > 0;
        let limit = if is_connected { CONNECTED_TIMEOUT } else { DISCONNECTED_TIMEOUT };
        self.connection.is_closed() || now.saturating_sub(last_call.at) > limit
    }

    /// Changes the open streams. A producer gets checks only while it has one, so that no unheard check counts.
    fn change_streams(&self, change: impl FnOnce(&mut Vec<u64>)) {
        self.streams.send_modify(|streams| {
            change(&mut streams.open);
            let scope = if streams.open.is_empty() { CheckScope::Unreachable } else { CheckScope::Topics };
            self.connection.set_check_scope(scope);
        });
    }
}

/// Keeps a telemetry stream among the open ones of its session.
pub(crate) struct StreamRegistration {
    session: Arc<Session>,
    id: u64,
    pub(crate) state: watch::Receiver<StreamState>,
}

impl StreamRegistration {
    pub(crate) fn new(session: Arc<Session>) -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        session.change_streams(|open| open.push(id));
        Self { state: session.streams.subscribe(), session, id }
    }

    /// Returns true if this stream carries the broker's requests. The newest one does, because an older one may have
    /// broken unnoticed.
    pub(crate) fn is_newest(&self) -> bool {
        self.state.borrow().open.last() == Some(&self.id)
    }
}

impl Drop for StreamRegistration {
    fn drop(&mut self) {
        self.session.change_streams(|open| open.retain(|id| *id != self.id));
        self.session.in_flight.note_stream_end();
    }
}
