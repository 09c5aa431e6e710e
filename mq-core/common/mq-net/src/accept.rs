//! The accept loop of every server. It limits the open connections, and runs a task for each.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::warn;

use crate::listener::Listener;
use crate::log_throttle::LogThrottle;
use crate::stream::Stream;

/// The pause after an error of a listener. Without it, a full descriptor table would cause a busy loop.
const ERROR_BACKOFF: Duration = Duration::from_millis(50);

/// What happens to a new connection while a server is at its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionLimitPolicy {
    /// The connection is closed at once, so that its client can try another server.
    Close,
    /// The connection waits in the listener's backlog.
    Wait,
}

/// The limits of one server's connections.
#[derive(Clone, Copy, Debug)]
pub struct AcceptLoop {
    /// The server's name in the log.
    pub name: &'static str,
    /// The limit of open connections over all listeners.
    pub max_connections: usize,
    pub overflow: ConnectionLimitPolicy,
}

impl AcceptLoop {
    /// Spawns the future that `serve` returns for each connection. After `shutdown` it drops `listeners`, and returns
    /// when the last connection has ended. Dropping this future ends all connections.
    ///
    /// It catches no panic. A server that survives the panic of one connection catches it in `serve`.
    pub async fn run<F: Future<Output = ()> + Send + 'static>(
        self,
        listeners: impl AsRef<[Listener]>,
        shutdown: impl Future<Output = ()>,
        mut serve: impl FnMut(Stream, SocketAddr) -> F,
    ) {
        let mut shutdown = pin!(shutdown);
        let mut connections = JoinSet::new();
        let rejections = LogThrottle::default();
        let mut first = 0;
        loop {
            let may_accept = self.overflow == ConnectionLimitPolicy::Close || connections.len() < self.max_connections;
            let accepted = tokio::select! {
                // Connections that have ended are removed first, so that they do not count toward the limit.
                biased;
                () = &mut shutdown => break,
                Some(_) = connections.join_next() => continue,
                accepted = accept_any(listeners.as_ref(), &mut first), if may_accept => accepted,
            };
            match accepted {
                Ok((stream, peer)) if connections.len() < self.max_connections => {
                    connections.spawn(serve(stream, peer));
                }
                Ok((_, peer)) => self.log_rejection(peer, &rejections),
                // The process has no descriptors left, or the peer left before it was accepted. Neither stops a server.
                Err(error) => {
                    warn!(server = self.name, %error, "cannot accept a connection");
                    sleep(ERROR_BACKOFF).await;
                }
            }
        }
        drop(listeners);
        while connections.join_next().await.is_some() {}
    }

    fn log_rejection(self, peer: SocketAddr, rejections: &LogThrottle) {
        if let Some(suppressed) = rejections.count() {
            let Self { name: server, max_connections: limit, .. } = self;
            warn!(server, %peer, limit, suppressed, "connections are rejected: the limit of connections is reached");
        }
    }
}

/// Polls the listeners from index `first` on, and moves `first` past the one that was ready. So a busy port starves no
/// other.
async fn accept_any(listeners: &[Listener], first: &mut usize) -> io::Result<(Stream, SocketAddr)> {
    poll_fn(|context| {
        for step in 0..listeners.len() {
            let index = (*first + step) % listeners.len();
            if let Poll::Ready(accepted) = listeners[index].poll_accept(context) {
                *first = index + 1;
                return Poll::Ready(accepted);
            }
        }
        Poll::Pending
    })
    .await
}
