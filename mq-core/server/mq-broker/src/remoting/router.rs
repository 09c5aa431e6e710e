//! Gives each connection to a session while the node serves clients, and forwards it otherwise. Connections to a
//! replica stay open through all changes of its role. Connections of other protocols go to the HTTP/2 handler.
//! TLS ends here for all of them. Probes get their response here, in plain text and in every role.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use mq_auth::AuthenticationMode;
use mq_net::{
    AUTHENTICATION_TIMEOUT, AcceptLoop, AcceptedStream, ConnectionLimitPolicy, Http2Handler, Listener, ProbeResponder,
    Protocol, Stream, UnauthenticatedConnections, accept_client,
};
use mq_protocol::codes::request;
use mq_protocol::group::{self, ForwardedClientAnnouncement};
use mq_protocol::ids::Epoch;
use mq_store::Backend;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::debug;

use super::authentication::ClientAuthentication;
use super::client::AcceptedClientStream;
use super::forwarding::ForwardingSession;
use super::session::{ServeOutcome, Session};
use crate::handle::{NodeHandle, ServicePermit};
use crate::limits::{DRAIN_TIMEOUT, max_connections};

pub(crate) struct ClientRouter {
    pub(super) node: NodeHandle,
    /// The files of the store. Other replicas get bytes of the log from them while the store is closed.
    pub(super) files: Arc<dyn Backend>,
    /// How long a request waits for a master.
    pub(super) master_timeout: Duration,
    /// When a forwarding session last got a request that shows a client to rely on this address.
    pub(super) last_used: Mutex<Option<Instant>>,
    /// Has a token for each open remoting connection. Only their clients can have this address from a stale route.
    connections: TaskTracker,
    unauthenticated: UnauthenticatedConnections,
    probes: ProbeResponder,
}

impl ClientRouter {
    pub(crate) fn new(node: NodeHandle, files: Arc<dyn Backend>) -> Arc<Self> {
        Arc::new(Self {
            master_timeout: node.config().replication.slave_timeout,
            node,
            files,
            last_used: Mutex::default(),
            connections: TaskTracker::new(),
            unauthenticated: UnauthenticatedConnections::new(max_connections() / 2, AUTHENTICATION_TIMEOUT),
            probes: ProbeResponder::default(),
        })
    }

    /// Accepts connections until `stop`, and completes when the last one has ended. Dropping it ends all connections.
    pub(crate) async fn run(
        self: &Arc<Self>,
        listeners: Vec<Listener>,
        http2: Option<Http2Handler>,
        stop: &CancellationToken,
    ) {
        let accept =
            AcceptLoop { name: "broker", max_connections: max_connections(), overflow: ConnectionLimitPolicy::Close };
        let serve = |stream, peer| {
            // A panic closes only this connection.
            let session = mq_process::catch_async(self.clone().serve(stream, peer, http2.clone(), stop.clone()));
            async move { _ = session.await }
        };
        accept.run(listeners, stop.cancelled(), serve).await;
    }

    /// Returns how long ago a client last relied on forwarding.
    pub(crate) fn unused_for(&self) -> Duration {
        self.last_used.lock().map_or(Duration::MAX, |used| used.elapsed())
    }

    pub(crate) fn has_connections(&self) -> bool {
        !self.connections.is_empty()
    }

