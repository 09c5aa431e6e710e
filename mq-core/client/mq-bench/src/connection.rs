//! A raw pipelined connection: bytes out, whole frames in.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use mq_client::{Credentials, SecurityOptions};
use mq_net::Stream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};

use crate::frames::{MAX_FRAME, ResponseFrame};

const BUFFER_BYTES: usize = 1 << 20;
const SMALL_BUFFER_BYTES: usize = 1 << 10;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Requests that [`Connection::fill`] has in flight.
const WINDOW: u64 = 2048;

pub struct Connection {
    stream: Stream,
    credentials: Option<Credentials>,
    buffer: Vec<u8>,
    start: usize,
    end: usize,
}

impl Connection {
    /// Connects in plain text.
    pub async fn open(address: &str) -> Result<Self> {
        Self::open_with(address, &SecurityOptions::default()).await
    }

    /// Connects with TLS if `security` has it. The caller signs the requests.
    pub async fn open_with(address: &str, security: &SecurityOptions) -> Result<Self> {
        Self::with_buffer(address, security, BUFFER_BYTES).await
    }

    /// Has a small buffer, for scenarios that open thousands of connections.
    pub async fn small(address: &str) -> Result<Self> {
        Self::with_buffer(address, &SecurityOptions::default(), SMALL_BUFFER_BYTES).await
    }

    async fn with_buffer(address: &str, security: &SecurityOptions, bytes: usize) -> Result<Self> {
        let connector = security.connector(address)?.timeout(CONNECT_TIMEOUT);
        let stream = connector.connect(address).await;
        let stream = stream.with_context(|| format!("cannot connect to {address}"))?;
        Ok(Self { stream, credentials: security.signer().cloned(), buffer: vec![0; bytes], start: 0, end: 0 })
    }

    pub(crate) fn credentials(&self) -> Option<&Credentials> {
        self.credentials.as_ref()
    }

    /// A handle for a thread that writes. The socket is non-blocking, so that thread has to wait by itself.
    pub(crate) fn clone_writer(&self) -> Result<impl io::Write + Send + use<>> {
        self.stream.clone_writer().context("no descriptor is left")
    }

    pub async fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.stream.write_all(bytes).await.context("the server closed the connection")
    }

    /// Waits for at least one whole frame and hands over all that are there. It can be cancelled without losing bytes.
    pub async fn read_frames(&mut self, mut each: impl FnMut(ResponseFrame<'_>) -> Result<()>) -> Result<()> {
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

    /// Sends `count` requests, a window at a time, and returns when the server has accepted each. `put` appends a request's
    /// frame; it gets the request's slot in the window and its number.
    pub async fn fill(&mut self, what: &str, count: u64, mut put: impl FnMut(&mut Vec<u8>, u32, u64)) -> Result<()> {
        let mut sent = 0;
        while sent < count {
            let window = WINDOW.min(count - sent);
            let (mut out, mut responses) = (Vec::new(), 0);
            (0..window).for_each(|slot| put(&mut out, slot as u32, sent + slot));
            self.write(&out).await?;
            while responses < window {
                self.read_frames(|response| {
                    ensure!(response.code == 0, "{what} is rejected: {}", response.error_text());
                    responses += 1;
                    Ok(())
                })
                .await?;
            }
            sent += window;
        }
        Ok(())
    }

    /// Writes what the socket takes of `out`, and hands over every whole frame that is there. Returns after `pause` at the
    /// latest if the socket is not ready.
    pub async fn exchange(
        &mut self,
        out: &mut Vec<u8>,
        pause: Duration,
        mut each: impl FnMut(ResponseFrame<'_>) -> Result<()>,
    ) -> Result<()> {
        self.make_room();
        let mut free = ReadBuf::new(&mut self.buffer[self.end..]);
        let mut stream = Pin::new(&mut self.stream);
        let progress = poll_fn(|context| {
            let written = if out.is_empty() { Poll::Pending } else { stream.as_mut().poll_write(context, &out[..]) };
            let read = stream.as_mut().poll_read(context, &mut free);
            if written.is_pending() && read.is_pending() { Poll::Pending } else { Poll::Ready((written, read)) }
        });
        let Ok((written, read)) = tokio::time::timeout(pause, progress).await else { return Ok(()) };
        if let Poll::Ready(written) = written {
            out.drain(..written.context("the server closed the connection")?);
        }
        if let Poll::Ready(read) = read {
            read.context("the connection broke")?;
            let bytes = free.filled().len();
            ensure!(bytes > 0, "the server closed the connection");
            self.end += bytes;
            while let Some(length) = self.whole_frame()? {
                let frame = self.start + 4..self.start + 4 + length;
                self.start = frame.end;
                each(ResponseFrame::parse(&self.buffer[frame])?)?;
            }
        }
        Ok(())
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
