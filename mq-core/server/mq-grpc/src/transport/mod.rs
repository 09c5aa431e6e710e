//! Serves one HTTP/2 connection, with or without TLS, within the limits of a client. It handles gRPC's framing,
//! and leaves the calls to other modules.

mod admission;
mod executor;
mod request_body;
mod request_budget;
mod response_body;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::Service;
use hyper_util::rt::{TokioIo, TokioTimer};
use mq_auth::AuthenticationMode;
use mq_broker::Security;
use mq_broker::limits::DRAIN_TIMEOUT;
use mq_net::{AcceptOptions, AcceptedStream, Http2Handler, Protocol, Stream, TLS_REQUIRED, UnauthenticatedConnections};
use mq_protocol::ids::Epoch;
use parking_lot::Mutex;
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tracing::debug;

pub(crate) use self::admission::Admission;
use self::executor::CallExecutor;
pub(crate) use self::request_body::{MAX_MESSAGE_BYTES, discard_request, read_single_message};
use self::request_body::{RequestBody, RequestMemory};
use self::request_budget::RequestBudget;
use self::response_body::{ResponseBody, ResponseMeter};
use crate::authentication::KnownUsers;
use crate::forwarding::{Origin, Upstream};

/// Limit of one connection's open calls. Each waiting receive is one, and an orderly consumer has one for each queue.
/// hyper's default of 200 would make its sends wait behind them.
const MAX_CALLS_PER_CONNECTION: u32 = 4096;
/// Limit of the open calls of a connection that has not authenticated yet. A client that reconnects repeats many at once.
const MAX_UNAUTHENTICATED_CALLS: usize = 256;
/// Limit of the sessions that one connection has opened, so that it cannot use up those of the broker.
pub(crate) const MAX_SESSIONS_PER_CONNECTION: usize = 4096;
/// Limit of the encoded settings that sessions and streams keep for one connection. Usual ones take a few hundred bytes.
pub(crate) const MAX_SETTINGS_BYTES_PER_CONNECTION: usize = 2 << 20;
/// Limit of the bytes that have arrived of incomplete requests, over all connections.
const MAX_INCOMPLETE_BYTES: usize = 256 << 20;
/// A silent peer gets a ping at this interval, which finds a dead one under an open telemetry stream.
const PING_INTERVAL: Duration = Duration::from_secs(60);
const PING_TIMEOUT: Duration = Duration::from_secs(20);
/// A connection is closed if it has had no call for this time, or has read nothing of what waits for it.
const INACTIVITY_TIMEOUT: Duration = Duration::from_secs(120);

/// Makes the response to a request.
pub(crate) type Responder = Box<dyn Fn(Request<Body>, Arc<Peer>) -> BoxFuture<'static, Response<Body>> + Send + Sync>;

/// The client's end of one connection.
pub(crate) struct Peer {
    pub(crate) address: SocketAddr,
    /// The address at which the connection has arrived.
    pub(crate) local_address: SocketAddr,
    pub(crate) admission: Admission,
    pub(crate) users: KnownUsers,
    /// Set if the peer is a replica that forwards a client's calls.
    pub(crate) origin: OnceCell<Origin>,
    /// Used while this replica forwards the peer's calls.
    pub(crate) upstream: Upstream,
    /// The connections to the masters of other brokers, by broker name.
    pub(crate) broker_upstreams: Mutex<BTreeMap<String, Arc<Upstream>>>,
    session_slots: Arc<Semaphore>,
    settings_bytes: Arc<Semaphore>,
}

impl Peer {
    pub(crate) fn new(address: SocketAddr, local_address: SocketAddr, admission: Admission) -> Self {
        Self {
            address,
            local_address,
            admission,
            users: KnownUsers::default(),
            origin: OnceCell::new(),
            upstream: Upstream::default(),
            broker_upstreams: Mutex::default(),
            session_slots: Arc::new(Semaphore::new(MAX_SESSIONS_PER_CONNECTION)),
            settings_bytes: Arc::new(Semaphore::new(MAX_SETTINGS_BYTES_PER_CONNECTION)),
        }
    }

    pub(crate) fn client_address(&self) -> SocketAddr {
        self.origin.get().map_or(self.address, |origin| origin.client)
    }

    /// Returns the address at which the client's own connection has arrived, here or at another replica.
    pub(crate) fn dialled_address(&self) -> SocketAddr {
        self.origin.get().map_or(self.local_address, |origin| origin.dialled)
    }

