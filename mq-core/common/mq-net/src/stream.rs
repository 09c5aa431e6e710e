//! An open connection, in plain text or with TLS, and its two sides.

use std::io::{self, IoSlice};
use std::net::{Shutdown, SocketAddr};
use std::os::fd::AsFd;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

use crate::protocol::Protocol;
#[cfg(feature = "tls")]
use crate::tls::{TlsReader, TlsWriter};

/// What the handshake has proved about the other end of a connection. The default is a peer in plain text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerIdentity {
    pub is_tls: bool,
    /// The peer has a certificate of the cluster's CA with the node name.
    pub is_node: bool,
}

/// A connection that carries bytes, in plain text or with TLS. It sends small writes without delay (TCP_NODELAY), and
/// no write needs a flush.
pub struct Stream {
    pub(crate) read: ReadHalf,
    pub(crate) write: WriteHalf,
    pub(crate) peer: PeerIdentity,
}

impl Stream {
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.write.socket().local_addr()
    }

    #[must_use]
    pub fn peer_identity(&self) -> PeerIdentity {
        self.peer
    }

    /// Waits for the client's first byte, and leaves it to be read. Fails if the connection ends before it.
    ///
    /// After a TLS handshake it returns the protocol inside, which is never [`Protocol::Tls`].
    pub async fn peek_protocol(&mut self) -> io::Result<Protocol> {
        match &mut self.read {
            ReadHalf::Plain(socket) => {
                let mut first = [0];
                match socket.peek(&mut first).await? {
                    0 => Err(io::ErrorKind::UnexpectedEof.into()),
                    _ => Ok(Protocol::from_first_byte(first[0])),
                }
            }
            #[cfg(feature = "tls")]
            ReadHalf::Tls(reader) => reader.peek_protocol().await,
        }
    }

    /// Returns both sides, for a task that reads and writes concurrently.
    pub fn split(&mut self) -> (impl AsyncRead + Send + Unpin, impl AsyncWrite + Send + Unpin) {
        (&mut self.read, &mut self.write)
    }

    /// Returns a second handle, for a thread outside the runtime. Its writes fail with [`io::ErrorKind::WouldBlock`]
    /// while the socket is full. It works while the stream exists and its runtime runs.
    pub fn clone_writer(&self) -> io::Result<Box<dyn io::Write + Send>> {
        match &self.write {
            WriteHalf::Plain(_) => {
                Ok(Box::new(std::net::TcpStream::from(self.write.socket().as_fd().try_clone_to_owned()?)))
            }
            #[cfg(feature = "tls")]
            WriteHalf::Tls(writer) => Ok(Box::new(writer.clone_for_thread())),
        }
    }
}

/// Ends the connection of a [`Stream`] from any thread. It keeps a file descriptor until it is dropped.
#[derive(Debug)]
pub struct StreamCloser(std::net::TcpStream);

impl StreamCloser {
    pub fn new(stream: &Stream) -> io::Result<Self> {
        Ok(Self(stream.write.socket().as_fd().try_clone_to_owned()?.into()))
    }

    /// Once this returns, the stream's writes fail.
    pub fn close(&self) {
        // It fails only if the connection has ended already.
        let _ = self.0.shutdown(Shutdown::Both);
    }
}

impl From<TcpStream> for Stream {
    fn from(socket: TcpStream) -> Self {
        // It fails only on a socket that is already broken, which the first read reports.
        let _ = socket.set_nodelay(true);
        let (read, write) = socket.into_split();
        Self { read: ReadHalf::Plain(read), write: WriteHalf::Plain(write), peer: PeerIdentity::default() }
    }
}

impl std::fmt::Debug for Stream {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Stream").field("socket", self.write.socket()).field("peer", &self.peer).finish()
    }
}

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.read).poll_read(context, into)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.write).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.write).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.write).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.write).poll_shutdown(context)
    }
}

pub(crate) enum ReadHalf {
    Plain(OwnedReadHalf),
    #[cfg(feature = "tls")]
    Tls(Box<TlsReader>),
}

impl ReadHalf {
    pub(crate) async fn readable(&self) -> io::Result<()> {
        match self {
            Self::Plain(socket) => socket.readable().await,
            #[cfg(feature = "tls")]
            Self::Tls(reader) => reader.readable().await,
        }
    }

    /// Reads available data into the free part of `bytes`. `None`: there is none now. `Some(0)`: the peer closed the
    /// connection.
    pub(crate) fn read_now(&mut self, bytes: &mut BytesMut) -> io::Result<Option<usize>> {
        let mut context = Context::from_waker(Waker::noop());
        // Not `try_read_buf`: after that the socket still counts as readable, which causes another read without data.
        match pin!(self.read_buf(bytes)).poll(&mut context) {
            Poll::Pending => Ok(None),
            Poll::Ready(read) => read.map(Some),
        }
    }
}

impl AsyncRead for ReadHalf {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_read(context, into),
            #[cfg(feature = "tls")]
            Self::Tls(reader) => reader.poll_read(context, into),
        }
    }
}

/// Dropping it tells the peer that nothing more will come.
pub(crate) enum WriteHalf {
    Plain(OwnedWriteHalf),
    #[cfg(feature = "tls")]
    Tls(TlsWriter),
}

impl WriteHalf {
    fn socket(&self) -> &TcpStream {
        match self {
            Self::Plain(socket) => socket.as_ref(),
            #[cfg(feature = "tls")]
            Self::Tls(writer) => writer.socket(),
        }
    }

    pub(crate) async fn writable(&self) -> io::Result<()> {
        self.socket().writable().await
    }

    /// Writes as much as the socket accepts at once. `None`: it is full.
    pub(crate) fn write_now(&self, slices: &[IoSlice<'_>]) -> io::Result<Option<usize>> {
        let written = match (self, slices) {
            (Self::Plain(socket), [slice]) => socket.try_write(slice),
            (Self::Plain(socket), slices) => socket.try_write_vectored(slices),
            #[cfg(feature = "tls")]
            (Self::Tls(writer), slices) => writer.try_write(slices),
        };
        match written {
            Ok(0) => Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => Ok(Some(written)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error),
        }
    }
}

impl AsyncWrite for WriteHalf {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_write(context, bytes),
            #[cfg(feature = "tls")]
            Self::Tls(writer) => writer.poll_write(context, &[IoSlice::new(bytes)]),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_write_vectored(context, slices),
            #[cfg(feature = "tls")]
            Self::Tls(writer) => writer.poll_write(context, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_flush(context),
            #[cfg(feature = "tls")]
            Self::Tls(writer) => writer.poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_shutdown(context),
            #[cfg(feature = "tls")]
            Self::Tls(writer) => writer.poll_shutdown(context),
        }
    }
}
