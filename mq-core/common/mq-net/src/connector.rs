//! Opens connections to servers.

use std::fmt::Display;
use std::io;
use std::time::Duration;

use tokio::net::{TcpStream, ToSocketAddrs};
use tokio::time::timeout;

use crate::framed::FramedStream;
use crate::reader::FrameTimeouts;
use crate::stream::Stream;
#[cfg(feature = "tls")]
use crate::tls::TlsConnector;

/// A server's address whose text is `host:port`. TLS verifies that host, so pass a name on without resolving it.
pub trait ServerAddress: ToSocketAddrs + Display {}

impl<T: ToSocketAddrs + Display> ServerAddress for T {}

/// The options of outgoing connections. The default uses plain text and has no timeout, for callers that limit a whole
/// operation.
#[derive(Clone, Debug, Default)]
pub struct Connector {
    timeout: Option<Duration>,
    #[cfg(feature = "tls")]
    tls: Option<TlsConnector>,
}

impl Connector {
    /// Connects with TLS only.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn with_tls(tls: TlsConnector) -> Self {
        Self { tls: Some(tls), ..Self::default() }
    }

    /// A connection that is not open after `timeout`, its handshake included, fails with [`io::ErrorKind::TimedOut`].
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Offers HTTP/2 in the TLS handshake (ALPN), as gRPC needs. It changes nothing in plain text.
    #[must_use]
    pub fn http2(self) -> Self {
        Self {
            timeout: self.timeout,
            #[cfg(feature = "tls")]
            tls: self.tls.map(TlsConnector::http2),
        }
    }

    pub async fn connect(&self, address: impl ServerAddress) -> io::Result<Stream> {
        let Some(limit) = self.timeout else { return self.open(address).await };
        let shown = round_timeout(limit);
        let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, format!("connecting timed out after {shown:?}"));
        timeout(limit, self.open(address)).await.map_err(timed_out)?
    }

    /// Opens a connection that carries the frames of the remoting protocol.
    pub async fn connect_framed(&self, address: impl ServerAddress) -> io::Result<FramedStream> {
        Ok(FramedStream::new(self.connect(address).await?, FrameTimeouts::FROM_SERVERS))
    }

    async fn open(&self, address: impl ServerAddress) -> io::Result<Stream> {
        let address = address.to_string();
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.tls {
            // Boxed, so that the caller's future does not keep the memory of a handshake.
            return Box::pin(tls.connect(address)).await;
        }
        connect_tcp(&address).await
    }
}

pub(crate) async fn connect_tcp(address: &str) -> io::Result<Stream> {
    TcpStream::connect(address).await.map(Stream::from)
}

/// Rounds a timeout for an error message, because the time that is left of a deadline has nine digits. From one second on it
/// rounds to tenths, and below to milliseconds.
#[must_use]
pub fn round_timeout(time: Duration) -> Duration {
    let unit_ms = if time < Duration::from_secs(1) { 1 } else { 100 };
    let rounded_ms = (time.as_micros() + unit_ms * 500) / (unit_ms * 1000) * unit_ms;
    Duration::from_millis(u64::try_from(rounded_ms).unwrap_or(u64::MAX))
}