    pub(crate) fn forwarded_in(&self) -> Option<Epoch> {
        self.origin.get().map(|origin| origin.epoch)
    }

    pub(crate) fn take_session_slot(&self) -> Option<OwnedSemaphorePermit> {
        self.session_slots.clone().try_acquire_owned().ok()
    }

    pub(crate) fn reserve_settings(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        self.settings_bytes.clone().try_acquire_many_owned(u32::try_from(bytes).ok()?).ok()
    }
}

/// What the connections of one server share.
pub(crate) struct Transport {
    responder: Responder,
    security: Security,
    unauthenticated: UnauthenticatedConnections,
    /// Cancelled when the connections have to finish their calls and close.
    closing: CancellationToken,
    request_budget: RequestBudget,
}

impl Transport {
    pub(crate) fn handler(responder: Responder, security: Security, closing: CancellationToken) -> Http2Handler {
        let request_budget = RequestBudget::new(MAX_INCOMPLETE_BYTES);
        let transport = Arc::new(Self {
            responder,
            security,
            unauthenticated: UnauthenticatedConnections::default(),
            closing,
            request_budget,
        });
        Http2Handler::new(move |stream, address| {
            let transport = transport.clone();
            async move {
                if let Err(error) = transport.serve(stream, address).await {
                    debug!(peer = %address, %error, "a gRPC connection has failed");
                }
            }
        })
    }

    async fn serve(self: Arc<Self>, stream: Stream, address: SocketAddr) -> io::Result<()> {
        let local_address = stream.local_addr()?;
        let Some(accepted) = self.closing.run_until_cancelled(self.accept(stream, address)).await else {
            return Ok(());
        };
        let (stream, needs_tls) = match accepted? {
            AcceptedStream::Stream(stream) => (stream, false),
            AcceptedStream::TlsRequired(stream) => (stream, true),
        };
        let is_node = stream.peer_identity().is_node;
        // A replica limits the clients whose calls it forwards, and they all arrive from its address.
        let permit = if self.security.authentication == AuthenticationMode::Enforcing && !is_node {
            let Some(permit) = self.unauthenticated.admit(address.ip()) else { return Ok(()) };
            Some(permit)
        } else {
            None
        };
        let peer = Arc::new(Peer::new(address, local_address, Admission::new(is_node, permit)));
        let (executor, calls) = CallExecutor::new(MAX_CALLS_PER_CONNECTION as usize);
        // The calls go first, so that one write has all responses that are ready. They end when the connection is dropped.
        let ((), served) = tokio::join!(biased; calls, self.serve_http2(stream, peer, needs_tls, executor));
        served
    }

    async fn accept(&self, mut stream: Stream, address: SocketAddr) -> io::Result<AcceptedStream> {
        let Some(tls) = &self.security.tls else {
            return match stream.peek_protocol().await? {
                Protocol::Tls => Err(io::Error::other("the client uses TLS, and this server has no certificate")),
                Protocol::Http1 | Protocol::Http2 | Protocol::Remoting => Ok(AcceptedStream::Stream(stream)),
            };
        };
        tls.accept(stream, address, AcceptOptions::RPC).await
    }

    async fn serve_http2(
        self: Arc<Self>,
        stream: Stream,
        peer: Arc<Peer>,
        needs_tls: bool,
        executor: CallExecutor,
    ) -> io::Result<()> {
        let closing = self.closing.child_token();
        let memory = RequestMemory::new(self.request_budget.clone(), peer.admission.request_bytes.clone());
        let meter = Arc::new(ResponseMeter::default());
        let service =
            ConnectionService { transport: self, peer: peer.clone(), needs_tls, memory, meter: meter.clone() };
        let mut connection = pin!(builder(executor).serve_connection(TokioIo::new(stream), service));
        tokio::select! {
            ended = connection.as_mut() => return ended.map_err(io::Error::other),
            () = closing.cancelled() => {}
            () = until_inactive(&meter) => {}
            () = peer.admission.until_rejected() => {}
        }
        connection.as_mut().graceful_shutdown();
        timeout(DRAIN_TIMEOUT, connection).await?.map_err(io::Error::other)
    }
}

/// Passes the requests of one connection to the responder, with bodies that keep its limits.
struct ConnectionService {
    transport: Arc<Transport>,
    peer: Arc<Peer>,
    /// True if the connection is in plain text, which `tlsMode` rejects.
    needs_tls: bool,
    memory: RequestMemory,
    meter: Arc<ResponseMeter>,
}

