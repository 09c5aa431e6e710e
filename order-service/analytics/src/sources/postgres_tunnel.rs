//! Carries one replication connection to PostgreSQL over TLS. The replication client connects to a private Unix socket.
//! The TLS is that of sqlx, so a URL means the same here as for queries. After the request for TLS, the tunnel only
//! copies bytes.

use std::fs::Permissions;
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use sqlx_core::Error;
use sqlx_core::net::tls::{self, CertificateInput, TlsConfig};
use sqlx_core::net::{Socket, SocketHost, SocketIntoBox, WithSocket, connect_tcp};
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, copy_bidirectional};
use tokio::net::UnixListener;
use tokio::time::timeout;
use tracing::debug;

use super::server::{DatabaseUrlParts, TlsMode, TlsSettings};

/// PostgreSQL's `SSLRequest`: its length, and the code 1234.5679.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];
/// The client connects at once, unless the feed was stopped before.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(60);

/// Connects to the server, and returns the directory of the socket. The tunnel ends with its only connection.
pub(super) async fn open(server: &DatabaseUrlParts, port: u16) -> Result<String, Error> {
    let host = server.tls.server_name.clone().unwrap_or_else(|| server.host.clone());
    let upgrade = TlsUpgrade { host, settings: server.tls.clone() };
    let upstream = ServerStream(connect_tcp(SocketHost::Str(&server.host), port, upgrade).await??);
    // Other users must not connect, because the client certificate may be all that the server asks for.
    let directory = tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir()?;
    let listener = UnixListener::bind(directory.path().join(format!(".s.PGSQL.{port}")))?;
    let path = directory.path().display().to_string();
    mq_process::spawn(async move {
        if let Err(error) = proxy(listener, directory, upstream).await {
            debug!(%error, "the TLS tunnel to PostgreSQL ended");
        }
    });
    Ok(path)
}

async fn proxy(listener: UnixListener, directory: TempDir, mut upstream: ServerStream) -> io::Result<()> {
    let (mut client, _) = timeout(ACCEPT_TIMEOUT, listener.accept()).await??;
    drop((listener, directory));
    copy_bidirectional(&mut client, &mut upstream).await.map(drop)
}

struct TlsUpgrade {
    host: String,
    settings: TlsSettings,
}

impl WithSocket for TlsUpgrade {
    type Output = Result<Box<dyn Socket>, Error>;

    async fn with_socket<S: Socket>(self, mut socket: S) -> Self::Output {
        let TlsSettings { mode, root_certificate, client_certificate, client_key, .. } = self.settings;
        socket.write(&SSL_REQUEST).await?;
        let mut response = [0_u8];
        socket.read(&mut &mut response[..]).await?;
        match response[0] {
            b'S' => {}
            b'N' if mode == TlsMode::Preferred => return Ok(Box::new(socket)),
            _ => return Err(Error::Tls("the server did not accept the request for TLS".into())),
        }
        let root_certificate = root_certificate.map(CertificateInput::from);
        let client_certificate = client_certificate.map(CertificateInput::from);
        let client_key = client_key.map(CertificateInput::from);
        let config = TlsConfig {
            accept_invalid_certs: mode < TlsMode::VerifyIdentity,
            accept_invalid_hostnames: mode < TlsMode::VerifyIdentity,
            root_cert_path: root_certificate.as_ref(),
            client_cert_path: client_certificate.as_ref(),
            client_key_path: client_key.as_ref(),
        };
        let connector = tls::connector(config).await?;
        tls::handshake(socket, &self.host, &connector, SocketIntoBox).await
    }
}

/// A socket of sqlx as a stream of tokio.
struct ServerStream(Box<dyn Socket>);

impl AsyncRead for ServerStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            let read = self.0.try_read(&mut buffer.initialize_unfilled());
            match read {
                Err(error) if error.kind() == ErrorKind::WouldBlock => ready!(self.0.poll_read_ready(cx))?,
                read => return Poll::Ready(read.map(|length| buffer.advance(length))),
            }
        }
    }
}

impl AsyncWrite for ServerStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            match self.0.try_write(bytes) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => ready!(self.0.poll_write_ready(cx))?,
                written => return Poll::Ready(written),
            }
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.poll_shutdown(cx)
    }
}
