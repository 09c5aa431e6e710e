//! A server's TLS: it accepts connections by its mode, connects to other nodes, and follows changes of its files.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use std::{fmt, io};

use mq_protocol::codes::response;
use parking_lot::Mutex;
use rustls::ServerConnection;
use rustls::pki_types::UnixTime;
use tokio::time::timeout;
use tracing::{info, warn};

use super::error::explain;
use super::handshake_limit::HandshakeLimit;
use super::node_configs::{FileContents, NodeConfigs, TlsFiles};
use super::{ALPN_HTTP2, TlsConnector, TlsError, handshake, load_or_generate};
use crate::{Connector, FrameTimeouts, FramedStream, Protocol, Stream, TLS_REQUIRED, TlsMode};

/// A handshake takes two round trips at most. A peer that stalls in it must not keep its connection.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A handshake reads the files again if that was last done longer ago than this.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// How one port does its handshakes.
#[derive(Clone, Copy, Debug)]
pub struct AcceptOptions {
    /// The protocols that the port agrees to. A client that offers none is accepted, and one that offers only others is not.
    pub alpn: &'static [&'static [u8]],
    /// Asks for a certificate, by which a node proves itself. A client may send none, but not an invalid one.
    pub identifies_nodes: bool,
}

impl AcceptOptions {
    /// For remoting, gRPC and replication.
    pub const RPC: Self = Self { alpn: &[ALPN_HTTP2], identifies_nodes: true };
    /// For HTTP/1.1. A browser that is asked for a certificate shows a dialog.
    pub const HTTP: Self = Self { alpn: &[b"http/1.1"], identifies_nodes: false };
}

/// A connection to which the mode has been applied.
#[derive(Debug)]
#[must_use]
pub enum AcceptedStream {
    /// It may be served.
    Stream(Stream),
    /// It is in plain text, which the mode rejects. Reply with [`TLS_REQUIRED`] in its protocol, and serve nothing.
    TlsRequired(Stream),
}

/// A server's certificate, CA and mode. Clones share the certificates and the limits of handshakes, and are equal.
#[derive(Clone)]
pub struct NodeTls(Arc<NodeTlsState>);

struct NodeTlsState {
    mode: TlsMode,
    node_name: String,
    /// `None` for a self-signed certificate, which changes only at a start.
    files: Option<TlsFiles>,
    configs: Mutex<Arc<NodeConfigs>>,
    last_check: Mutex<LastCheck>,
    limit: HandshakeLimit,
}

struct LastCheck {
    at: Instant,
    /// Each fault is logged once.
    failure: Option<String>,
}

impl NodeTls {
    /// The file in the directory of [`NodeTls::self_signed`] that a client can take as its trusted root.
    pub const CERTIFICATE_FILE: &str = "certificate.pem";
    /// The file with its private key.
    pub const KEY_FILE: &str = "key.pem";

    /// Reads the files. New connections use changed files after 2 s at most. A bad change is logged, and the last good
    /// files stay in use.
    pub fn from_files(files: TlsFiles, mode: TlsMode, node_name: &str) -> Result<Self, TlsError> {
        let configs = NodeConfigs::new(FileContents::read(&files)?, node_name)?;
        Ok(Self::new(configs, Some(files), mode, node_name))
    }

    /// Uses the self-signed certificate in `directory`, which is its own CA. It generates one if there is none, or if that
    /// one is damaged, expires soon, or lacks a name. A host is an IP address or a DNS name; others are left out.
    pub fn self_signed(directory: &Path, hosts: &[String], mode: TlsMode, node_name: &str) -> Result<Self, TlsError> {
        let configs = load_or_generate(directory, hosts, node_name, UnixTime::now())?;
        Ok(Self::new(configs, None, mode, node_name))
    }

    fn new(configs: NodeConfigs, files: Option<TlsFiles>, mode: TlsMode, node_name: &str) -> Self {
        Self(Arc::new(NodeTlsState {
            mode,
            node_name: node_name.to_owned(),
            files,
            configs: Mutex::new(Arc::new(configs)),
            last_check: Mutex::new(LastCheck { at: Instant::now(), failure: None }),
            limit: HandshakeLimit::new(),
        }))
    }

    #[must_use]
    pub fn mode(&self) -> TlsMode {
        self.0.mode
    }

    #[must_use]
    pub fn node_name(&self) -> &str {
        &self.0.node_name
    }

