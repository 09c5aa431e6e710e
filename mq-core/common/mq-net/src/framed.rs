//! A connection that carries frames both ways.

use std::io;

use bytes::BytesMut;
use mq_protocol::command::Command;
use tokio::io::AsyncWriteExt;

use crate::budget::{MemoryBudgetShare, PROCESS};
use crate::connector::{Connector, ServerAddress};
use crate::output::WriteQueue;
use crate::reader::{FrameReader, FrameTimeouts, ReadError};
use crate::stream::{Stream, WriteHalf};

/// Reads and writes whole frames on a socket. Its two sides can belong to two tasks.
pub struct FramedStream {
    pub reader: FrameReader,
    pub writer: FrameWriter,
}

impl FramedStream {
    /// Opens a connection with the default [`Connector`].
    pub async fn connect(address: impl ServerAddress) -> io::Result<Self> {
        Connector::default().connect_framed(address).await
    }

    #[must_use]
    pub fn new(stream: impl Into<Stream>, time: FrameTimeouts) -> Self {
        let Stream { read, write, .. }: Stream = stream.into();
        Self { reader: FrameReader::new(read, time, MemoryBudgetShare::new(&PROCESS)), writer: FrameWriter(write) }
    }

    /// Sends a request and waits for its response. Ignores other frames of the server.
    pub async fn call(&mut self, request: &Command) -> Result<Command, ReadError> {
        self.writer.write(request).await?;
        self.reader.response(request.opaque).await
    }
}

/// The writing side of a connection.
pub struct FrameWriter(WriteHalf);

impl FrameWriter {
    pub async fn write(&mut self, command: &Command) -> io::Result<()> {
        let mut bytes = BytesMut::new();
        command.encode(&mut bytes);
        self.write_all(&bytes).await
    }

    /// Writes encoded frames.
    pub async fn write_all(&mut self, frames: &[u8]) -> io::Result<()> {
        self.0.write_all(frames).await
    }

    /// Completes when the socket can accept more data.
    pub async fn writable(&self) -> io::Result<()> {
        self.0.writable().await
    }

    /// Writes until everything is written or the socket is full.
    pub fn write_ready(&self, output: &mut WriteQueue) -> io::Result<()> {
        output.write_to(&self.0)
    }
}
