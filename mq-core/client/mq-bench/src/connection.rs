//! A raw pipelined connection: bytes out, whole frames in.

use std::io;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use mq_client::{Credentials, SecurityOptions};
use mq_net::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::frames::{MAX_FRAME, ResponseFrame};

const BUFFER_BYTES: usize = 1 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct Connection {
    stream: Stream,
    credentials: Option<Credentials>,
    buffer: Vec<u8>,
    start: usize,
    end: usize,
}

impl Connection {
    /// Connects with TLS if `security` has it. The caller signs the requests.
    pub(crate) async fn open(address: &str, security: &SecurityOptions) -> Result<Self> {
        let connector = security.connector(address)?.timeout(CONNECT_TIMEOUT);
        let stream = connector.connect(address).await;
        let stream = stream.with_context(|| format!("cannot connect to {address}"))?;
        Ok(Self { stream, credentials: security.signer().cloned(), buffer: vec![0; BUFFER_BYTES], start: 0, end: 0 })
    }

    pub(crate) fn credentials(&self) -> Option<&Credentials> {
        self.credentials.as_ref()
    }

    /// A handle for a thread that writes. The socket is non-blocking, so that thread has to wait by itself.
    pub(crate) fn clone_writer(&self) -> Result<impl io::Write + Send + use<>> {
        self.stream.clone_writer().context("no descriptor is left")
    }

    pub(crate) async fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.stream.write_all(bytes).await.context("the server closed the connection")
    }

    /// Waits for at least one whole frame and hands over all that are there. It can be cancelled without losing bytes.
    pub(crate) async fn read_frames(&mut self, mut each: impl FnMut(ResponseFrame<'_>) -> Result<()>) -> Result<()> {
        let mut any = false;
        loop {
            while let Some(length) = self.whole_frame()? {
                let frame = self.start + 4..self.start + 4 + length;
                self.start = frame.end;
                each(ResponseFrame::parse(&self.buffer[frame])?)?;
                any = true;
            }
            if any {
                return Ok(());
            }
            self.read().await?;
        }
    }

    /// The length of the frame at the front, if all of it is there.
    fn whole_frame(&mut self) -> Result<Option<usize>> {
        let Some((word, rest)) = self.buffer[self.start..self.end].split_first_chunk::<4>() else { return Ok(None) };
        let length = u32::from_be_bytes(*word) as usize;
        ensure!(length <= MAX_FRAME, "the server sent a frame of {length} bytes");
        let whole = rest.len() >= length;
        if !whole && self.buffer.len() < 4 + length {
            self.buffer.resize(4 + length, 0);
        }
        Ok(whole.then_some(length))
    }

    fn make_room(&mut self) {
        if self.start > 0 {
            self.buffer.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
        }
    }

    async fn read(&mut self) -> Result<()> {
        self.make_room();
        match self.stream.read(&mut self.buffer[self.end..]).await.context("the connection broke")? {
            0 => bail!("the server closed the connection"),
            bytes => self.end += bytes,
        }
        Ok(())
    }
}
