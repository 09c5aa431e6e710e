//! Assembles the messages of a request, and passes each on whole. tonic allocates a message as soon as it has read its
//! length, so five bytes could otherwise take megabytes.

use std::error::Error;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::poll_immediate;
use http_body::{Body, Frame};
use http_body_util::BodyExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tonic::Status;

use super::request_budget::{Charge, RequestBudget};

/// Limit of one request. It has room for a few messages of the default `maxMessageSize`, which is 4 MiB.
pub(crate) const MAX_MESSAGE_BYTES: usize = 16 << 20;
/// Limit of the requests of one connection's open calls.
pub(super) const MAX_CONNECTION_BYTES: usize = 64 << 20;
/// A request up to this size counts toward no limit, so that heartbeats and acknowledgements always go on.
const UNCOUNTED_BYTES: usize = 4 << 10;
/// Limit of the time in which a request with one message must end, so that a stalled one frees its call and its memory.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Limit of the time for which a rejection waits for the end of its request.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);
/// Each message of a call follows a flag for compression and its length in four bytes.
const PREFIX_BYTES: usize = 5;

/// What the requests of one connection may take.
#[derive(Clone)]
pub(super) struct RequestMemory {
    /// A message is charged here with the bytes that have arrived, until it is complete.
    server: RequestBudget,
    /// A call reserves the length of its longest message here until it ends, because tonic keeps a stream's buffer.
    connection: Arc<Semaphore>,
}

impl RequestMemory {
    pub(super) fn new(server: RequestBudget, connection: Arc<Semaphore>) -> Self {
        Self { server, connection }
    }

    /// A request does not wait for room: its unread bytes would fill the connection's window, and block the requests
    /// that hold the memory.
    fn reserve(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Status> {
        if bytes > MAX_MESSAGE_BYTES {
            return Err(Status::out_of_range(format!(
                "the request takes {bytes} bytes, the limit is {MAX_MESSAGE_BYTES}; send fewer messages at once"
            )));
        }
        self.connection.clone().try_acquire_many_owned(bytes as u32).map_err(|_| {
            Status::resource_exhausted(format!(
                "the open requests of this connection take {MAX_CONNECTION_BYTES} bytes, the limit; retry later"
            ))
        })
    }
}

/// Each of its frames is one message with its prefix. After an error it drops the rest of the request, and ends.
pub(super) struct RequestBody<B> {
    body: B,
    memory: RequestMemory,
    /// The rest of the latest chunk.
    unread: Bytes,
    /// What has arrived of the current message.
    message: Vec<u8>,
    charge: Option<Charge>,
    reservation: Option<OwnedSemaphorePermit>,
    has_failed: bool,
}

impl<B> RequestBody<B> {
    pub(super) fn new(body: B, memory: RequestMemory) -> Self {
        Self {
            body,
            memory,
            unread: Bytes::new(),
            message: Vec::new(),
            charge: None,
            reservation: None,
            has_failed: false,
        }
    }

    /// Returns the next message, or `None` if it needs another chunk.
    fn assemble(&mut self) -> Result<Option<Bytes>, Status> {
        self.fill_to(PREFIX_BYTES);
        let Some(&[_, length @ ..]) = self.message.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
        let length = u32::from_be_bytes(length) as usize;
        if length > self.reservation.as_ref().map_or(UNCOUNTED_BYTES, OwnedSemaphorePermit::num_permits) {
            self.reservation = Some(self.memory.reserve(length)?);
        }
        self.fill_to(PREFIX_BYTES + length);
        if self.message.len() == PREFIX_BYTES + length {
            self.charge = None;
            return Ok(Some(std::mem::take(&mut self.message).into()));
        }
        if length > UNCOUNTED_BYTES {
            self.charge.get_or_insert_with(|| self.memory.server.open_charge()).set_bytes(self.message.len());
        }
        Ok(None)
    }