impl ConnectionService {
    /// Returns the status of a call that this connection may not make, whatever it is.
    fn rejection(&self) -> Option<Status> {
        if self.needs_tls {
            self.peer.admission.reject();
            return Some(Status::permission_denied(TLS_REQUIRED));
        }
        let has_too_many =
            self.peer.admission.is_pending() && self.meter.activity().open_calls > MAX_UNAUTHENTICATED_CALLS;
        has_too_many
            .then(|| Status::resource_exhausted("this connection has too many calls before its first valid signature"))
    }
}

impl Service<Request<Incoming>> for ConnectionService {
    type Response = Response<ResponseBody>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        let open_call = self.meter.open_call();
        let request = request.map(|body| Body::new(RequestBody::new(body, self.memory.clone())));
        let response: BoxFuture<'static, Response<Body>> = match self.rejection() {
            Some(status) => Box::pin(std::future::ready(status.into_http())),
            None => (self.transport.responder)(request, self.peer.clone()),
        };
        Box::pin(async move {
            let response = mq_process::catch_async(response).await.unwrap_or_else(|_| {
                Status::internal("the broker failed to handle this call, see its log; other calls are not affected")
                    .into_http()
            });
            Ok(response.map(|body| ResponseBody::new(body, open_call)))
        })
    }
}

fn builder(executor: CallExecutor) -> http2::Builder<CallExecutor> {
    let mut builder = http2::Builder::new(executor);
    builder
        .timer(TokioTimer::new())
        .max_concurrent_streams(MAX_CALLS_PER_CONNECTION)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .auto_date_header(false);
    builder
}

async fn until_inactive(meter: &ResponseMeter) {
    loop {
        let before = meter.activity();
        sleep(INACTIVITY_TIMEOUT).await;
        if meter.activity().is_inactive_since(before) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use mq_grpc_api::Channel;
    use mq_grpc_api::v2::messaging_service_client::MessagingServiceClient;
    use mq_grpc_api::v2::{HeartbeatRequest, QueryRouteRequest};
    use mq_net::Listener;
    use tokio::sync::Barrier;
    use tokio::task::JoinHandle;

    use super::*;

    async fn panic_at_heartbeat(request: Request<Body>) -> Response<Body> {
        assert!(!request.uri().path().ends_with("Heartbeat"), "this panic is expected");
        Status::not_found("served").into_http()
    }

    /// Returns a client, and the task that serves its connection.
    async fn connect(responder: Responder) -> (MessagingServiceClient<Channel>, JoinHandle<()>) {
        let handler = Transport::handler(responder, Security::default(), CancellationToken::new());
        let listener = Listener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let served = tokio::spawn(async move {
            let (stream, peer) = listener.accept().await.unwrap();
            handler.serve(stream, peer).await;
        });
        (MessagingServiceClient::new(Channel::connect(&address).await.unwrap()), served)
    }

    #[tokio::test]
    async fn calls_of_one_connection_wait_at_the_same_time() {
        const CALLS: usize = 1000;
        let barrier = Arc::new(Barrier::new(CALLS));
        let (client, _) = connect(Box::new(move |mut request, _| {
            let barrier = barrier.clone();
            Box::pin(async move {
                read_single_message(request.body_mut()).await.unwrap();
                barrier.wait().await;
                Status::not_found("served").into_http()
            })
        }))
        .await;
        let call = async |_| client.clone().heartbeat(HeartbeatRequest::default()).await;
        for response in join_all((0..CALLS).map(call)).await {
            assert_eq!(response.unwrap_err().message(), "served");
        }
    }

    #[tokio::test]
    async fn waiting_call_does_not_keep_the_task_of_a_closed_connection() {
        let has_begun = CancellationToken::new();
        let signal = has_begun.clone();
        let (mut client, served) = connect(Box::new(move |_, _| {
            signal.cancel();
            Box::pin(std::future::pending())
        }))
        .await;
        assert!(has_begun.run_until_cancelled(client.heartbeat(HeartbeatRequest::default())).await.is_none());
        drop(client);
        served.await.unwrap();
    }

    #[tokio::test]
    async fn panic_fails_only_its_call() {
        let (mut client, _) = connect(Box::new(|request, _| Box::pin(panic_at_heartbeat(request)))).await;
        assert_eq!(client.heartbeat(HeartbeatRequest::default()).await.unwrap_err().code(), tonic::Code::Internal);
        assert_eq!(client.query_route(QueryRouteRequest::default()).await.unwrap_err().message(), "served");
    }
}
