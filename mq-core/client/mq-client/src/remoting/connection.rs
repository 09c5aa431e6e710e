//! One connection with many requests in flight. `opaque` matches responses with requests. Requests of the server go to
//! an [`InboundHandler`]. Every request of the client is signed here, so no caller can forget it.
//!
//! A request needs no task of its own. Callers encode into one buffer, and a writer sends its contents with one write.
//! Some requests wait a moment for others, so that they share a write ([`LingerPolicy`]).

use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicI32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::BytesMut;
use mq_auth::Credentials;
use mq_net::{FrameReader, FrameWriter, ReadError, TLS_REQUIRED};
use mq_process::Supervisor;
use mq_protocol::ByteString;
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::frame::{FrameError, MAX_FRAME_BYTES};
use mq_protocol::rejections::RejectionCause;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::error::{CallError, Rejection, RequestError};
use crate::security::SecurityOptions;

/// Limit of requests without a response on one connection, long polls included. Beyond it callers wait.
const MAX_IN_FLIGHT: usize = 8192;
/// Limit of the bytes that wait for the socket. Beyond it callers wait, so that a slow server cannot fill the memory.
const MAX_WRITE_BUFFER_BYTES: usize = 8 * 1024 * 1024;
/// Limit of a frame's bytes without its body.
const MAX_HEADER_BYTES: usize = 64 * 1024;
/// How long a request waits for others. The runtime's clock rounds this up to the next millisecond.
const LINGER_TIME: Duration = Duration::from_micros(500);
/// A buffer that grew beyond this size for a large frame is freed.
const MAX_RETAINED_BUFFER_BYTES: usize = 1024 * 1024;

/// Handles requests that a server sends on a connection opened by this client.
pub(crate) trait InboundHandler: Send + Sync + 'static {
    /// Handles a request. It must be quick, because it runs on the connection's reader.
    fn request(&self, connection: &Connection, command: Command);
    /// Runs before anybody else may use a new connection. It sends a heartbeat, so that the broker knows this client.
    fn on_connect(&self, connection: Connection) -> Pin<Box<dyn Future<Output = ()> + Send + '_>>;
    fn closed(&self, address: &ByteString);
}

/// Says whether a request waits for others, for at most [`LINGER_TIME`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LingerPolicy {
    Immediate,
    /// Wait until this number of requests waits.
    UpTo(usize),
}

#[derive(Clone)]
pub(crate) struct Connection(Arc<ConnectionInner>);

/// The data that waits for the socket.
#[derive(Default)]
struct WriteBuffer {
    bytes: BytesMut,
    /// The number of requests that wait for others.
    lingering: usize,
    /// True if a part of the data need not wait any more.
    ready: bool,
}

impl WriteBuffer {
    /// Adds a command. Returns true if the writer must be woken.
    fn put(&mut self, command: &Command, linger: LingerPolicy) -> bool {
        let was_empty = self.bytes.is_empty();
        let was_ready = self.ready;
        command.encode(&mut self.bytes);
        self.lingering += 1;
        self.ready |= match linger {
            LingerPolicy::Immediate => true,
            LingerPolicy::UpTo(enough) => self.lingering >= enough,
        };
        was_empty || self.ready != was_ready
    }

    fn take(&mut self, writing: &mut BytesMut) {
        std::mem::swap(writing, &mut self.bytes);
        (self.lingering, self.ready) = (0, false);
    }
}

/// A request without a response.
struct PendingRequest {
    response: oneshot::Sender<Command>,
    /// When it began. `None`: it is a long poll, which the server may hold.
    since: Option<Instant>,
}

struct ConnectionInner {
    address: ByteString,
    credentials: Option<Credentials>,
    /// Why the server ended the connection without serving any request.
    security_error: OnceLock<RequestError>,
    next_opaque: AtomicI32,
    reads: AtomicU64,
    pending: Mutex<HashMap<i32, PendingRequest>>,
    write_buffer: Mutex<WriteBuffer>,
    /// The outbox has something for the writer.
    filled: Notify,
    /// The writer took the outbox.
    emptied: Notify,
    in_flight: Semaphore,
    closed: CancellationToken,
}