    fn fill_to(&mut self, bytes: usize) {
        let taken = bytes.saturating_sub(self.message.len()).min(self.unread.len());
        self.message.extend_from_slice(&self.unread.split_to(taken));
    }

    /// Frees the current message at once, because the call may outlive the error.
    fn fail(&mut self, status: Status) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        self.message = Vec::new();
        self.charge = None;
        self.has_failed = true;
        Poll::Ready(Some(Err(status)))
    }
}

impl<B> Body for RequestBody<B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Error + Send + Sync + 'static,
{
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        if this.has_failed {
            while let Some(Ok(_)) = ready!(Pin::new(&mut this.body).poll_frame(context)) {}
            return Poll::Ready(None);
        }
        loop {
            match this.assemble() {
                Ok(Some(message)) => return Poll::Ready(Some(Ok(Frame::data(message)))),
                Ok(None) => {}
                Err(status) => return this.fail(status),
            }
            if this.charge.as_mut().is_some_and(|charge| charge.is_evicted(context)) {
                let text = "the broker has no room for more incomplete requests, and this was the oldest; retry";
                return this.fail(Status::resource_exhausted(text));
            }
            match ready!(Pin::new(&mut this.body).poll_frame(context)) {
                Some(Ok(frame)) => this.unread = frame.into_data().unwrap_or_default(),
                Some(Err(error)) => return this.fail(Status::from_error(Box::new(error))),
                None if this.message.is_empty() => return Poll::Ready(None),
                None => return this.fail(Status::invalid_argument("the request ends within a message")),
            }
        }
    }
}

/// Reads a [`RequestBody`] to its end, and returns its only message. Keep the body for as long as the message is in
/// use, because it holds the reservation.
pub(crate) async fn read_single_message(body: &mut tonic::body::Body) -> Result<Bytes, Status> {
    read_within(body, REQUEST_TIMEOUT).await
}

/// Drops the [`RequestBody`] of a rejected call as it arrives. HTTP/2 resets a stream whose response ends before its
/// request, and some clients, such as grpclib, then report the reset instead of the response.
pub(crate) async fn discard_request(body: &mut tonic::body::Body) {
    let reading = async { while body.frame().await.is_some() {} };
    let _ = timeout(DISCARD_TIMEOUT, reading).await;
}

async fn read_within(body: &mut tonic::body::Body, limit: Duration) -> Result<Bytes, Status> {
    let mut reading = pin!(read_to_end(body));
    // Most requests have ended by now. They need neither a timer nor room for one.
    if let Some(read) = poll_immediate(reading.as_mut()).await {
        return read;
    }
    Box::pin(timeout(limit, reading)).await.map_err(|_| {
        let seconds = limit.as_secs();
        Status::deadline_exceeded(format!("the request has not ended within {seconds} s; end it after its message"))
    })?
}

