//! A client's connection, independent of what serves it. In a replica group it passes between a local and a forwarding session
//! when the master changes, and the client notices nothing.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::BytesMut;
use mq_auth::Principal;
use mq_net::{FrameTimeouts, FramedStream, Stream};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::frame;

use super::authentication::ClientAuthentication;
use crate::peers::connection::{Connection, ConnectionId};

/// Limit of cached requests of one connection: a heartbeat, and the groups that the client has left since.
const MAX_CACHED_REQUESTS: usize = 64;

pub(super) struct AcceptedClientStream {
    pub(super) stream: FramedStream,
    pub(super) address: SocketAddr,
    pub(super) authentication: ClientAuthentication,
    /// Requests that were read and have no response yet. They come before those in the stream.
    pub(super) pending_requests: VecDeque<Command>,
    pub(super) cached_heartbeat: CachedHeartbeat,
}

impl AcceptedClientStream {
    pub(super) fn new(
        socket: Stream,
        address: SocketAddr,
        authentication: ClientAuthentication,
        max_idle: Duration,
    ) -> Self {
        let mut stream = FramedStream::new(socket, FrameTimeouts::FROM_CLIENTS.at_most(max_idle));
        stream.reader.set_authenticated(authentication.deadline().is_none());
        Self {
            stream,
            address,
            authentication,
            pending_requests: VecDeque::new(),
            cached_heartbeat: CachedHeartbeat::default(),
        }
    }

    /// Returns a new handle for the service. Unless the client is a node, it is anonymous until its first signed request.
    pub(super) fn new_connection(&self) -> Connection {
        let connection = Connection::new(ConnectionId::next(), self.address);
        if self.authentication.is_node {
            connection.bind(Principal::Node, None);
        }
        connection
    }
}

/// A client's last heartbeat and its later unregistrations. A new master gets them at once, because the next heartbeat
/// may be 30 s away.
#[derive(Default)]
pub(super) struct CachedHeartbeat(Vec<Command>);

impl CachedHeartbeat {
    pub(super) fn note(&mut self, request: &Command) {
        match request.code {
            request::HEART_BEAT => self.0 = vec![detached(request).oneway()],
            request::UNREGISTER_CLIENT if (1..MAX_CACHED_REQUESTS).contains(&self.0.len()) => {
                self.0.push(detached(request).oneway())
            }
            request::UNREGISTER_CLIENT => self.0.clear(),
            _ => {}
        }
    }

    /// Returns the cached requests as one-way requests.
    pub(super) fn requests(&self) -> &[Command] {
        &self.0
    }
}

/// Returns a copy that does not keep the request's receive buffer in memory.
pub(super) fn detached(request: &Command) -> Command {
    let mut bytes = BytesMut::new();
    request.encode(&mut bytes);
    let frame = frame::split(&mut bytes, usize::MAX).ok().flatten();
    frame.and_then(|frame| Command::decode(frame).ok()).unwrap_or_else(|| request.clone())
}