impl Connection {
    pub(crate) async fn open(
        address: ByteString,
        timeout: Duration,
        security: &SecurityOptions,
        supervisor: &Supervisor,
        inbound: Weak<dyn InboundHandler>,
    ) -> Result<Self, RequestError> {
        let insecure = |reason: String| RequestError::Security { address: address.clone(), reason };
        let connector = security.connector(&address).map_err(|error| insecure(error.to_string()))?.timeout(timeout);
        // The box keeps this rare step out of the future of every request.
        let connected = Box::pin(connector.connect_framed(&*address)).await;
        let stream = connected.map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => insecure(error.to_string()),
            _ => RequestError::Connect { address: address.clone(), reason: error.to_string() },
        })?;
        let connection = Self(Arc::new(ConnectionInner {
            address,
            credentials: security.signer().cloned(),
            security_error: OnceLock::new(),
            next_opaque: AtomicI32::new(0),
            reads: AtomicU64::new(0),
            pending: Mutex::default(),
            write_buffer: Mutex::default(),
            filled: Notify::new(),
            emptied: Notify::new(),
            in_flight: Semaphore::new(MAX_IN_FLIGHT),
            closed: CancellationToken::new(),
        }));
        supervisor.spawn("a connection's writer", write_loop(connection.clone(), stream.writer));
        let reading = read_loop(connection.clone(), stream.reader, inbound);
        // Pending requests must also fail if the supervisor cancels the reader.
        let close_guard = connection.clone().close_on_drop();
        supervisor.spawn("a connection's reader", async move {
            reading.await;
            drop(close_guard);
        });
        Ok(connection)
    }

    pub(crate) fn address(&self) -> &ByteString {
        &self.0.address
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.0.closed.is_cancelled()
    }

    pub(crate) fn close(&self) {
        self.0.closed.cancel();
        self.0.pending.lock().clear();
        self.0.emptied.notify_waiters();
    }

    /// Returns the error of all requests, if the server has rejected the connection's plain text or certificate.
    pub(crate) fn security_error(&self) -> Option<RequestError> {
        self.0.security_error.get().cloned()
    }

    fn close_as_insecure(&self, reason: String) {
        self.0.security_error.get_or_init(|| RequestError::Security { address: self.0.address.clone(), reason });
        self.close();
    }

    /// Gives a request its `opaque` and its signature.
    fn finish(&self, command: &mut Command) {
        command.opaque = self.0.next_opaque.fetch_add(1, Ordering::Relaxed);
        if let Some(credentials) = &self.0.credentials {
            credentials.sign(command);
        }
    }

    /// Returns for how long the oldest request has waited for its response. Long polls do not count.
    pub(crate) fn oldest_request_age(&self) -> Option<Duration> {
        self.0.pending.lock().values().filter_map(|waiting| waiting.since).min().map(|since| since.elapsed())
    }

    /// Returns how often bytes have arrived. It grows during the download of a long response, too.
    pub(crate) fn reads(&self) -> u64 {
        self.0.reads.load(Ordering::Relaxed)
    }

    pub(crate) fn close_on_drop(self) -> ConnectionCloseGuard {
        ConnectionCloseGuard(Some(self))
    }

    /// Sends a request and waits for the response, whatever its code.
    pub(crate) async fn request_with(
        &self,
        mut command: Command,
        timeout: Duration,
        linger: LingerPolicy,
    ) -> Result<Command, RequestError> {
        let address = &self.0.address;
        let code = command.code;
        let began = Instant::now();
        let deadline = began + timeout;
        let overloaded = || RequestError::TooManyInFlight { address: address.clone(), code, timeout };
        let lost =
            || self.security_error().unwrap_or_else(|| RequestError::ConnectionLost { address: address.clone(), code });
        let in_flight = timeout_at(deadline, self.0.in_flight.acquire()).await.map_err(|_| overloaded())?;
        let _in_flight = in_flight.expect("the semaphore is never closed");
        self.finish(&mut command);
        let (response, receiver) = oneshot::channel();
        let since = (code != request::PULL_MESSAGE).then_some(began);
        self.0.pending.lock().insert(command.opaque, PendingRequest { response, since });
        let _pending = PendingRequestGuard { connection: self, opaque: command.opaque };
        timeout_at(deadline, self.enqueue(&command, linger)).await.map_err(|_| overloaded())??;
        let timed_out = || RequestError::Timeout { address: address.clone(), code, timeout };
        timeout_at(deadline, receiver).await.map_err(|_| timed_out())?.map_err(|_| lost())
    }

    /// Sends a request and waits for the response. A rejection is an error.
    pub(crate) async fn call(&self, command: Command, timeout: Duration) -> Result<Command, CallError> {
        let request = command.code;
        let response = self.request_with(command, timeout, LingerPolicy::Immediate).await?;
        if response.code == response::SUCCESS { Ok(response) } else { Err(self.rejection(request, &response).into()) }
    }

    pub(crate) fn rejection(&self, request: i32, response: &Command) -> Rejection {
        let remark = response.remark.clone().unwrap_or_default();
        let cause = RejectionCause::decode(&response.ext);
        Rejection { address: self.0.address.clone(), request, code: response.code, remark, cause }
    }

    pub(crate) fn unreadable(&self, request: i32, reason: impl ToString) -> CallError {
        CallError::unreadable(&self.0.address, request, reason)
    }

    /// Sends a request that gets no response.
    pub(crate) async fn oneway(&self, mut command: Command) -> Result<(), RequestError> {
        self.finish(&mut command);
        self.enqueue(&command.oneway(), LingerPolicy::Immediate).await
    }

    /// Responds to a request of the server. It does not wait for room, because such responses are few and small.
    pub(crate) fn reply(&self, response: &Command) {
        if self.0.write_buffer.lock().put(response, LingerPolicy::Immediate) {
            self.0.filled.notify_one();
        }
    }

    async fn enqueue(&self, command: &Command, linger: LingerPolicy) -> Result<(), RequestError> {
        let bytes = command.body.len();
        if bytes + MAX_HEADER_BYTES > MAX_FRAME_BYTES {
            return Err(RequestError::TooLarge { bytes, limit: MAX_FRAME_BYTES - MAX_HEADER_BYTES });
        }
        loop {
            let emptied = self.0.emptied.notified();
            tokio::pin!(emptied);
            emptied.as_mut().enable();
            if self.is_closed() {
                let reason = "the connection has just ended".to_owned();
                let ended = RequestError::Connect { address: self.0.address.clone(), reason };
                return Err(self.security_error().unwrap_or(ended));
            }
            let put = {
                let mut write_buffer = self.0.write_buffer.lock();
                (write_buffer.bytes.len() < MAX_WRITE_BUFFER_BYTES).then(|| write_buffer.put(command, linger))
            };
            match put {
                Some(true) => {
                    self.0.filled.notify_one();
                    return Ok(());
                }
                Some(false) => return Ok(()),
                None => emptied.await,
            }
        }
    }

    /// Waits for data, lets it wait for others as long as it may, and then takes it.
    async fn filled(&self, writing: &mut BytesMut) {
        self.ready().await;
        // Let the tasks that are ready add their requests first, because a write costs more than their work.
        yield_now().await;
        self.0.write_buffer.lock().take(writing);
        self.0.emptied.notify_waiters();
    }

    async fn ready(&self) {
        let mut until = None;
        loop {
            {
                let write_buffer = self.0.write_buffer.lock();
                if write_buffer.ready || until.is_some_and(|until| Instant::now() >= until) {
                    return;
                }
                if until.is_none() && !write_buffer.bytes.is_empty() {
                    until = Some(Instant::now() + LINGER_TIME);
                }
            }
            match until {
                None => self.0.filled.notified().await,
                Some(until) => drop(timeout_at(until, self.0.filled.notified()).await),
            }
        }
    }
}

