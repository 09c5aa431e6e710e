//! A slave's connection to a master for one client, and the requests that are open on it.

use std::collections::HashMap;
use std::io;
use std::pin::Pin;
use std::time::Duration;

use mq_net::{Connector, FramedStream, ReadError, WriteQueue};
use mq_protocol::body::to_json;
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::group::ForwardedClientAnnouncement;
use tokio::time::Instant;

use crate::handle::RequestTarget;
use crate::remoting::client::{AcceptedClientStream, detached};
use crate::remoting::request_table;
use crate::service::Operation;

/// A lost packet of a new connection is sent again after a second. Another attempt is quicker once a network heals.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(900);

/// Returns true if the next master may get a request to which the last one has not responded.
pub(super) fn is_retryable(code: i32) -> bool {
    request_table::operation(code).is_some_and(Operation::is_retryable)
}

pub(super) struct UpstreamConnection {
    pub(super) target: RequestTarget,
    link: UpstreamState,
    pub(super) began: Instant,
    /// When the master last sent something.
    pub(super) last_seen: Instant,
    output: WriteQueue,
    /// Requests without a response, by their number, each with its arrival. Only those that may be repeated are
    /// complete.
    open: HashMap<i32, (Instant, Command)>,
}

enum UpstreamState {
    Connecting(Pin<Box<dyn Future<Output = io::Result<FramedStream>> + Send + Sync>>),
    Connected(Box<FramedStream>),
}

pub(super) enum UpstreamEvent {
    Nothing,
    /// Responses, and requests of the master.
    Frames(Vec<Command>),
    End,
}

impl UpstreamConnection {
    /// Begins to connect, if the target is another replica.
    pub(super) fn connect(target: &RequestTarget, client: &AcceptedClientStream, connector: Connector) -> Option<Self> {
        let RequestTarget::Master { epoch, address } = target.clone() else { return None };
        let mut output = WriteQueue::default();
        let announcement = to_json(&ForwardedClientAnnouncement {
            client: client.address,
            is_node: client.authentication.is_node,
            epoch,
        });
        output.push(&Command::request(request::FORWARDED_FOR).oneway().with_body(announcement));
        client.cached_heartbeat.requests().iter().for_each(|request| output.push(request));
        let connecting = async move { connector.timeout(CONNECT_TIMEOUT).connect_framed(address).await };
        let now = Instant::now();
        Some(Self {
            target: target.clone(),
            began: now,
            last_seen: now,
            link: UpstreamState::Connecting(Box::pin(connecting)),
            output,
            open: HashMap::new(),
        })
    }

    pub(super) fn is_connected(&self) -> bool {
        matches!(self.link, UpstreamState::Connected(_))
    }

    pub(super) fn open(&self) -> usize {
        self.open.len()
    }

    pub(super) fn unsent(&self) -> usize {
        self.output.bytes()
    }

    /// Returns when the oldest open request arrived that must not be repeated.
    pub(super) fn oldest_non_retryable(&self) -> Option<Instant> {
        self.open.values().filter(|(_, request)| !is_retryable(request.code)).map(|(since, _)| *since).min()
    }

    pub(super) fn send(&mut self, frame: &Command, since: Instant) {
        self.output.push(frame);
        if !frame.is_response() && !frame.is_oneway() {
            let bare = || Command { flag: frame.flag, language: frame.language, ..frame.response(frame.code) };
            self.open.insert(frame.opaque, (since, if is_retryable(frame.code) { detached(frame) } else { bare() }));
        }
    }

    /// Writes what waits, and completes when something has happened. Cancelling it loses nothing.
    pub(super) async fn exchange(&mut self, may_read: bool) -> UpstreamEvent {
        self.try_exchange(may_read).await.unwrap_or(UpstreamEvent::End)
    }

    async fn try_exchange(&mut self, may_read: bool) -> Result<UpstreamEvent, ReadError> {
        let stream = match &mut self.link {
            UpstreamState::Connected(stream) => stream,
            UpstreamState::Connecting(connecting) => {
                self.link = UpstreamState::Connected(Box::new(connecting.await?));
                return Ok(UpstreamEvent::Nothing);
            }
        };
        stream.writer.write_ready(&mut self.output)?;
        let first = tokio::select! {
            frame = stream.reader.next(), if may_read => frame?,
            ready = stream.writer.writable(), if !self.output.is_empty() => {
                return Ok(ready.map(|()| UpstreamEvent::Nothing)?);
            }
            () = std::future::pending() => return Ok(UpstreamEvent::Nothing),
        };
        self.last_seen = Instant::now();
        let mut frames = vec![first];
        while let Some(next) = stream.reader.take()? {
            frames.push(next);
        }
        for response in frames.iter().filter(|frame| frame.is_response()) {
            if self.open.remove(&response.opaque).is_none() {
                // The master has inverted it for `ErrorFormat::InvertedOpaque`.
                self.open.remove(&!response.opaque);
            }
        }
        Ok(UpstreamEvent::Frames(frames))
    }

    /// Returns the open requests with their arrivals, the oldest first.
    pub(super) fn into_open(self) -> impl Iterator<Item = (Instant, Command)> {
        let mut open: Vec<_> = self.open.into_values().collect();
        open.sort_by_key(|(since, request)| (*since, request.opaque));
        open.into_iter()
    }
}