async fn read_to_end(body: &mut tonic::body::Body) -> Result<Bytes, Status> {
    let first = body.frame().await.transpose()?;
    match (first.map(Frame::into_data), body.frame().await.transpose()?) {
        (Some(Ok(message)), None) => Ok(message),
        _ => Err(Status::invalid_argument("this call takes one request message")),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, StreamExt, stream};
    use http_body_util::StreamBody;
    use tokio::sync::mpsc;
    use tonic::Code;

    use super::*;

    type TestBody = tonic::body::Body;

    fn message(length: usize) -> Vec<u8> {
        [&[0][..], &(length as u32).to_be_bytes(), &vec![0xff; length]].concat()
    }

    /// Returns a request on a connection of its own, which ends when its sender is dropped.
    fn request(server: &RequestBudget) -> (impl Fn(&[u8]) + use<>, TestBody) {
        let (sender, mut chunks) = mpsc::unbounded_channel::<Bytes>();
        let frames = stream::poll_fn(move |context| chunks.poll_recv(context));
        let body = TestBody::new(StreamBody::new(frames.map(|chunk| Ok::<_, Status>(Frame::data(chunk)))));
        let send = move |chunk: &[u8]| sender.send(Bytes::copy_from_slice(chunk)).unwrap();
        let memory = RequestMemory::new(server.clone(), Arc::new(Semaphore::new(MAX_CONNECTION_BYTES)));
        (send, TestBody::new(RequestBody::new(body, memory)))
    }

    /// Returns the length of the next message. `None`: it is incomplete.
    fn poll(body: &mut TestBody) -> Option<Result<usize, Code>> {
        let frame = body.frame().now_or_never()?.unwrap();
        Some(frame.map(|frame| frame.into_data().unwrap().len() - PREFIX_BYTES).map_err(|status| status.code()))
    }

    #[test]
    fn each_message_is_whole_however_the_body_is_split() {
        for chunk_bytes in [1, 4, 100, 9999] {
            let (send, mut body) = request(&RequestBudget::new(5005));
            [3, 0, 5000, 1].map(message).concat().chunks(chunk_bytes).for_each(&send);
            let lengths: Result<Vec<usize>, Code> = std::iter::from_fn(|| poll(&mut body)).collect();
            assert_eq!(lengths, Ok(vec![3, 0, 5000, 1]), "{chunk_bytes}");
        }
    }

    #[test]
    fn only_the_oldest_incomplete_request_makes_room_for_a_new_one() {
        let server = RequestBudget::new(25_000);
        let message = message(20_000);
        let (head, tail) = message.split_at(10_000);
        let mut requests = [(); 4].map(|()| request(&server));
        // The first request is an idle stream, whose message is complete.
        requests[0].0(head);
        assert_eq!(poll(&mut requests[0].1), None);
        requests[0].0(tail);
        assert_eq!(poll(&mut requests[0].1), Some(Ok(20_000)));
        for (send, body) in &mut requests[1..] {
            send(head);
            assert_eq!(poll(body), None);
        }
        let outcomes = requests.each_mut().map(|(_, body)| poll(body));
        assert_eq!(outcomes, [None, Some(Err(Code::ResourceExhausted)), None, None]);
        for (send, body) in &mut requests[2..] {
            send(tail);
            assert_eq!(poll(body), Some(Ok(20_000)));
        }
    }

    #[tokio::test]
    async fn single_message_is_returned_only_at_the_end_of_its_request() {
        let one = message(2);
        let invalid = Err(Code::InvalidArgument);
        for (bytes, expected) in [(&one[..], Ok(7)), (&[][..], invalid), (&one[..6], invalid)] {
            let (send, mut body) = request(&RequestBudget::new(0));
            send(bytes);
            let mut reading = Box::pin(read_single_message(&mut body));
            assert!(reading.as_mut().now_or_never().is_none());
            drop(send);
            let read = reading.now_or_never().unwrap();
            assert_eq!(read.map(|message| message.len()).map_err(|status| status.code()), expected);
        }
    }

    #[tokio::test]
    async fn request_that_does_not_end_times_out() {
        let one = message(2);
        for bytes in [&[][..], &one[..6], &one[..]] {
            let (send, mut body) = request(&RequestBudget::new(0));
            send(bytes);
            let read = read_within(&mut body, Duration::ZERO).await;
            assert_eq!(read.unwrap_err().code(), Code::DeadlineExceeded, "{bytes:?}");
        }
    }

    /// This test has no runtime, so a timer would panic.
    #[test]
    fn request_that_has_ended_needs_no_timer() {
        let (send, mut body) = request(&RequestBudget::new(0));
        send(&message(2));
        drop(send);
        assert_eq!(read_single_message(&mut body).now_or_never().unwrap().unwrap(), message(2));
    }

    #[test]
    fn second_message_is_rejected_where_one_is_expected() {
        let (send, mut body) = request(&RequestBudget::new(0));
        send(&message(2).repeat(2));
        let read = read_single_message(&mut body).now_or_never().unwrap();
        assert_eq!(read.unwrap_err().code(), Code::InvalidArgument);
    }
}
