//! A connection to a name server or another broker, with one request at a time.

use std::io;
use std::time::Duration;

use mq_net::{FramedStream, ReadError};
use mq_protocol::codes::response;
use mq_protocol::command::Command;
use mq_protocol::refusals;
use tokio::time::timeout;

/// Timeout for a server, which usually answers within milliseconds. It allows for a busy machine, and is long
/// because a name server removes a broker whose connection ends.
const PATIENCE: Duration = Duration::from_secs(20);

#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("no answer in time")]
    Late,
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("{}: refused with code {code}: {remark}", refusals::meaning(*.code))]
    Refused { code: i32, remark: String },
}

pub(crate) struct Caller {
    stream: FramedStream,
    opaque: i32,
}

impl Caller {
    pub(crate) async fn connect(address: &str) -> Result<Self, CallError> {
        let stream = timeout(PATIENCE, FramedStream::connect(address)).await.map_err(|_| CallError::Late)??;
        Ok(Self { stream, opaque: 0 })
    }

    /// Sends a request, and returns its answer if that is a success.
    pub(crate) async fn call(&mut self, mut request: Command) -> Result<Command, CallError> {
        self.opaque = self.opaque.wrapping_add(1);
        request.opaque = self.opaque;
        let answer = timeout(PATIENCE, self.stream.call(&request)).await.map_err(|_| CallError::Late)??;
        if answer.code == response::SUCCESS {
            return Ok(answer);
        }
        Err(CallError::Refused { code: answer.code, remark: answer.remark.unwrap_or_default().to_string() })
    }

    /// Completes when the connection ends. Ignores everything that the server sends.
    pub(crate) async fn ended(&mut self) -> ReadError {
        loop {
            if let Err(end) = self.stream.reader.next().await {
                return end;
            }
        }
    }
}
