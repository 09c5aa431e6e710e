//! The frame client for code without a runtime, such as load threads and tests of real processes. It returns errors,
//! because its server may be killed at any time.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use mq_net::{Connector, Stream};
use mq_protocol::command::Command;
use mq_protocol::frame::{self, MAX_FRAME_BYTES};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::{Builder, Runtime};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const READ_CHUNK: usize = 64 * 1024;

enum Transport {
    Plain(TcpStream),
    /// mq-net's TLS needs a runtime. This one runs only during a read or a write.
    Connected {
        stream: Box<Stream>,
        runtime: Box<Runtime>,
    },
}

impl Transport {
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Plain(stream) => stream.write_all(bytes),
            Self::Connected { stream, runtime } => runtime.block_on(stream.write_all(bytes)),
        }
    }

    fn read(&mut self, buffer: &mut [u8], timeout: Duration) -> io::Result<usize> {
        match self {
            Self::Plain(stream) => stream.set_read_timeout(Some(timeout)).and_then(|()| stream.read(buffer)),
            Self::Connected { stream, runtime } => {
                runtime.block_on(async { tokio::time::timeout(timeout, stream.read(buffer)).await })?
            }
        }
    }
}

type Signer = Box<dyn Fn(&mut Command) + Send + Sync>;

/// It shares no code with mq-client, so that it can check it.
pub struct BlockingFrameClient {
    stream: Transport,
    signer: Option<Signer>,
    input: BytesMut,
    output: BytesMut,
    next_opaque: i32,
}

impl BlockingFrameClient {
    pub fn connect(address: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?;
        stream.set_nodelay(true)?;
        Ok(Self::new(Transport::Plain(stream)))
    }

    /// Connects with TLS if `connector` has it. Such a client cannot be used inside of a runtime.
    pub fn connect_with(connector: Connector, address: SocketAddr) -> io::Result<Self> {
        let runtime = Box::new(Builder::new_current_thread().enable_all().build()?);
        let stream = Box::new(runtime.block_on(connector.timeout(CONNECT_TIMEOUT).connect(address))?);
        Ok(Self::new(Transport::Connected { stream, runtime }))
    }

    fn new(stream: Transport) -> Self {
        Self { stream, signer: None, input: BytesMut::new(), output: BytesMut::new(), next_opaque: 1 }
    }

    /// Passes every request to `sign` before it is written.
    pub fn sign_with(&mut self, sign: impl Fn(&mut Command) + Send + Sync + 'static) {
        self.signer = Some(Box::new(sign));
    }

    /// Appends a request to the buffer, which [`BlockingFrameClient::flush`] sends. Returns the opaque of its response.
    pub fn write(&mut self, mut command: Command) -> i32 {
        command.opaque = self.next_opaque;
        self.next_opaque += 1;
        if let Some(sign) = &self.signer {
            sign(&mut command);
        }
        command.encode(&mut self.output);
        command.opaque
    }

    pub fn flush(&mut self) -> io::Result<()> {
        self.stream.write_all(&self.output)?;
        self.output.clear();
        Ok(())
    }

    /// Returns the next frame: a response, or a request of the broker. `None` if there is none in time.
    pub fn receive(&mut self, timeout: Duration) -> io::Result<Option<Command>> {
        let deadline = Instant::now() + timeout;
        loop {
            let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
            if let Some(frame) = frame::split(&mut self.input, MAX_FRAME_BYTES).map_err(invalid)? {
                return Command::decode(frame).map(Some).map_err(invalid);
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(None);
            }
            let mut chunk = [0; READ_CHUNK];
            match self.stream.read(&mut chunk, left) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(bytes) => self.input.extend_from_slice(&chunk[..bytes]),
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Sends a request and waits for its response. Drops other frames that arrive in the meantime.
    pub fn call(&mut self, command: Command, timeout: Duration) -> io::Result<Command> {
        let opaque = self.write(command);
        self.flush()?;
        let deadline = Instant::now() + timeout;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            match self.receive(left)? {
                Some(response) if response.is_response() && response.opaque == opaque => return Ok(response),
                Some(_) => {}
                None => return Err(io::ErrorKind::TimedOut.into()),
            }
        }
    }
}