/// Closes a connection if the task that opens or reads it is dropped half-way.
pub(crate) struct ConnectionCloseGuard(Option<Connection>);

impl ConnectionCloseGuard {
    pub(crate) fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for ConnectionCloseGuard {
    fn drop(&mut self) {
        if let Some(connection) = &self.0 {
            connection.close();
        }
    }
}

/// Removes a request whose caller stopped waiting.
struct PendingRequestGuard<'c> {
    connection: &'c Connection,
    opaque: i32,
}

impl Drop for PendingRequestGuard<'_> {
    fn drop(&mut self) {
        self.connection.0.pending.lock().remove(&self.opaque);
    }
}

async fn write_loop(connection: Connection, mut writer: FrameWriter) {
    let shared = &connection.0;
    let mut writing = BytesMut::new();
    loop {
        let step = async {
            connection.filled(&mut writing).await;
            writer.write_all(&writing).await
        };
        let done = tokio::select! {
            done = step => done,
            () = shared.closed.cancelled() => break,
        };
        if let Err(error) = done {
            tracing::debug!(address = %shared.address, %error, "write failed");
            break;
        }
        writing.clear();
        if writing.capacity() > MAX_RETAINED_BUFFER_BYTES {
            writing = BytesMut::new();
        }
    }
    connection.close();
}

