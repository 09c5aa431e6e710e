//! The protocols that share a port, and the hook through which a remoting server passes on the connections of others.
//! The first byte of a connection tells the protocols apart.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use crate::stream::Stream;

/// The type of the record that begins a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;
/// The preface of HTTP/2 begins with `PRI`.
const HTTP2_PREFACE: u8 = b'P';
/// A probe begins with `GET`.
const HTTP1_GET: u8 = b'G';

/// What the client of a connection speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// RocketMQ's frames, or anything unknown, which the reader of frames rejects.
    Remoting,
    /// A `GET` of HTTP/1 in plain text, which only probes use.
    Http1,
    /// HTTP/2 in plain text.
    Http2,
    Tls,
}

impl Protocol {
    /// One byte decides. A frame begins with its length, and one that began like another protocol would be far above
    /// the limit.
    pub(crate) fn from_first_byte(byte: u8) -> Self {
        const { assert!(mq_protocol::frame::MAX_FRAME_BYTES < (TLS_HANDSHAKE as usize) << 24) };
        match byte {
            TLS_HANDSHAKE => Self::Tls,
            HTTP1_GET => Self::Http1,
            HTTP2_PREFACE => Self::Http2,
            _ => Self::Remoting,
        }
    }
}

type ConnectionFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Serves the connections of a remoting port that carry HTTP/2, or begin a TLS handshake that the server has left to
/// the handler. No byte of them has been read yet.
#[derive(Clone)]
pub struct Http2Handler(Arc<dyn Fn(Stream, SocketAddr) -> ConnectionFuture + Send + Sync>);

impl Http2Handler {
    /// `serve` gets each connection with the address of its peer.
    pub fn new<F>(serve: impl Fn(Stream, SocketAddr) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        Self(Arc::new(move |stream, peer| -> ConnectionFuture { Box::pin(serve(stream, peer)) }))
    }

    /// Serves a connection until it ends. Dropping the future closes it.
    pub fn serve(&self, stream: Stream, peer: SocketAddr) -> impl Future<Output = ()> + Send + use<> {
        (self.0)(stream, peer)
    }
}