    /// Serves a connection until it ends.
    async fn serve(
        self: Arc<Self>,
        socket: Stream,
        address: SocketAddr,
        http2: Option<Http2Handler>,
        stop: CancellationToken,
    ) {
        let permit = if self.is_enforcing() {
            let Some(permit) = self.unauthenticated.admit(address.ip()) else { return };
            Some(permit)
        } else {
            None
        };
        let deadline = self.first_request_deadline(permit.as_ref().map(|permit| permit.deadline));
        let tls = self.node.config().security.tls.as_ref();
        let readiness = || self.node.readiness();
        // Boxed, so that the task of an open connection does not keep room for it.
        let accepting = Box::pin(timeout_at(deadline, accept_client(socket, address, tls, &self.probes, readiness)));
        let (socket, is_allowed, protocol) = match stop.run_until_cancelled(accepting).await {
            Some(Ok(Ok(Some((AcceptedStream::Stream(socket), protocol))))) => (socket, true, protocol),
            Some(Ok(Ok(Some((AcceptedStream::TlsRequired(socket), protocol))))) => (socket, false, protocol),
            Some(Ok(Err(error))) => {
                debug!(%address, "closed before its first request: {error}");
                return;
            }
            Some(Ok(Ok(None)) | Err(_)) | None => return,
        };
        let peer = socket.peer_identity();
        let _plain = (is_allowed && !peer.is_tls).then(|| self.node.plain_connections.token());
        match http2.filter(|_| protocol != Protocol::Remoting) {
            // The handler authenticates its calls, and rejects plain text in its own protocol.
            Some(handler) => {
                drop(permit);
                serve_http2(&handler, socket, address, &stop).await;
            }
            // Boxed, so that the task of a gRPC connection does not keep room for it.
            None if is_allowed => {
                let authentication = ClientAuthentication::new(peer.is_node, permit);
                Box::pin(self.serve_remoting(socket, address, authentication)).await;
            }
            None => {}
        }
    }

    fn is_enforcing(&self) -> bool {
        self.node.config().security.authentication == AuthenticationMode::Enforcing
    }

    /// Returns when a connection that stays silent from now on is closed.
    fn first_request_deadline(&self, authentication_deadline: Option<Instant>) -> Instant {
        authentication_deadline.into_iter().fold(Instant::now() + self.node.max_idle(), Ord::min)
    }

    async fn serve_remoting(&self, socket: Stream, address: SocketAddr, authentication: ClientAuthentication) {
        let _open = self.connections.token();
        let deadline = self.first_request_deadline(authentication.deadline());
        let mut client = AcceptedClientStream::new(socket, address, authentication, self.node.max_idle());
        if self.node.member().is_none() {
            // Outside a group one session serves a connection from its start to its end, and no peer may name another
            // client.
            if let Some(permit) = self.node.try_acquire() {
                run_session(permit, &mut client).await;
            }
            return;
        }
        let Ok(Ok(first)) = timeout_at(deadline, client.stream.reader.next()).await else { return };
        let mut forwarded_in = None;
        let may_forward = client.authentication.is_node || !self.node.forwarders_must_be_nodes();
        if may_forward && first.code == request::FORWARDED_FOR && !first.is_response() {
            let Ok(forwarded) = group::decode::<ForwardedClientAnnouncement>(&first.body) else { return };
            client.address = forwarded.client;
            // The connection now has the identity of the forwarded client, and never that of the forwarding replica.
            client.authentication.is_node &= forwarded.is_node;
            forwarded_in = Some(forwarded.epoch);
        } else {
            client.pending_requests.push_back(first);
        }
        while self.serve_in_current_role(&mut client, forwarded_in).await == ServeOutcome::Paused {}
    }

    async fn serve_in_current_role(
        &self,
        client: &mut AcceptedClientStream,
        forwarded_in: Option<Epoch>,
    ) -> ServeOutcome {
        let Some(permit) = self.node.try_acquire() else {
            return ForwardingSession::new(self, client, forwarded_in).run().await;
        };
        for request in client.cached_heartbeat.requests().iter().rev() {
            client.pending_requests.push_front(request.clone());
        }
        run_session(permit, client).await
    }
}

/// The handler drains its connections itself. The limit keeps a stop from depending on that.
async fn serve_http2(handler: &Http2Handler, socket: Stream, address: SocketAddr, stop: &CancellationToken) {
    let overdue = async {
        stop.cancelled().await;
        sleep(DRAIN_TIMEOUT).await;
    };
    tokio::select! {
        () = handler.serve(socket, address) => {}
        () = overdue => {}
    }
}

async fn run_session(permit: ServicePermit, client: &mut AcceptedClientStream) -> ServeOutcome {
    Session::new(permit.broker().clone(), client, permit.revoked().clone()).run().await
}