async fn read_loop(connection: Connection, mut reader: FrameReader, inbound: Weak<dyn InboundHandler>) {
    let shared = &connection.0;
    loop {
        if let Err(error) = take_frames(&connection, &mut reader, &inbound) {
            tracing::warn!(address = %shared.address, %error, "the connection is closed, because the server sent an invalid frame");
            break;
        }
        let filled = tokio::select! {
            filled = reader.fill() => filled,
            () = shared.closed.cancelled() => break,
        };
        match filled {
            Ok(()) => {
                shared.reads.fetch_add(1, Ordering::Relaxed);
            }
            Err(ReadError::Closed) => break,
            // In TLS 1.3, a server rejects the client's certificate after the client has finished its handshake.
            Err(ReadError::Io(error)) if connection.reads() == 0 && error.kind() == io::ErrorKind::InvalidData => {
                connection.close_as_insecure(error.to_string());
                break;
            }
            Err(error) => {
                tracing::debug!(address = %shared.address, %error, "read failed");
                break;
            }
        }
    }
    connection.close();
    if let Some(inbound) = inbound.upgrade() {
        inbound.closed(&shared.address);
    }
}

fn take_frames(
    connection: &Connection,
    reader: &mut FrameReader,
    inbound: &Weak<dyn InboundHandler>,
) -> Result<(), FrameError> {
    while let Some(command) = reader.take()? {
        if !command.is_response() {
            if let Some(inbound) = inbound.upgrade() {
                inbound.request(connection, command);
            }
            continue;
        }
        if command.code == response::NO_PERMISSION && command.remark.as_deref() == Some(TLS_REQUIRED) {
            connection.close_as_insecure(TLS_REQUIRED.to_owned());
            break;
        }
        let waiting = connection.0.pending.lock().remove(&command.opaque);
        match waiting {
            Some(waiting) => drop(waiting.response.send(command)),
            None => tracing::trace!(address = %connection.address(), opaque = command.opaque, "response came too late"),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_writer_is_woken_by_the_first_request_and_when_enough_of_them_wait() {
        use LingerPolicy::{Immediate, UpTo};
        let mut write_buffer = WriteBuffer::default();
        let mut writing = BytesMut::new();
        for (requests, woken, ready) in [
            (&[Immediate, Immediate][..], &[true, false][..], true),
            (&[UpTo(3), UpTo(3), UpTo(3), UpTo(3)], &[true, false, true, false], true),
            (&[UpTo(9), UpTo(9)], &[true, false], false),
            (&[UpTo(9), Immediate, UpTo(9)], &[true, true, false], true),
            (&[UpTo(0)], &[true], true),
        ] {
            let put =
                requests.iter().map(|linger| write_buffer.put(&Command::request(10), *linger)).collect::<Vec<_>>();
            assert_eq!((put.as_slice(), write_buffer.ready), (woken, ready), "{requests:?}");
            writing.clear();
            write_buffer.take(&mut writing);
            assert!(!writing.is_empty() && write_buffer.bytes.is_empty() && !write_buffer.ready, "{requests:?}");
        }
    }
}
