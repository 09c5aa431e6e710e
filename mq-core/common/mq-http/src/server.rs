//! Serves HTTP/1 to clients that may be slow, silent or many. Everything that a client can take has a limit.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::ConnectInfo;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper::{Request, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use mq_net::{
    AcceptLoop, AcceptOptions, AcceptedStream, AddressLimit, AddressPermit, ConnectionLimitPolicy, Listener, NodeTls,
    Stream,
};
use tokio::time::{sleep, timeout};
use tokio_io_timeout::TimeoutStream;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

/// The body of the response to plain text that the TLS mode rejects.
const HTTPS_REQUIRED: &str = "this server requires TLS: use https:// instead of http://\n";

/// The limits and the certificate of an HTTP port.
#[derive(Clone, Debug)]
pub struct HttpServer {
    accept: AcceptLoop,
    /// `None`: the port speaks plain text only.
    tls: Option<NodeTls>,
    /// Keeps one stranger from taking all connections of a small port.
    per_address: Option<AddressLimit>,
    keep_alive: bool,
    /// The time that a client has for the head of a request. It also ends idle connections.
    head_timeout: Duration,
    /// `None` keeps hyper's limit, which is about 400 KiB.
    max_head_bytes: Option<usize>,
    /// How long a client may take to make room for the next part of a response.
    write_timeout: Option<Duration>,
    /// How long a connection may last.
    connection_timeout: Option<Duration>,
    /// How long a shutdown waits for running requests. `None`: it cuts them off.
    shutdown_timeout: Option<Duration>,
}

impl HttpServer {
    /// A server for a few operators and their tools. Each connection has one request, connections beyond the limit are
    /// closed, and a shutdown cuts off running requests. `name` names the port in the log.
    #[must_use]
    pub fn single_request(name: &'static str, max_connections: usize) -> Self {
        Self {
            accept: AcceptLoop { name, max_connections, overflow: ConnectionLimitPolicy::Close },
            tls: None,
            per_address: Some(AddressLimit::new(max_connections / 4)),
            keep_alive: false,
            head_timeout: Duration::from_secs(5),
            max_head_bytes: Some(16 << 10),
            write_timeout: None,
            connection_timeout: Some(Duration::from_secs(60)),
            shutdown_timeout: None,
        }
    }

    /// A server for many users. Connections stay open between requests, those beyond the limit wait in the listener's
    /// backlog, and a shutdown finishes running requests. `name` names the port in the log.
    #[must_use]
    pub fn keep_alive(name: &'static str, max_connections: usize) -> Self {
        Self {
            accept: AcceptLoop { name, max_connections, overflow: ConnectionLimitPolicy::Wait },
            tls: None,
            per_address: None,
            keep_alive: true,
            head_timeout: Duration::from_secs(10),
            max_head_bytes: None,
            write_timeout: Some(Duration::from_secs(10)),
            connection_timeout: None,
            // This is longer than a client may take for a request's head or body.
            shutdown_timeout: Some(Duration::from_secs(15)),
        }
    }

    /// Serves HTTPS on the same port. Plain text that the mode of `tls` rejects gets the status 400, and reaches no route.
    #[must_use]
    pub fn tls(self, tls: Option<NodeTls>) -> Self {
        Self { tls, ..self }
    }

    /// Serves until `shutdown`. It calls `routes` for each connection, and gives each request the extensions
    /// `ConnectInfo<SocketAddr>` and `PeerIdentity`. A panic closes only its connection.
    pub async fn serve(self, listener: Listener, routes: impl Fn() -> Router, shutdown: CancellationToken) {
        let server = Arc::new(self.clone());
        let stop = shutdown.clone();
        let serve = move |stream, peer| {
            let connection =
                mq_process::catch_async(server.clone().serve_connection(stream, peer, routes(), stop.clone()));
            async move { _ = connection.await }
        };
        tokio::select! {
            () = self.accept.run(listener, shutdown.cancelled(), serve) => {}
            () = self.shutdown_deadline(&shutdown) => {}
        }
    }

    /// Completes when a shutdown does not wait for connections any longer.
    async fn shutdown_deadline(&self, shutdown: &CancellationToken) {
        shutdown.cancelled().await;
        if let Some(limit) = self.shutdown_timeout {
            sleep(limit).await;
            warn!(server = self.accept.name, "the server stops without responding to some clients, which are too slow");
        }
    }