    /// Returns the SHA-256 of the certificate, as `openssl x509 -fingerprint -sha256` prints it.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        self.configs().fingerprint.clone()
    }

    /// Returns when the first certificate of the server's chain to expire does so.
    #[must_use]
    pub fn expires_at(&self) -> SystemTime {
        self.configs().expires_at
    }

    /// Returns the connector for other nodes, which uses TLS if the mode says so. It has no timeout.
    #[must_use]
    pub fn connector(&self) -> Connector {
        if self.mode().connects_with_tls() { Connector::with_tls(self.tls_connector()) } else { Connector::default() }
    }

    /// Returns this node's side of a connection to another, whatever the mode is. It follows changes of the files.
    #[must_use]
    pub fn tls_connector(&self) -> TlsConnector {
        let node = self.clone();
        TlsConnector::new(move || node.configs().client.clone(), Some(self.node_name()))
    }

    /// Returns a connector that verifies other nodes as [`NodeTls::tls_connector`] does, but presents no certificate. It is
    /// for a client in this process that must not have a node's rights.
    #[must_use]
    pub fn anonymous_connector(&self) -> TlsConnector {
        let node = self.clone();
        TlsConnector::new(move || node.configs().anonymous_client.clone(), Some(self.node_name()))
    }

    /// Waits for the client's first byte, applies the mode, and does the handshake if the client begins one. The caller
    /// limits the wait for that byte. A stream that has had its handshake is returned as it is.
    ///
    /// Fails if the connection ends, TLS is disabled, the address is far above its rate of handshakes, or the handshake
    /// fails or takes more than 10 s.
    pub async fn accept(
        &self,
        mut stream: Stream,
        peer: SocketAddr,
        options: AcceptOptions,
    ) -> io::Result<AcceptedStream> {
        if stream.peer_identity().is_tls {
            return Ok(AcceptedStream::Stream(stream));
        }
        if stream.peek_protocol().await? != Protocol::Tls {
            let is_allowed = self.mode().accepts_plain_text_from(peer.ip());
            return Ok(if is_allowed { AcceptedStream::Stream(stream) } else { AcceptedStream::TlsRequired(stream) });
        }
        if self.mode() == TlsMode::Disabled {
            return Err(io::Error::other("the client uses TLS, and tlsMode is disabled"));
        }
        // Boxed, so that the task of an open connection does not keep the memory of a handshake.
        let finished = Box::pin(timeout(HANDSHAKE_TIMEOUT, self.handshake(stream, peer, options))).await;
        finished
            .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "the TLS handshake timed out"))?
            .map(AcceptedStream::Stream)
    }

    async fn handshake(&self, stream: Stream, peer: SocketAddr, options: AcceptOptions) -> io::Result<Stream> {
        let _permits = self.0.limit.acquire(peer.ip()).await?;
        let configs = self.configs();
        let mut config =
            if options.identifies_nodes { configs.server_for_nodes.clone() } else { configs.server.clone() };
        config.alpn_protocols = options.alpn.iter().map(|protocol| protocol.to_vec()).collect();
        let connection = ServerConnection::new(Arc::new(config)).map_err(|error| explain(&error))?;
        handshake(stream, connection.into(), Some(self.node_name())).await
    }

    /// Reads the files now. After an error the last good ones stay in use. Open connections are not affected.
    pub fn reload(&self) -> Result<(), TlsError> {
        let Some(files) = &self.0.files else { return Ok(()) };
        let contents = FileContents::read(files)?;
        if contents != self.0.configs.lock().source {
            let configs = NodeConfigs::new(contents, self.node_name())?;
            info!(fingerprint = %configs.fingerprint, "loaded the changed TLS files");
            *self.0.configs.lock() = Arc::new(configs);
        }
        Ok(())
    }

    /// Only handshakes use the files, so they look for changes, and no task has to.
    fn configs(&self) -> Arc<NodeConfigs> {
        if let Some(mut check) = self.0.last_check.try_lock()
            && check.at.elapsed() >= RELOAD_INTERVAL
        {
            let failure = self.reload().err().map(|error| error.to_string());
            if let Some(error) = &failure
                && failure != check.failure
            {
                warn!(%error, "the changed TLS files cannot be used, so the previous ones stay in use");
            }
            *check = LastCheck { at: Instant::now(), failure };
        }
        self.0.configs.lock().clone()
    }
}

impl PartialEq for NodeTls {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for NodeTls {}

impl fmt::Debug for NodeTls {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let NodeTlsState { mode, node_name, files, .. } = &*self.0;
        formatter
            .debug_struct("NodeTls")
            .field("mode", mode)
            .field("node_name", node_name)
            .field("files", files)
            .finish_non_exhaustive()
    }
}

/// Replies to the first request of a remoting connection with NO_PERMISSION and [`TLS_REQUIRED`], and closes it. It takes
/// 10 s at most.
pub async fn reject_plain_remoting(stream: Stream) {
    let mut stream = FramedStream::new(stream, FrameTimeouts::FROM_CLIENTS);
    stream.reader.set_authenticated(false);
    let reject = async {
        let request = stream.reader.next().await.ok()?;
        stream.writer.write(&request.error(response::NO_PERMISSION, TLS_REQUIRED)).await.ok()
    };
    let _ = timeout(HANDSHAKE_TIMEOUT, reject).await;
}
