//! The start of a connection to a broker's client port, which probes, remoting and HTTP/2 share, with or without TLS.

use std::io;
use std::net::SocketAddr;

use crate::{
    AcceptOptions, AcceptedStream, NodeTls, ProbeResponder, Protocol, Readiness, Stream, reject_plain_remoting,
};

/// Completes the TLS handshake if the peer begins one, and returns the stream with the protocol inside it. The caller
/// limits the time.
///
/// Returns `None` after it has responded to a probe, which may be in plain text in every mode, or has rejected remoting
/// in plain text. Only HTTP/2 can be [`AcceptedStream::TlsRequired`], because its handler rejects it in its own protocol.
pub async fn accept_client(
    stream: Stream,
    peer: SocketAddr,
    tls: Option<&NodeTls>,
    probes: &ProbeResponder,
    readiness: impl FnOnce() -> Readiness,
) -> io::Result<Option<(AcceptedStream, Protocol)>> {
    let mut accepted = match tls {
        Some(tls) => tls.accept(stream, peer, AcceptOptions::RPC).await?,
        None => AcceptedStream::Stream(stream),
    };
    let (AcceptedStream::Stream(stream) | AcceptedStream::TlsRequired(stream)) = &mut accepted;
    let protocol = stream.peek_protocol().await?;
    match (accepted, protocol) {
        (AcceptedStream::Stream(stream) | AcceptedStream::TlsRequired(stream), Protocol::Http1) => {
            probes.respond(stream, peer.ip(), readiness).await;
        }
        (AcceptedStream::TlsRequired(stream), Protocol::Remoting) => reject_plain_remoting(stream).await,
        other => return Ok(Some(other)),
    }
    Ok(None)
}
