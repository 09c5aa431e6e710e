//! The sessions of one broker, and their limits.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use mq_broker::Service;
use mq_broker::limits::MAX_CONNECTIONS;
use mq_grpc_api::v2::Code;
use parking_lot::RwLock;
use tokio::sync::Notify;

use super::{Session, SessionKey};
use crate::call::Caller;
use crate::rejection::Rejection;
use crate::transport::MAX_SESSIONS_PER_CONNECTION;

/// A session costs the broker about as much as a remoting connection.
const MAX_SESSIONS: usize = MAX_CONNECTIONS;

#[derive(Default)]
pub(crate) struct SessionTable {
    by_key: RwLock<HashMap<SessionKey, Arc<Session>>>,
    opened: Notify,
}

impl SessionTable {
    pub(crate) fn get(&self, key: &SessionKey) -> Option<Arc<Session>> {
        self.by_key.read().get(key).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<Session>> {
        self.by_key.read().values().cloned().collect()
    }

    /// `now` is the broker's uptime.
    pub(crate) fn expired(&self, now: Duration) -> Vec<Arc<Session>> {
        self.by_key.read().values().filter(|session| session.is_expired(now)).cloned().collect()
    }

    /// Opens a session for the caller, unless another call just did.
    pub(crate) fn open(&self, caller: &Caller, service: &Service) -> Result<Arc<Session>, Rejection> {
        let mut sessions = self.by_key.write();
        if let Some(session) = sessions.get(&caller.key) {
            return Ok(session.clone());
        }
        if sessions.len() >= MAX_SESSIONS {
            return Err(too_many_clients("the broker", MAX_SESSIONS));
        }
        let slot = caller.peer.take_session_slot();
        let slot = slot.ok_or_else(|| too_many_clients("this connection", MAX_SESSIONS_PER_CONNECTION))?;
        let connection = service.connect_grpc(caller.peer.client_address(), &caller.key.principal)?;
        let session = Arc::new(Session::new(caller, connection, slot, service.uptime()));
        sessions.insert(caller.key.clone(), session.clone());
        self.opened.notify_waiters();
        Ok(session)
    }

    /// Returns false if the session has been removed already.
    pub(crate) fn remove(&self, session: &Arc<Session>) -> bool {
        let mut sessions = self.by_key.write();
        let is_current = sessions.get(&session.key).is_some_and(|current| Arc::ptr_eq(current, session));
        is_current && sessions.remove(&session.key).is_some()
    }

    /// Completes once the client has a session.
    pub(crate) async fn wait_for(&self, key: &SessionKey) {
        loop {
            let opened = self.opened.notified();
            if self.get(key).is_some() {
                return;
            }
            opened.await;
        }
    }
}

fn too_many_clients(holder: &str, limit: usize) -> Rejection {
    let message = format!("{holder} has {limit} gRPC clients, its limit; reuse clients, and close those that are done");
    Rejection::new(Code::TooManyRequests, message)
}

/// These limits take too many calls for a test through a socket.
#[cfg(test)]
mod tests {
    use mq_broker::{BrokerConfig, Listeners, Node, NodeOptions};
    use mq_net::Listener;
    use mq_store::{MemoryBackend, SystemClock};
    use tempfile::TempDir;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::session::ClientLibrary;
    use crate::transport::{Admission, Peer};

    fn key(client_id: &str) -> SessionKey {
        SessionKey { client_id: client_id.to_owned(), ..SessionKey::default() }
    }

    async fn with_service(test: impl FnOnce(&Service)) {
        let directory = TempDir::new().unwrap();
        let mut config = BrokerConfig {
            broker_name: "broker-a".into(),
            store_root: directory.path().to_owned(),
            commit_log_segment_bytes: 32 << 20,
            ..BrokerConfig::default()
        };
        config.apply_changed().unwrap();
        let options =
            NodeOptions { config, backend: Some(Arc::new(MemoryBackend::default())), clock: Arc::new(SystemClock) };
        let node = Node::open(options).unwrap();
        let handle = node.handle();
        let listeners = Listeners::from(Listener::bind("127.0.0.1:0").await.unwrap());
        let shutdown = CancellationToken::new();
        let testing = async {
            test(&handle.acquire().await.service());
            shutdown.cancel();
        };
        let (result, ()) = tokio::join!(node.run(listeners, shutdown.clone()), testing);
        result.unwrap();
    }

    /// Opens sessions on a new connection until one is rejected. Returns their number, and the rejected caller.
    fn fill(table: &SessionTable, service: &Service, connection: usize) -> (usize, Caller) {
        let address = ([127, 0, 0, 1], 1).into();
        let peer = Arc::new(Peer::new(address, address, Admission::new(false, None)));
        let library = ClientLibrary::new("JAVA", "5.0.5");
        let caller = |number| Caller { key: key(&format!("{connection}-{number}")), library, peer: peer.clone() };
        let opened = (0..=MAX_SESSIONS).take_while(|number| table.open(&caller(*number), service).is_ok()).count();
        (opened, caller(opened))
    }

    #[tokio::test]
    async fn sessions_of_a_connection_and_of_the_broker_are_limited_until_one_ends() {
        Box::pin(with_service(|service| {
            let table = SessionTable::default();
            let filled = [0, 1, 2, 3, 4].map(|connection| fill(&table, service, connection));
            assert_eq!(filled.each_ref().map(|(opened, _)| *opened), [4096, 4096, 4096, 4096, 3616]);
            let open = |connection: usize| table.open(&filled[connection].1, service);
            let end = |client_id: &str| assert!(table.remove(&table.get(&key(client_id)).unwrap()));
            let is_limited_by = |connection: usize, holder: &str| {
                let rejection = open(connection).err().unwrap();
                rejection.code == Code::TooManyRequests && rejection.message.starts_with(holder)
            };
            assert!(is_limited_by(4, "the broker has 20000"));
            end("0-0");
            assert!(is_limited_by(1, "this connection has 4096"));
            assert!(open(0).is_ok());
            assert!(open(0).is_ok(), "a client that has a session keeps it at the limit");
        }))
        .await;
    }
}
