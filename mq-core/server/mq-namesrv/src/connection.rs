//! One connection: reads requests and writes responses. Only a response that waits for the controller is overtaken by
//! later ones.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;

use bytes::BytesMut;
use mq_net::{
    AcceptOptions, AcceptedStream, FrameReader, FrameTimeouts, FramedStream, Protocol, ReadError, Stream,
    reject_plain_remoting,
};
use mq_protocol::codes::response;
use mq_protocol::command::Command;
use mq_protocol::frame::FrameError;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::access::Caller;
use crate::controller::ReadyOrDeferredResponse;
use crate::requests::{self, ClientConnectionState};
use crate::routes::ConnectionId;
use crate::server::NamesrvState;

/// Responses are written at this size, so that pipelined requests for large routes do not fill the memory.
const WRITE_AT_BYTES: usize = 256 * 1024;
/// Requests of one connection that wait for the controller. Each holds its frame in memory.
const MAX_WAITING: usize = 16;
/// The limit of a connection's frames until it has authenticated. Such frames take none of the memory that brokers need
/// for their registrations.
const MAX_ANONYMOUS_FRAME_BYTES: usize = 16 << 10;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectionError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the peer does not read its responses")]
    WriteTimeout,
    #[error("it has not authenticated, and sends a frame of more than {MAX_ANONYMOUS_FRAME_BYTES} bytes")]
    AnonymousFrameTooLarge,
    #[error("too many of its requests have failed to authenticate")]
    TooManyFailures,
}

/// Yields each request that has waited for the controller, with its response.
type PendingResponses = JoinSet<(Command, Command)>;

pub(crate) async fn serve(
    socket: Stream,
    address: SocketAddr,
    id: ConnectionId,
    state: &NamesrvState,
    shutdown: &CancellationToken,
) -> Result<(), ConnectionError> {
    let host = address.ip();
    // The connection has to authenticate for as long as it holds this permit.
    let mut anonymous = None;
    if state.access.is_enforcing() {
        let Some(permit) = state.unauthenticated.admit(host) else { return Ok(()) };
        anonymous = Some(permit);
    }
    let deadline = anonymous.as_ref().map_or_else(|| Instant::now() + state.idle_timeout, |permit| permit.deadline);
    let opening = shutdown.run_until_cancelled(timeout_at(deadline, Box::pin(open(socket, address, state))));
    let Some(Ok(opened)) = opening.await else { return Ok(()) };
    let Some((socket, protocol)) = opened? else { return Ok(()) };
    let is_node = socket.peer_identity().is_node;
    if protocol != Protocol::Remoting {
        if let Some(handler) = &state.http2 {
            shutdown.run_until_cancelled(handler.serve(socket, address)).await;
        }
        return Ok(());
    }
    let mut eviction = pin!(state.eviction.due(host));
    let mut stream = FramedStream::new(socket, FrameTimeouts::FROM_CLIENTS);
    let mut output = BytesMut::new();
    let mut peer = ClientConnectionState::new(id, Caller::new(host, is_node));
    let mut waiting = PendingResponses::new();
    anonymous.take_if(|_| is_node);
    loop {
        tokio::select! {
            // A request that has arrived is served before an eviction.
            biased;
            () = shutdown.cancelled() => return Ok(()),
            () = sleep_until(deadline), if anonymous.is_some() => return Ok(()),
            Some(done) = waiting.join_next() => {
                let (request, response) = done.map_err(io::Error::other)?;
                put_response(&request, &response, &mut output, state);
            }
            filled = timeout(state.idle_timeout, stream.reader.fill()) => match filled {
                // An idle connection is no fault: its client reconnects for the next request.
                Err(_) | Ok(Err(ReadError::Closed)) => return Ok(()),
                Ok(filled) => filled?,
            },
            () = &mut eviction, if peer.only_requests_routes => return Ok(()),
        }
        loop {
            let handled = handle_frames(&mut stream.reader, &mut output, &mut waiting, &mut peer, state);
            let written = timeout(state.idle_timeout, stream.writer.write_all(&output)).await;
            written.map_err(|_| ConnectionError::WriteTimeout)??;
            output.clear();
            if !handled.map_err(ReadError::from)? {
                break;
            }
        }
        anonymous.take_if(|_| !peer.caller.is_anonymous());
        if peer.caller.has_failed_too_often() {
            return Err(ConnectionError::TooManyFailures);
        }
        if anonymous.is_some() && stream.reader.unfinished_frame_bytes() > MAX_ANONYMOUS_FRAME_BYTES {
            return Err(ConnectionError::AnonymousFrameTooLarge);
        }
    }
}

/// Responds to a probe, or applies the TLS mode and finds the protocol. `None`: the connection has ended.
async fn open(mut socket: Stream, address: SocketAddr, state: &NamesrvState) -> io::Result<Option<(Stream, Protocol)>> {
    let Some(protocol) = first_byte(&mut socket, address, state).await else { return Ok(None) };
    if protocol == Protocol::Http1 {
        state.probes.respond(socket, address.ip(), || state.readiness()).await;
        return Ok(None);
    }
    let Some(tls) = &state.tls else { return Ok(Some((socket, protocol))) };
    // A handshake takes longer than an eviction waits, so it is not evicted.
    match (tls.accept(socket, address, AcceptOptions::RPC).await?, protocol) {
        (AcceptedStream::Stream(mut socket), Protocol::Tls) => {
            Ok(first_byte(&mut socket, address, state).await.map(|inner| (socket, inner)))
        }
        (AcceptedStream::TlsRequired(socket), Protocol::Remoting) => {
            reject_plain_remoting(socket).await;
            Ok(None)
        }
        // The handler of HTTP/2 applies the mode again, and rejects plain text in its own protocol.
        (AcceptedStream::Stream(socket) | AcceptedStream::TlsRequired(socket), _) => Ok(Some((socket, protocol))),
    }
}

/// Waits until the client speaks. `None`: it has left, or it is evicted.
async fn first_byte(socket: &mut Stream, address: SocketAddr, state: &NamesrvState) -> Option<Protocol> {
    tokio::select! {
        biased;
        peeked = socket.peek_protocol() => peeked.ok(),
        () = state.eviction.due(address.ip()) => None,
    }
}

/// Handles the frames that are complete. Returns true if `output` has to be written before it can continue.
fn handle_frames(
    input: &mut FrameReader,
    output: &mut BytesMut,
    waiting: &mut PendingResponses,
    peer: &mut ClientConnectionState,
    state: &NamesrvState,
) -> Result<bool, FrameError> {
    while !peer.caller.has_failed_too_often()
        && let Some(command) = input.take()?
    {
        if command.is_response() {
            continue;
        }
        match requests::handle(state, peer, &command) {
            ReadyOrDeferredResponse::Now(response) => put_response(&command, &response, output, state),
            ReadyOrDeferredResponse::Later(response) if waiting.len() < MAX_WAITING => {
                waiting.spawn(async move { (command, response.await) });
            }
            ReadyOrDeferredResponse::Later(_) => {
                let remark =
                    format!("{MAX_WAITING} requests of this connection wait for another server, which is the limit");
                put_response(&command, &command.error(response::SYSTEM_BUSY, remark), output, state);
            }
        }
        if output.len() >= WRITE_AT_BYTES {
            return Ok(true);
        }
    }
    Ok(false)
}

fn put_response(request: &Command, response: &Command, output: &mut BytesMut, state: &NamesrvState) {
    if !request.is_oneway() {
        response.encode(output);
    } else if response.code != response::SUCCESS {
        state.log_rejected_one_way(request, response);
    }
}
