//! A TCP proxy that injects faults between a client and a real server. It copies bytes without decoding them, so TLS
//! passes through. A test that needs a fault at certain bytes gives it a filter.

use std::future::pending;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// The largest chunk that is read at once.
const CHUNK_BYTES: usize = 64 << 10;

/// The server behind a proxy.
#[derive(Clone, Debug)]
pub enum Upstream {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChunkSource {
    Client,
    Server,
}

/// What a proxy does with a chunk. A filter may change or clear the chunk first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChunkAction {
    Forward,
    ForwardAfter(Duration),
    ForwardAndClose,
    /// Closes the connection as soon as the server sends anything.
    ForwardAndLoseResponse,
    /// Forwards neither this chunk nor any later one. The connection stays open, like one to a host that has vanished.
    Hang,
}

/// Dropping it closes its port. Open connections continue.
pub struct Proxy {
    address: SocketAddr,
    state: Arc<Mutex<ProxyState>>,
    _accepting: AbortOnDropHandle<()>,
}

/// What a new connection gets. A connection keeps the tokens that it has begun with.
#[derive(Clone, Default)]
struct ProxyState {
    upstream: Option<Upstream>,
    cut: CancellationToken,
    silence: CancellationToken,
    hold: CancellationToken,
}

impl Proxy {
    /// Starts a proxy on 127.0.0.1. Call it inside a tokio runtime.
    pub fn start(upstream: Upstream) -> Self {
        Self::start_on(Ipv4Addr::LOCALHOST.into(), upstream)
    }

    /// Starts a proxy on another address of loopback.
    pub fn start_on(ip: IpAddr, upstream: Upstream) -> Self {
        Self::listen(ip, upstream, || |_, _: &mut Vec<u8>| ChunkAction::Forward)
    }

    /// Starts a proxy that passes each chunk to a filter. `new_filter` makes the filter of one connection.
    pub fn with_filter<F>(upstream: Upstream, new_filter: impl Fn() -> F + Send + 'static) -> Self
    where
        F: FnMut(ChunkSource, &mut Vec<u8>) -> ChunkAction + Send + 'static,
    {
        Self::listen(Ipv4Addr::LOCALHOST.into(), upstream, new_filter)
    }

    fn listen<F>(ip: IpAddr, upstream: Upstream, new_filter: impl Fn() -> F + Send + 'static) -> Self
    where
        F: FnMut(ChunkSource, &mut Vec<u8>) -> ChunkAction + Send + 'static,
    {
        let [port] = mq_net::free_ports().expect("a port is free");
        let address = SocketAddr::new(ip, port);
        let listener = std::net::TcpListener::bind(address).expect("the port is claimed");
        listener.set_nonblocking(true).expect("a socket");
        let listener = TcpListener::from_std(listener).expect("a socket");
        let state = Arc::new(Mutex::new(ProxyState { upstream: Some(upstream), ..ProxyState::default() }));
        let current = state.clone();
        let accepting = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let state = current.lock().clone();
                let connection =
                    ProxyConnection { state, filter: Mutex::new(new_filter()), loses_response: AtomicBool::new(false) };
                tokio::spawn(async move { connection.run(client).await });
            }
        });
        Self { address, state, _accepting: AbortOnDropHandle::new(accepting) }
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Leads new connections to another server, or closes them at once. Open connections stay where they are.
    pub fn redirect(&self, upstream: Option<Upstream>) {
        self.state.lock().upstream = upstream;
    }

    /// Closes the open connections. New ones work as usual.
    pub fn cut(&self) {
        let mut state = self.state.lock();
        std::mem::take(&mut state.cut).cancel();
        state.hold = CancellationToken::new();
    }

    /// The open connections stay open on both sides, and forward nothing from now on. New ones work as usual.
    pub fn silence(&self) {
        std::mem::take(&mut self.state.lock().silence).cancel();
    }

    /// Forwards no bytes of the server until the next [`Proxy::cut`]. Requests still reach it.
    pub fn hold_responses(&self) {
        self.state.lock().hold.cancel();
    }
}

struct ProxyConnection<F> {
    state: ProxyState,
    filter: Mutex<F>,
    loses_response: AtomicBool,
}

impl<F: FnMut(ChunkSource, &mut Vec<u8>) -> ChunkAction> ProxyConnection<F> {
    /// Closes both sides as soon as one of them ends.
    async fn run(&self, client: TcpStream) -> io::Result<()> {
        client.set_nodelay(true)?;
        match &self.state.upstream {
            Some(Upstream::Tcp(address)) => {
                let server = TcpStream::connect(address).await?;
                server.set_nodelay(true)?;
                self.forward_between(client, server).await
            }
            Some(Upstream::Unix(socket)) => self.forward_between(client, UnixStream::connect(socket).await?).await,
            None => Ok(()),
        }
    }

    async fn forward_between(&self, client: TcpStream, server: impl AsyncRead + AsyncWrite) -> io::Result<()> {
        let (mut from_client, mut to_client) = split(client);
        let (mut from_server, mut to_server) = split(server);
        let silence = self.state.silence.child_token();
        let responses = async {
            tokio::select! {
                biased;
                () = self.state.hold.cancelled() => pending().await,
                ended = self.forward(ChunkSource::Server, &mut from_server, &mut to_client, &silence) => ended,
            }
        };
        let forwarding = async {
            tokio::select! {
                biased;
                () = silence.cancelled() => pending().await,
                ended = responses => ended,
                ended = self.forward(ChunkSource::Client, &mut from_client, &mut to_server, &silence) => ended,
            }
        };
        self.state.cut.run_until_cancelled(forwarding).await.unwrap_or(Ok(()))
    }

    async fn forward(
        &self,
        source: ChunkSource,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
        silence: &CancellationToken,
    ) -> io::Result<()> {
        let mut chunk = Vec::new();
        loop {
            chunk.clear();
            chunk.reserve(CHUNK_BYTES);
            let is_closed = from.read_buf(&mut chunk).await? == 0;
            if is_closed || (source == ChunkSource::Server && self.loses_response.load(Ordering::Relaxed)) {
                return Ok(());
            }
            let action = (self.filter.lock())(source, &mut chunk);
            match action {
                ChunkAction::Forward => {}
                ChunkAction::ForwardAfter(delay) => tokio::time::sleep(delay).await,
                ChunkAction::ForwardAndClose => return to.write_all(&chunk).await,
                ChunkAction::ForwardAndLoseResponse => self.loses_response.store(true, Ordering::Relaxed),
                ChunkAction::Hang => {
                    silence.cancel();
                    return pending().await;
                }
            }
            to.write_all(&chunk).await?;
        }
    }
}
