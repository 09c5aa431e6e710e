//! A client with one request at a time, for calls between servers. `mq-client` has the one that pipelines requests.

use std::io;
use std::time::Duration;

use mq_protocol::codes::response;
use mq_protocol::command::Command;
use mq_protocol::rejections;
use tokio::time::timeout;

use crate::connector::{Connector, ServerAddress};
use crate::framed::FramedStream;
use crate::reader::{FrameTimeouts, ReadError};
use crate::stream::PeerIdentity;

#[derive(Debug, thiserror::Error)]
pub enum RpcError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the request timed out")]
    Timeout,
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("{}: rejected with code {code}: {remark}", rejections::meaning(*.code))]
    Rejected { code: i32, remark: String },
}

impl From<RpcError> for io::Error {
    fn from(error: RpcError) -> Self {
        match error {
            RpcError::Io(error) => error,
            RpcError::Timeout => Self::new(io::ErrorKind::TimedOut, error),
            RpcError::Read(_) | RpcError::Rejected { .. } => Self::other(error),
        }
    }
}

/// One connection to a server. It numbers its requests, so a late response is never taken for that of a later request.
/// It does not reconnect.
pub struct RpcClient {
    stream: FramedStream,
    /// The number of the last request.
    opaque: i32,
    timeout: Option<Duration>,
    peer: PeerIdentity,
    is_loopback: bool,
}

impl RpcClient {
    /// Its requests have no timeout, unless [`with_timeout`](Self::with_timeout) sets one.
    pub async fn connect(connector: &Connector, address: impl ServerAddress) -> io::Result<Self> {
        let stream = connector.connect(address).await?;
        // Only a connection to a loopback address comes from one.
        let is_loopback = stream.local_addr()?.ip().to_canonical().is_loopback();
        let peer = stream.peer_identity();
        let stream = FramedStream::new(stream, FrameTimeouts::FROM_SERVERS);
        Ok(Self { stream, opaque: 0, timeout: None, peer, is_loopback })
    }

    #[must_use]
    pub fn peer_identity(&self) -> PeerIdentity {
        self.peer
    }

    /// Returns true if the connection uses TLS or loopback, so that it may carry secrets.
    #[must_use]
    pub fn is_private(&self) -> bool {
        self.peer.is_tls || self.is_loopback
    }

    /// Limits the time of each [`call`](Self::call) and [`exchange`](Self::exchange).
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }

    /// Sends a request, and returns its response if that is a success.
    pub async fn call(&mut self, request: Command) -> Result<Command, RpcError> {
        let response = self.exchange(request).await?;
        match response.code {
            response::SUCCESS => Ok(response),
            code => Err(RpcError::Rejected { code, remark: response.remark.unwrap_or_default().to_string() }),
        }
    }

    /// Sends a request, and returns its response whatever the code is.
    pub async fn exchange(&mut self, request: Command) -> Result<Command, RpcError> {
        let limit = self.timeout;
        let exchange = async {
            self.send(request).await?;
            self.receive().await
        };
        match limit {
            Some(limit) => timeout(limit, exchange).await.map_err(|_| RpcError::Timeout)?,
            None => exchange.await,
        }
    }

    /// Writes a request. Cancelling the write may leave half a frame, which makes the connection useless.
    pub async fn send(&mut self, request: Command) -> Result<(), RpcError> {
        self.opaque = self.opaque.wrapping_add(1);
        Ok(self.stream.writer.write(&Command { opaque: self.opaque, ..request }).await?)
    }

    /// Waits for the response to the last request, and ignores other frames. The connection stays usable if this is
    /// cancelled.
    pub async fn receive(&mut self) -> Result<Command, RpcError> {
        Ok(self.stream.reader.response(self.opaque).await?)
    }

    /// Completes when the connection ends. Ignores everything that the server sends.
    pub async fn closed(&mut self) -> ReadError {
        loop {
            if let Err(end) = self.stream.reader.next().await {
                return end;
            }
        }
    }
}
