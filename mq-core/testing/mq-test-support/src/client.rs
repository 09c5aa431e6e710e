//! One connection that sends and reads frames for a test. It panics where a test cannot go on.

use std::io;
use std::net::SocketAddr;

use bytes::BytesMut;
use mq_net::{Connector, FrameReader, FrameTimeouts, FrameWriter, FramedStream, ReadError, Stream};
use mq_protocol::command::{Command, Language};
use mq_protocol::frame::HeaderFormat;
use tokio::time::timeout;

use crate::TIMEOUT;

/// Matches responses by their opaque, and keeps the other frames until a test asks for them. It also serves as the
/// accepting side of a scripted server.
pub struct FrameClient {
    /// The header format of the requests.
    pub format: HeaderFormat,
    /// The language that the requests name.
    pub language: Language,
    address: SocketAddr,
    reader: FrameReader,
    /// `None` after [`Self::close`].
    writer: Option<FrameWriter>,
    opaque: i32,
    unclaimed: Vec<Command>,
}

impl FrameClient {
    pub async fn connect(address: SocketAddr) -> Self {
        Self::new(Connector::default().connect(address).await.expect("the server listens"))
    }

    pub fn new(stream: impl Into<Stream>) -> Self {
        let stream: Stream = stream.into();
        let address = stream.local_addr().expect("a connection has an address");
        let FramedStream { reader, writer } = FramedStream::new(stream, FrameTimeouts::FROM_SERVERS);
        Self {
            format: HeaderFormat::Json,
            language: Language::JAVA,
            address,
            reader,
            writer: Some(writer),
            opaque: 0,
            unclaimed: Vec::new(),
        }
    }

    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Closes the sending side. Frames of the peer can still be read.
    pub fn close(&mut self) {
        self.writer = None;
    }

    /// Writes bytes, which need not be a valid frame.
    pub async fn write(&mut self, bytes: &[u8]) {
        self.try_write(bytes).await.expect("the connection is open");
    }

    pub async fn try_write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let writer = self.writer.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        timeout(TIMEOUT, writer.write_all(bytes)).await.expect("the peer reads in time")
    }

    /// Gives the request the next opaque, and returns that with the encoded frame.
    pub fn frame(&mut self, request: Command) -> (i32, BytesMut) {
        self.opaque += 1;
        (self.opaque, encode(&Command { opaque: self.opaque, format: self.format, language: self.language, ..request }))
    }

    /// Sends a request without waiting for its response, and returns its opaque.
    pub async fn post(&mut self, request: Command) -> i32 {
        let (opaque, bytes) = self.frame(request);
        self.write(&bytes).await;
        opaque
    }

    /// Sends a request, and returns its response whatever the code is.
    pub async fn call(&mut self, request: Command) -> Command {
        let opaque = self.post(request).await;
        self.response(opaque).await
    }

    /// Waits for the response with this opaque.
    pub async fn response(&mut self, opaque: i32) -> Command {
        self.find(|frame| frame.is_response() && frame.opaque == opaque).await
    }

    /// Returns true if this response arrived while another frame was awaited.
    pub fn has_response(&self, opaque: i32) -> bool {
        self.unclaimed.iter().any(|frame| frame.is_response() && frame.opaque == opaque)
    }

    /// Waits for a request of the peer with this code.
    pub async fn request(&mut self, code: i32) -> Command {
        self.find(|frame| !frame.is_response() && frame.code == code).await
    }

    /// Returns a request of the peer that arrived while another frame was awaited.
    pub fn take_request(&mut self, code: i32) -> Option<Command> {
        self.take(|frame| !frame.is_response() && frame.code == code)
    }

    /// Sends the response to a request of the peer.
    pub async fn respond(&mut self, response: Command) {
        self.write(&encode(&response)).await;
    }

    /// Reads the next frame from the socket. Returns `None` if the peer has closed the connection.
    pub async fn read(&mut self) -> Option<Command> {
        match timeout(TIMEOUT, self.reader.next()).await.expect("the peer sends a frame in time") {
            Ok(frame) => Some(frame),
            Err(ReadError::Closed | ReadError::Io(_)) => None,
            Err(error) => panic!("{error}"),
        }
    }

    fn take(&mut self, is_wanted: impl Fn(&Command) -> bool) -> Option<Command> {
        let position = self.unclaimed.iter().position(is_wanted)?;
        Some(self.unclaimed.remove(position))
    }

    async fn find(&mut self, is_wanted: impl Fn(&Command) -> bool) -> Command {
        if let Some(frame) = self.take(&is_wanted) {
            return frame;
        }
        loop {
            let frame = self.read().await.expect("the connection is open");
            if is_wanted(&frame) {
                return frame;
            }
            self.unclaimed.push(frame);
        }
    }
}

fn encode(command: &Command) -> BytesMut {
    let mut bytes = BytesMut::new();
    command.encode(&mut bytes);
    bytes
}