    async fn serve_connection(
        self: Arc<Self>,
        stream: Stream,
        peer: SocketAddr,
        router: Router,
        shutdown: CancellationToken,
    ) {
        let server = self.accept.name;
        let Ok(_permit) = self.count_connection(peer.ip()) else {
            debug!(server, %peer, "a connection is closed: its address has too many");
            return;
        };
        let (stream, router) = match self.apply_tls_mode(stream, peer, &shutdown).await {
            Ok(AcceptedStream::Stream(stream)) => (stream, router),
            Ok(AcceptedStream::TlsRequired(stream)) => {
                (stream, Router::new().fallback(async || (StatusCode::BAD_REQUEST, HTTPS_REQUIRED)))
            }
            Err(error) => {
                debug!(server, %peer, %error, "a connection ended before its first request");
                return;
            }
        };
        let requests = self.serve_requests(stream, peer, router, shutdown);
        let ended = match self.connection_timeout {
            Some(limit) => timeout(limit, requests).await,
            None => Ok(requests.await),
        };
        match ended {
            Ok(Ok(())) => {}
            Ok(Err(error)) => debug!(server, %error, "a connection ended early"),
            Err(_) => debug!(server, "a connection timed out"),
        }
    }

    /// Fails if the address is at its limit. `None`: it has no limit.
    fn count_connection(&self, address: IpAddr) -> io::Result<Option<AddressPermit>> {
        let address = address.to_canonical();
        // A proxy on the server's own machine connects for all clients.
        let is_local = address == Ipv4Addr::LOCALHOST || address == Ipv6Addr::LOCALHOST;
        match &self.per_address {
            Some(limit) if !is_local => Ok(Some(limit.acquire(address).ok_or(io::ErrorKind::QuotaExceeded)?)),
            _ => Ok(None),
        }
    }

    /// The first byte and the handshake together may take as long as the head of a request.
    async fn apply_tls_mode(
        &self,
        stream: Stream,
        peer: SocketAddr,
        shutdown: &CancellationToken,
    ) -> io::Result<AcceptedStream> {
        let Some(tls) = &self.tls else { return Ok(AcceptedStream::Stream(stream)) };
        let accepted = timeout(self.head_timeout, tls.accept(stream, peer, AcceptOptions::HTTP));
        shutdown.run_until_cancelled(accepted).await.ok_or_else(|| io::Error::other("the server stops"))??
    }

    async fn serve_requests(
        &self,
        stream: Stream,
        peer: SocketAddr,
        router: Router,
        shutdown: CancellationToken,
    ) -> hyper::Result<()> {
        let identity = stream.peer_identity();
        let mut stream = TimeoutStream::new(stream);
        stream.set_write_timeout(self.write_timeout);
        let router = TowerToHyperService::new(router);
        let service = service_fn(move |mut request: Request<Incoming>| {
            request.extensions_mut().insert(ConnectInfo(peer));
            request.extensions_mut().insert(identity);
            router.call(request)
        });
        let connection = self.builder().serve_connection(TokioIo::new(Box::pin(stream)), service);
        let mut connection = pin!(connection);
        tokio::select! {
            ended = connection.as_mut() => ended,
            () = shutdown.cancelled() => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        }
    }

    fn builder(&self) -> http1::Builder {
        let mut builder = http1::Builder::new();
        builder.keep_alive(self.keep_alive).timer(TokioTimer::new()).header_read_timeout(self.head_timeout);
        if let Some(bytes) = self.max_head_bytes {
            builder.max_buf_size(bytes);
        }
        builder
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_stranger_cannot_take_all_connections_of_a_small_port() {
        let server = HttpServer::single_request("test", 16);
        let open = |address: [u8; 4]| -> Vec<_> {
            (0..16).filter_map(|_| server.count_connection(address.into()).ok()).collect()
        };
        let stranger = open([192, 0, 2, 1]);
        assert_eq!([stranger.len(), open([192, 0, 2, 2]).len(), open([127, 0, 0, 1]).len()], [4, 4, 16]);
    }
}
