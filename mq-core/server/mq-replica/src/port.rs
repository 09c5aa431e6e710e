//! A master's port for slaves: it applies TLS, and decides who may copy the log.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use mq_net::{
    AUTHENTICATION_TIMEOUT, AcceptLoop, AcceptOptions, AcceptedStream, ConnectionLimitPolicy, Listener, LogThrottle,
    NodeTls, Stream, StreamCloser, UnauthenticatedConnections,
};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::{debug, warn};

/// Connections that have not shown who they are have their own room, so that they do not take that of slaves.
const MAX_UNIDENTIFIED: usize = 128;
const MAX_UNIDENTIFIED_PER_ADDRESS: usize = 8;

/// Who may copy a master's log. It lasts through all roles of a process.
pub struct ReplicationPort {
    tls: Option<NodeTls>,
    unidentified: UnauthenticatedConnections,
    /// The connections without a node certificate. `None`: the port serves only nodes.
    non_nodes: Mutex<Option<Vec<Weak<StreamCloser>>>>,
    unauthenticated: AtomicU64,
    rejections: LogThrottle,
}

impl ReplicationPort {
    /// With `nodes_only`, a peer without a node certificate gets no byte.
    #[must_use]
    pub fn new(tls: Option<NodeTls>, nodes_only: bool) -> Arc<Self> {
        Arc::new(Self {
            tls,
            unidentified: UnauthenticatedConnections::new(MAX_UNIDENTIFIED_PER_ADDRESS, AUTHENTICATION_TIMEOUT),
            non_nodes: Mutex::new((!nodes_only).then(Vec::new)),
            unauthenticated: AtomicU64::new(0),
            rejections: LogThrottle::default(),
        })
    }

    /// Serves only nodes from now on. Once this returns, no further byte is written to another peer, even on an open
    /// connection.
    pub fn restrict_to_nodes(&self) {
        let mut non_nodes = self.non_nodes.lock();
        for connection in non_nodes.take().iter().flatten().filter_map(Weak::upgrade) {
            connection.close();
        }
    }

    #[must_use]
    pub fn is_nodes_only(&self) -> bool {
        self.non_nodes.lock().is_none()
    }

    /// Counts the connections that were accepted without a node certificate.
    #[must_use]
    pub fn unauthenticated_connections(&self) -> u64 {
        self.unauthenticated.load(Ordering::Relaxed)
    }

    /// Serves up to `max_slaves` admitted connections at once, until it is dropped. Further ones wait.
    pub(crate) async fn run<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        listener: &Listener,
        max_slaves: usize,
        serve: impl Fn(Stream, SocketAddr) -> F + Clone + Send + Sync + 'static,
    ) {
        let slots = Arc::new(Semaphore::new(max_slaves));
        let max_connections = max_slaves + MAX_UNIDENTIFIED;
        let accept = AcceptLoop { name: "replication", max_connections, overflow: ConnectionLimitPolicy::Wait };
        let admit_and_serve = move |stream: Stream, peer: SocketAddr| {
            let port = self.clone();
            let slots = slots.clone();
            let serve = serve.clone();
            async move {
                match port.admit(stream, peer).await {
                    Ok((stream, _closer)) => {
                        let _slot = slots.acquire().await;
                        serve(stream, peer).await;
                    }
                    Err(error) => port.log_rejection(peer, &error),
                }
            }
        };
        accept.run(listener, pending(), admit_and_serve).await;
    }

    /// A peer that is no node also gets a closer, which the caller keeps while it serves the stream.
    async fn admit(&self, stream: Stream, peer: SocketAddr) -> io::Result<(Stream, Option<Arc<StreamCloser>>)> {
        let denied = |reason: &'static str| io::Error::new(io::ErrorKind::PermissionDenied, reason);
        let permit = self.is_nodes_only().then(|| self.unidentified.admit(peer.ip()));
        if matches!(permit, Some(None)) {
            return Err(io::Error::other("its address has too many connections that have not authenticated"));
        }
        let stream = match &self.tls {
            None => stream,
            Some(tls) => match timeout(AUTHENTICATION_TIMEOUT, tls.accept(stream, peer, AcceptOptions::RPC)).await?? {
                AcceptedStream::Stream(stream) => stream,
                AcceptedStream::TlsRequired(_) => return Err(denied("it uses plain text, and tlsMode is enforcing")),
            },
        };
        if stream.peer_identity().is_node {
            return Ok((stream, None));
        }
        let mut non_nodes = self.non_nodes.lock();
        let Some(connections) = non_nodes.as_mut() else {
            return Err(denied(
                "it has no node certificate; a slave needs tlsCertPath, tlsKeyPath, tlsCaPath and tlsMode=preferred or enforcing",
            ));
        };
        let closer = Arc::new(StreamCloser::new(&stream)?);
        connections.retain(|connection| connection.strong_count() > 0);
        connections.push(Arc::downgrade(&closer));
        self.unauthenticated.fetch_add(1, Ordering::Relaxed);
        Ok((stream, Some(closer)))
    }

    /// A probe that only opens the port and closes it gets no warning.
    fn log_rejection(&self, peer: SocketAddr, error: &io::Error) {
        if !matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidData) {
            debug!(%peer, %error, "replication handshake failed");
        } else if let Some(suppressed) = self.rejections.count() {
            warn!(%peer, suppressed, "a connection to the port for slaves is rejected: {error}");
        }
    }
}
