//! A proxy between a process and its broker or database, which fails once. It splits the broker's traffic into frames,
//! and only searches them for texts.

use std::fmt;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio_util::task::AbortOnDropHandle;

/// The largest chunk that is forwarded at once.
const CHUNK_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProxyTarget {
    Broker,
    Database,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FrameSource {
    Process,
    Server,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProxyFault {
    /// Closes the connection instead of forwarding the chunk.
    Disconnect,
    /// Forwards the chunk, and closes the connection before a response comes back.
    DropResponse,
    Repeat,
}

/// The action for the first chunk that contains all these texts, once its connection has carried the text `after`.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProxyFaultRule {
    pub(super) from: FrameSource,
    pub(super) after: &'static str,
    pub(super) contains: &'static [&'static str],
    pub(super) action: ProxyFault,
}

impl fmt::Display for ProxyFaultRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {} of the {:?}'s", self.action, self.contains.join(" "), self.from)
    }
}

#[derive(Clone, Debug)]
pub(super) enum Upstream {
    /// A broker or a name server. In a name server's responses, the first port is replaced by the second.
    Frames(SocketAddr, Option<(u16, u16)>),
    Postgres(PathBuf),
}

pub(super) struct Proxy {
    pub(super) port: u16,
    has_failed: Arc<AtomicBool>,
    _accepting: AbortOnDropHandle<()>,
}

impl Proxy {
    pub(super) async fn start(upstream: Upstream, rule: Option<ProxyFaultRule>) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let has_failed = Arc::new(AtomicBool::new(false));
        let failed = has_failed.clone();
        let accepting = tokio::spawn(async move {
            while let Ok((process, _)) = listener.accept().await {
                let connection = ProxyConnection {
                    rule,
                    upstream: upstream.clone(),
                    has_failed: failed.clone(),
                    is_armed: AtomicBool::new(false),
                    ends: AtomicBool::new(false),
                };
                // Both sides are closed, however the connection ends.
                tokio::spawn(async move { drop(connection.carry(process).await) });
            }
        });
        Self { port, has_failed, _accepting: AbortOnDropHandle::new(accepting) }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }
}

/// One proxied connection.
struct ProxyConnection {
    rule: Option<ProxyFaultRule>,
    upstream: Upstream,
    /// All connections share this flag.
    has_failed: Arc<AtomicBool>,
    /// The rule's text `after` has passed.
    is_armed: AtomicBool,
    /// No further response is forwarded.
    ends: AtomicBool,
}

impl ProxyConnection {
    async fn carry(&self, process: TcpStream) -> io::Result<()> {
        process.set_nodelay(true)?;
        match &self.upstream {
            Upstream::Frames(address, _) => self.between(process, TcpStream::connect(address).await?).await,
            Upstream::Postgres(socket) => self.between(process, UnixStream::connect(socket).await?).await,
        }
    }

    async fn between(&self, process: TcpStream, server: impl AsyncRead + AsyncWrite) -> io::Result<()> {
        let (from_process, to_process) = split(process);
        let (from_server, to_server) = split(server);
        tokio::select! {
            ended = self.forward(FrameSource::Process, from_process, to_server) => ended,
            ended = self.forward(FrameSource::Server, from_server, to_process) => ended,
        }
    }

    async fn forward(
        &self,
        from: FrameSource,
        mut source: impl AsyncRead + Unpin,
        mut sink: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        loop {
            let chunk = self.chunk(&mut source).await?;
            if chunk.is_empty() || from == FrameSource::Server && self.ends.load(Ordering::Relaxed) {
                return Ok(());
            }
            match self.action_for(from, &chunk) {
                None => sink.write_all(&chunk).await?,
                Some(ProxyFault::Disconnect) => return Ok(()),
                Some(ProxyFault::Repeat) => sink.write_all(&[&*chunk, &*chunk].concat()).await?,
                Some(ProxyFault::DropResponse) => {
                    self.ends.store(true, Ordering::Relaxed);
                    sink.write_all(&chunk).await?;
                }
            }
        }
    }

    /// Reads one whole frame, or the available bytes of another protocol.
    async fn chunk(&self, source: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
        let mut chunk = vec![0; CHUNK_BYTES];
        let Upstream::Frames(_, renamed) = self.upstream else {
            let bytes = source.read(&mut chunk).await?;
            chunk.truncate(bytes);
            return Ok(chunk);
        };
        let length = source.read_u32().await?;
        chunk.resize(4 + length as usize, 0);
        chunk[..4].copy_from_slice(&length.to_be_bytes());
        source.read_exact(&mut chunk[4..]).await?;
        if let Some((port, other)) = renamed.map(|(port, other)| (format!(":{port}"), format!(":{other}"))) {
            assert_eq!(port.len(), other.len(), "frames keep their length");
            while let Some(at) = position(&chunk, &port) {
                chunk[at..at + other.len()].copy_from_slice(other.as_bytes());
            }
        }
        Ok(chunk)
    }

    fn action_for(&self, from: FrameSource, chunk: &[u8]) -> Option<ProxyFault> {
        let rule = self.rule.filter(|rule| rule.from == from)?;
        if self.is_armed.load(Ordering::Relaxed) || rule.after.is_empty() {
            let all = rule.contains.iter().all(|text| position(chunk, text).is_some());
            return (all && !self.has_failed.swap(true, Ordering::Relaxed)).then_some(rule.action);
        }
        self.is_armed.store(position(chunk, rule.after).is_some(), Ordering::Relaxed);
        None
    }
}

fn position(chunk: &[u8], text: &str) -> Option<usize> {
    chunk.windows(text.len()).position(|window| window == text.as_bytes())
}
