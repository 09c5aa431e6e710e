//! The state that both sides of a TLS connection share, and the writing side.
//!
//! A write encrypts one batch and passes it to the socket in one call. If the socket does not take all of it, a task
//! sends the rest, and further writes wait. So callers never flush, and at most one batch is buffered.

use std::io::{self, IoSlice, Write};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rustls::Connection;
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::runtime::Handle;
use tokio::time::sleep;

/// Limit of the bytes that one write encrypts, and so of those that wait for a full socket.
const MAX_BATCH_BYTES: usize = 128 << 10;
/// The peer of a dropped connection has at least this time, and at most twice as much, to take the last batch.
const LINGER: Duration = Duration::from_secs(2);

pub(super) struct Session {
    socket: OwnedWriteHalf,
    state: Mutex<SessionState>,
    /// A write may come from a thread outside the runtime.
    runtime: Handle,
}

pub(super) struct SessionState {
    pub(super) connection: Connection,
    has_flush_task: bool,
    is_shut_down: bool,
}

impl Session {
    pub(super) fn new(socket: OwnedWriteHalf, mut connection: Connection) -> Arc<Self> {
        connection.set_buffer_limit(Some(MAX_BATCH_BYTES));
        let state = Mutex::new(SessionState { connection, has_flush_task: false, is_shut_down: false });
        Arc::new(Self { socket, state, runtime: Handle::current() })
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, SessionState> {
        self.state.lock()
    }

    /// Writes all buffered records. Fails with [`io::ErrorKind::WouldBlock`] if the socket is full.
    pub(super) fn try_flush(&self, state: &mut SessionState) -> io::Result<()> {
        while state.connection.wants_write() {
            if state.connection.write_tls(&mut NonBlockingWriter(&self.socket))? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }

    /// Writes all buffered records, and leaves to a task what the socket does not take now.
    pub(super) fn send(self: &Arc<Self>, state: &mut SessionState) -> io::Result<()> {
        match self.try_flush(state) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                if !std::mem::replace(&mut state.has_flush_task, true) {
                    self.runtime.spawn(self.clone().run_flush_task());
                }
                Ok(())
            }
            result => result,
        }
    }

    async fn run_flush_task(self: Arc<Self>) {
        // An error ends the task silently, because the next read or write gets it too.
        let flushed = async { while self.socket.writable().await.is_ok() && self.continue_flush() {} };
        let abandoned = async {
            while Arc::strong_count(&self) > 1 {
                sleep(LINGER).await;
            }
            sleep(LINGER).await;
        };
        tokio::select! {
            () = flushed => {}
            () = abandoned => {}
        }
    }

    /// Returns true if the flush task has more to write.
    fn continue_flush(&self) -> bool {
        let mut state = self.lock();
        let is_full = self.try_flush(&mut state).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
        state.has_flush_task = is_full;
        is_full
    }

    fn try_write(self: &Arc<Self>, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut state = self.lock();
        if state.is_shut_down {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        self.try_flush(&mut state)?;
        let written = state.connection.writer().write_vectored(slices)?;
        self.send(&mut state)?;
        Ok(written)
    }

    fn shut_down(self: &Arc<Self>) -> io::Result<()> {
        let mut state = self.lock();
        state.is_shut_down = true;
        state.connection.send_close_notify();
        self.send(&mut state)
    }
}

/// The writing side of a TLS connection. Dropping it tells the peer that nothing more will come.
pub(crate) struct TlsWriter(Arc<Session>);

impl TlsWriter {
    pub(super) fn new(session: Arc<Session>) -> Self {
        Self(session)
    }

    pub(crate) fn socket(&self) -> &TcpStream {
        self.0.socket.as_ref()
    }

    /// Takes up to one batch. Fails with [`io::ErrorKind::WouldBlock`] while the socket has not taken the last one.
    pub(crate) fn try_write(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write(slices)
    }

    pub(crate) fn poll_write(&self, context: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        self.poll_io(context, || self.try_write(slices))
    }

    pub(crate) fn poll_flush(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.0.lock().connection.wants_write() {
            return Poll::Ready(Ok(()));
        }
        self.poll_io(context, || self.0.try_flush(&mut self.0.lock()))
    }

    pub(crate) fn poll_shutdown(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.shut_down()?;
        self.poll_flush(context)
    }

    pub(crate) fn clone_for_thread(&self) -> impl Write + Send + use<> {
        ThreadWriter(self.0.clone())
    }

    /// Repeats `operation` whenever the socket is writable, until it does not block.
    fn poll_io<T>(&self, context: &mut Context<'_>, operation: impl Fn() -> io::Result<T>) -> Poll<io::Result<T>> {
        loop {
            ready!(self.socket().poll_write_ready(context))?;
            match operation() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return Poll::Ready(result),
            }
        }
    }
}

impl Drop for TlsWriter {
    fn drop(&mut self) {
        // It fails if the peer has gone, and then nobody needs to be told.
        let _ = self.0.shut_down();
    }
}

struct ThreadWriter(Arc<Session>);

impl Write for ThreadWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(&[IoSlice::new(bytes)])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The socket in the form that rustls writes to.
struct NonBlockingWriter<'a>(&'a OwnedWriteHalf);

impl Write for NonBlockingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match slices {
            [slice] => self.0.try_write(slice),
            slices => self.0.try_write_vectored(slices),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
