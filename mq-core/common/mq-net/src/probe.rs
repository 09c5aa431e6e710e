//! The probes on a server's client port: `GET /livez` and `GET /readyz` in plain HTTP/1.x, and their client. The server
//! decides what ready means.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::address_limit::AddressLimit;
use crate::connector::Connector;
use crate::stream::Stream;

/// The limit of a request's head, and of a response. The head of a kubelet's request has about 130 bytes.
const MAX_BYTES: usize = 2048;
/// The limit for a request and its response.
const TIMEOUT: Duration = Duration::from_secs(3);
/// A kubelet sends at most three kinds of probes at once, and a load balancer a few more.
const MAX_PER_ADDRESS: usize = 16;
const END_OF_HEAD: &str = "\r\n\r\n";

/// The error says why a server is not ready. Strangers read it, so it is a constant without names or addresses.
pub type Readiness = Result<(), &'static str>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probe {
    /// Succeeds while the process responds at all.
    Live,
    /// Succeeds while the server does its work.
    Ready,
}

impl Probe {
    fn path(self) -> &'static str {
        match self {
            Self::Live => "/livez",
            Self::Ready => "/readyz",
        }
    }

    /// Asks the server at `host:port`. The inner error is the sentence with which the server has rejected the probe.
    pub async fn send(self, address: &str) -> io::Result<Result<(), String>> {
        let request = format!("GET {} HTTP/1.0{END_OF_HEAD}", self.path());
        let mut response = Vec::new();
        let exchange = async {
            let mut stream = Connector::default().connect(address).await?;
            stream.write_all(request.as_bytes()).await?;
            stream.take(MAX_BYTES as u64).read_to_end(&mut response).await
        };
        timeout(TIMEOUT, exchange).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
        let response = String::from_utf8_lossy(&response);
        match (response.split(' ').nth(1), response.split_once(END_OF_HEAD)) {
            (Some("200"), Some(_)) => Ok(Ok(())),
            (Some("503"), Some((_, reason))) => Ok(Err(reason.trim().to_owned())),
            _ => Err(io::Error::other("it is not the client port of a broker or a name server")),
        }
    }
}

/// Responds to the probes of one server. Clones share the limit of connections.
#[derive(Clone, Debug)]
pub struct ProbeResponder(AddressLimit);

impl Default for ProbeResponder {
    fn default() -> Self {
        Self(AddressLimit::new(MAX_PER_ADDRESS))
    }
}

impl ProbeResponder {
    /// Responds to one request, and closes the connection. A peer that exceeds a limit gets no response.
    pub async fn respond(&self, mut stream: Stream, peer: IpAddr, readiness: impl FnOnce() -> Readiness) {
        let Some(_permit) = self.0.acquire(peer) else { return };
        let exchange = async {
            let head = read_head(&mut stream).await?;
            stream.write_all(response(&head, readiness).as_bytes()).await.ok()
        };
        let _ = timeout(TIMEOUT, exchange).await;
    }
}

/// Reads the whole head, because closing a socket with unread bytes would reset the connection.
async fn read_head(stream: &mut Stream) -> Option<Vec<u8>> {
    let mut head = Vec::with_capacity(MAX_BYTES);
    let mut limited = stream.take(MAX_BYTES as u64);
    while !head.windows(END_OF_HEAD.len()).any(|bytes| bytes == END_OF_HEAD.as_bytes()) {
        limited.read_buf(&mut head).await.ok().filter(|bytes| *bytes > 0)?;
    }
    Some(head)
}

fn response(head: &[u8], readiness: impl FnOnce() -> Readiness) -> String {
    let head = String::from_utf8_lossy(head);
    let path = head.strip_prefix("GET ").and_then(|rest| rest.split([' ', '?']).next());
    let (status, sentence) = if path == Some(Probe::Live.path()) {
        ("200 OK", "the server is alive")
    } else if path == Some(Probe::Ready.path()) {
        readiness().map_or_else(|reason| ("503 Service Unavailable", reason), |()| ("200 OK", "the server is ready"))
    } else {
        ("404 Not Found", "this port serves only GET /livez and GET /readyz over HTTP/1")
    };
    let length = sentence.len() + 1;
    let headers = format!("Content-Type: text/plain\r\nContent-Length: {length}\r\nConnection: close");
    format!("HTTP/1.1 {status}\r\n{headers}{END_OF_HEAD}{sentence}\n")
}
