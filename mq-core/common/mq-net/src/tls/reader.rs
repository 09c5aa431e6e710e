//! The reading side of a TLS connection, which also drives the handshake.

use std::io::{self, BufRead};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, ReadBuf};
use tokio::net::tcp::OwnedReadHalf;

use super::ALPN_HTTP2;
use super::error::explain;
use super::session::{Session, SessionState};
use crate::protocol::Protocol;

/// Limits of one read from the socket. rustls by itself would make a system call for every 4 KiB.
const MIN_READ_BYTES: usize = 4 << 10;
const MAX_READ_BYTES: usize = 64 << 10;

pub(crate) struct TlsReader {
    socket: OwnedReadHalf,
    session: Arc<Session>,
    /// What has arrived and rustls has not seen yet.
    ciphertext: BytesMut,
    /// The first byte of the next read.
    peeked: Option<u8>,
    /// The next read may have a result although the socket is not readable.
    has_buffered: bool,
    /// An error that follows the bytes of the last read.
    failure: Option<io::Error>,
}

impl TlsReader {
    pub(super) fn new(socket: OwnedReadHalf, session: Arc<Session>) -> Self {
        // The first data may arrive together with the end of the handshake.
        Self { socket, session, ciphertext: BytesMut::new(), peeked: None, has_buffered: true, failure: None }
    }

    pub(super) async fn handshake(&mut self) -> io::Result<()> {
        while self.continue_handshake()? {
            self.ciphertext.reserve(MIN_READ_BYTES);
            if self.socket.read_buf(&mut self.ciphertext).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    }

    /// Handles what has arrived, and sends the reply. Returns true if the handshake needs more from the peer.
    fn continue_handshake(&mut self) -> io::Result<bool> {
        let mut state = self.session.lock();
        while state.connection.is_handshaking() && !self.ciphertext.is_empty() {
            decrypt(&self.session, &mut state, &mut self.ciphertext)?;
        }
        self.session.send(&mut state)?;
        Ok(state.connection.is_handshaking())
    }

    pub(crate) async fn peek_protocol(&mut self) -> io::Result<Protocol> {
        if self.session.lock().connection.alpn_protocol() == Some(ALPN_HTTP2) {
            return Ok(Protocol::Http2);
        }
        let mut byte = [0];
        let mut first = ReadBuf::new(&mut byte);
        std::future::poll_fn(|context| self.poll_read(context, &mut first)).await?;
        self.peeked = first.filled().first().copied();
        match self.peeked.map(Protocol::from_first_byte) {
            None => Err(io::ErrorKind::UnexpectedEof.into()),
            Some(Protocol::Http2) => Ok(Protocol::Http2),
            Some(Protocol::Remoting | Protocol::Http1 | Protocol::Tls) => Ok(Protocol::Remoting),
        }
    }

    pub(crate) async fn readable(&self) -> io::Result<()> {
        if self.has_buffered { Ok(()) } else { self.socket.readable().await }
    }

    /// A peer that closes without close_notify ends the stream like one that sends it. Many clients do so, and every
    /// protocol above has its own framing, which finds a truncation.
    pub(crate) fn poll_read(&mut self, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if let Some(error) = self.failure.take() {
            return Poll::Ready(Err(error));
        }
        let room = into.remaining();
        let filled = self.poll_fill(context, into);
        self.has_buffered = filled.is_ready();
        if self.ciphertext.is_empty() {
            // An idle connection keeps no buffer.
            self.ciphertext = BytesMut::new();
        }
        if into.remaining() == room {
            return filled;
        }
        if let Poll::Ready(Err(error)) = filled {
            self.failure = Some(error);
        }
        Poll::Ready(Ok(()))
    }

    /// Reads until `into` is full or the stream ends. `Pending`: all whole records are in `into`, and the socket has no
    /// more.
    fn poll_fill(&mut self, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if into.remaining() > 0
            && let Some(byte) = self.peeked.take()
        {
            into.put_slice(&[byte]);
        }
        while self.take_buffered(into)? {
            ready!(self.socket.as_ref().poll_read_ready(context))?;
            self.ciphertext.reserve(into.remaining().clamp(MIN_READ_BYTES, MAX_READ_BYTES));
            if ready!(pin!(self.socket.read_buf(&mut self.ciphertext)).poll(context))? == 0 {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Moves what has arrived to `into`. Returns true if that has room left, and the stream has not ended.
    fn take_buffered(&mut self, into: &mut ReadBuf<'_>) -> io::Result<bool> {
        let mut state = self.session.lock();
        while into.remaining() > 0 {
            let taken = match state.connection.reader().into_first_chunk() {
                Ok([]) => break,
                Ok(plaintext) => {
                    let taken = plaintext.len().min(into.remaining());
                    into.put_slice(&plaintext[..taken]);
                    taken
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
                Err(error) => return Err(error),
            };
            if taken > 0 {
                state.connection.reader().consume(taken);
            } else if self.ciphertext.is_empty() {
                return Ok(true);
            } else {
                decrypt(&self.session, &mut state, &mut self.ciphertext)?;
            }
        }
        Ok(false)
    }
}

/// Passes the beginning of `ciphertext`, which is not empty, to rustls.
fn decrypt(session: &Session, state: &mut SessionState, ciphertext: &mut BytesMut) -> io::Result<()> {
    let taken = state.connection.read_tls(&mut &ciphertext[..])?;
    if taken == 0 {
        // rustls takes nothing after close_notify.
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    ciphertext.advance(taken);
    if let Err(error) = state.connection.process_new_packets() {
        // The alert tells the peer why.
        let _ = session.try_flush(state);
        return Err(explain(&error));
    }
    Ok(())
}
