//! A proxy between a process and its broker or database, which fails once. It splits the broker's traffic into frames,
//! and only searches them for texts.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mq_test_support::{ChunkAction, ChunkSource, Proxy, Upstream};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProxyTarget {
    Broker,
    Database,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProxyFault {
    /// Closes the connection instead of forwarding the chunk.
    Disconnect,
    /// Forwards the chunk, and closes the connection before a response comes back.
    DropResponse,
    Repeat,
}

/// The action for the first chunk that contains all these texts, once its connection has carried the text `after`.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProxyFaultRule {
    pub(super) from: ChunkSource,
    pub(super) after: &'static str,
    pub(super) contains: &'static [&'static str],
    pub(super) action: ProxyFault,
}

impl fmt::Display for ProxyFaultRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {} of the {:?}'s", self.action, self.contains.join(" "), self.from)
    }
}

#[derive(Clone, Debug)]
pub(super) enum ProxiedServer {
    /// A broker or a name server. In a name server's responses, the first port is replaced by the second.
    Frames(SocketAddr, Option<(u16, u16)>),
    Postgres(PathBuf),
}

pub(super) struct FailingProxy {
    proxy: Proxy,
    has_failed: Arc<AtomicBool>,
}

impl FailingProxy {
    pub(super) fn start(server: ProxiedServer, rule: Option<ProxyFaultRule>) -> Self {
        let upstream = match &server {
            ProxiedServer::Frames(address, _) => Upstream::Tcp(*address),
            ProxiedServer::Postgres(socket) => Upstream::Unix(socket.clone()),
        };
        let has_failed = Arc::new(AtomicBool::new(false));
        let filter =
            FaultFilter { server, rule, has_failed: has_failed.clone(), is_armed: false, unsent: Default::default() };
        let proxy = Proxy::with_filter(upstream, move || {
            let mut filter = filter.clone();
            move |source, chunk: &mut Vec<u8>| filter.apply(source, chunk)
        });
        Self { proxy, has_failed }
    }

    pub(super) fn port(&self) -> u16 {
        self.proxy.address().port()
    }

    pub(super) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }
}

/// The state of one connection.
#[derive(Clone)]
struct FaultFilter {
    server: ProxiedServer,
    rule: Option<ProxyFaultRule>,
    /// All connections share this flag.
    has_failed: Arc<AtomicBool>,
    /// The rule's text `after` has passed.
    is_armed: bool,
    /// The bytes of an incomplete frame, for each source.
    unsent: [Vec<u8>; 2],
}

impl FaultFilter {
    fn apply(&mut self, source: ChunkSource, chunk: &mut Vec<u8>) -> ChunkAction {
        self.unsent[source as usize].append(chunk);
        let mut action = ChunkAction::Forward;
        while let Some(frame) = self.next_frame(source) {
            match self.action_for(source, &frame) {
                None => {}
                Some(ProxyFault::Disconnect) => return ChunkAction::ForwardAndClose,
                Some(ProxyFault::Repeat) => chunk.extend(&frame),
                Some(ProxyFault::DropResponse) => action = ChunkAction::ForwardAndLoseResponse,
            }
            chunk.extend(frame);
        }
        action
    }

    /// Takes one whole frame, or the available bytes of another protocol.
    fn next_frame(&mut self, source: ChunkSource) -> Option<Vec<u8>> {
        let unsent = &mut self.unsent[source as usize];
        let ProxiedServer::Frames(_, renamed) = self.server else {
            return (!unsent.is_empty()).then(|| std::mem::take(unsent));
        };
        let length = 4 + u32::from_be_bytes(*unsent.first_chunk()?) as usize;
        if unsent.len() < length {
            return None;
        }
        let mut frame: Vec<u8> = unsent.drain(..length).collect();
        if let Some((port, other)) = renamed.map(|(port, other)| (format!(":{port}"), format!(":{other}"))) {
            assert_eq!(port.len(), other.len(), "frames keep their length");
            while let Some(at) = position(&frame, &port) {
                frame[at..at + other.len()].copy_from_slice(other.as_bytes());
            }
        }
        Some(frame)
    }

    fn action_for(&mut self, from: ChunkSource, chunk: &[u8]) -> Option<ProxyFault> {
        let rule = self.rule.filter(|rule| rule.from == from)?;
        if self.is_armed || rule.after.is_empty() {
            let all = rule.contains.iter().all(|text| position(chunk, text).is_some());
            return (all && !self.has_failed.swap(true, Ordering::Relaxed)).then_some(rule.action);
        }
        self.is_armed = position(chunk, rule.after).is_some();
        None
    }
}

fn position(chunk: &[u8], text: &str) -> Option<usize> {
    chunk.windows(text.len()).position(|window| window == text.as_bytes())
}
