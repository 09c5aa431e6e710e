//! Limits the memory of responses that a client does not read, and tells whether a connection is still in use.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body::{Body, Frame};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tonic::Status;

/// Limit of one connection's bytes that wait for its socket or its flow control. At the limit its responses are not
/// continued, so its receives take no more messages.
const MAX_UNSENT_BYTES: usize = 16 << 20;

/// Counts the calls and the unsent bytes of one connection.
#[derive(Default)]
pub(super) struct ResponseMeter {
    activity: Mutex<Activity>,
    has_room: Notify,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Activity {
    begun_calls: u64,
    pub(super) open_calls: usize,
    sent_chunks: u64,
    unsent_bytes: usize,
}

impl Activity {
    /// Returns true if the connection has had no call, or has read nothing although bytes have waited for it.
    pub(super) fn is_inactive_since(self, before: Self) -> bool {
        let is_idle = before.open_calls == 0 && self.begun_calls == before.begun_calls;
        let is_stalled = before.unsent_bytes > 0 && self.sent_chunks == before.sent_chunks;
        is_idle || is_stalled
    }

    fn is_full(self) -> bool {
        self.unsent_bytes >= MAX_UNSENT_BYTES
    }
}

impl ResponseMeter {
    pub(super) fn activity(&self) -> Activity {
        *self.activity.lock()
    }

    pub(super) fn open_call(self: &Arc<Self>) -> OpenCall {
        let mut activity = self.activity.lock();
        activity.begun_calls += 1;
        activity.open_calls += 1;
        OpenCall(self.clone())
    }

    /// Counts a chunk as unsent until hyper drops it.
    fn track(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        self.activity.lock().unsent_bytes += bytes.len();
        Bytes::from_owner(UnsentChunk { bytes, meter: self.clone() })
    }

    async fn wait_for_room(self: Arc<Self>) {
        loop {
            let has_room = self.has_room.notified();
            if !self.activity().is_full() {
                return;
            }
            has_room.await;
        }
    }
}

/// Counts a call as open until it is dropped.
pub(super) struct OpenCall(Arc<ResponseMeter>);

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.0.activity.lock().open_calls -= 1;
    }
}

struct UnsentChunk {
    bytes: Bytes,
    meter: Arc<ResponseMeter>,
}

impl AsRef<[u8]> for UnsentChunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for UnsentChunk {
    fn drop(&mut self) {
        let mut activity = self.meter.activity.lock();
        let was_full = activity.is_full();
        activity.unsent_bytes -= self.bytes.len();
        activity.sent_chunks += 1;
        if was_full && !activity.is_full() {
            self.meter.has_room.notify_waiters();
        }
    }
}

pub(super) struct ResponseBody {
    body: tonic::body::Body,
    call: OpenCall,
    /// Set while the connection is at its limit.
    room: Option<BoxFuture<'static, ()>>,
}

impl ResponseBody {
    pub(super) fn new(body: tonic::body::Body, call: OpenCall) -> Self {
        Self { body, call, room: None }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Self { body, call: OpenCall(meter), room } = self.get_mut();
        if meter.activity().is_full() {
            let waiting = room.get_or_insert_with(|| Box::pin(meter.clone().wait_for_room()));
            ready!(waiting.as_mut().poll(context));
        }
        *room = None;
        Pin::new(body).poll_frame(context).map_ok(|frame| frame.map_data(|chunk| meter.track(chunk)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn response_is_not_continued_while_too_much_is_unsent() {
        let meter = Arc::new(ResponseMeter::default());
        let mut body = ResponseBody::new(tonic::body::Body::new("response".to_owned()), meter.open_call());
        let mut poll = || Pin::new(&mut body).poll_frame(&mut Context::from_waker(Waker::noop()));
        let unsent = meter.track(vec![0; MAX_UNSENT_BYTES].into());
        assert!(poll().is_pending());
        drop(unsent);
        let frame = poll();
        assert!(frame.is_ready());
        assert_eq!(meter.activity().unsent_bytes, "response".len());
    }

    #[test]
    fn connection_is_inactive_without_calls_or_without_reading() {
        let meter = Arc::new(ResponseMeter::default());
        let start = meter.activity();
        assert!(meter.activity().is_inactive_since(start), "no call");
        let _stream = meter.open_call();
        assert!(!meter.activity().is_inactive_since(start), "a new call");
        let quiet = meter.activity();
        assert!(!meter.activity().is_inactive_since(quiet), "an open stream");
        let chunk = meter.track(Bytes::from_static(b"check"));
        let waiting = meter.activity();
        drop(meter.open_call());
        assert!(meter.activity().is_inactive_since(waiting), "it calls, but does not read");
        drop(chunk);
        assert!(!meter.activity().is_inactive_since(waiting), "it has read");
    }
}
