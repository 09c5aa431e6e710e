//! Runs the calls of a connection in the connection's own task.
//!
//! All streams of a connection share one lock and its buffers. With a task for each call, these move between cores at
//! every step, which costs about 50 % more CPU.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::coop::unconstrained;

/// After this time the calls yield to their socket and to other tasks. tokio's budget does not fit: it counts
/// operations although one call may inflate megabytes, and many small calls would leave none of it for the socket.
const TIME_SLICE: Duration = Duration::from_millis(1);

struct QueuedCall(BoxFuture<'static, ()>);

/// Takes the calls that hyper accepts.
#[derive(Clone)]
pub(super) struct CallExecutor(mpsc::Sender<QueuedCall>);

impl CallExecutor {
    /// Also returns the future that runs up to `max_calls` at once. It completes when the executor is dropped and all
    /// calls have ended.
    pub(super) fn new(max_calls: usize) -> (Self, impl Future<Output = ()>) {
        let (sender, receiver) = mpsc::channel(max_calls);
        (Self(sender), unconstrained(run_calls(receiver, max_calls)))
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for CallExecutor {
    fn execute(&self, call: F) {
        // Only cancelled calls can fill the queue, because hyper limits the open ones. A dropped call resets its stream.
        let _ = self.0.try_send(QueuedCall(Box::pin(call)));
    }
}

async fn run_calls(mut receiver: mpsc::Receiver<QueuedCall>, max_calls: usize) {
    let slice_end = Mutex::new(Instant::now());
    let calls = stream::poll_fn(move |context| receiver.poll_recv(context));
    let mut running = pin!(calls.for_each_concurrent(max_calls, |call| run_call(call, &slice_end)));
    poll_fn(|context| {
        *slice_end.lock() = Instant::now() + TIME_SLICE;
        running.as_mut().poll(context)
    })
    .await;
}

async fn run_call(mut call: QueuedCall, slice_end: &Mutex<Instant>) {
    poll_fn(|context| {
        if Instant::now() >= *slice_end.lock() {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        // A panic while a call streams its response resets only that stream.
        mq_process::catch(|| call.0.poll_unpin(context)).unwrap_or(Poll::Ready(()))
    })
    .await;
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::future::poll_immediate;
    use hyper::rt::Executor;

    use super::*;

    /// Submits calls that each take a whole slice. Returns the count of those that have run.
    fn submit_slow_calls(executor: CallExecutor, calls: usize) -> Arc<AtomicUsize> {
        let ended = Arc::new(AtomicUsize::new(0));
        for _ in 0..calls {
            let ended = ended.clone();
            executor.execute(async move {
                std::thread::sleep(TIME_SLICE);
                ended.fetch_add(1, Ordering::Relaxed);
            });
        }
        drop(executor);
        ended
    }

    #[tokio::test]
    async fn slow_calls_yield_to_other_tasks() {
        let (executor, running) = CallExecutor::new(10);
        let ended = submit_slow_calls(executor, 10);
        let mut running = pin!(running);
        assert!(poll_immediate(running.as_mut()).await.is_none());
        assert!(ended.load(Ordering::Relaxed) <= 1);
        running.await;
        assert_eq!(ended.load(Ordering::Relaxed), 10);
    }

    #[tokio::test]
    async fn calls_beyond_the_limit_are_dropped() {
        let (executor, running) = CallExecutor::new(3);
        let ended = submit_slow_calls(executor, 10);
        running.await;
        assert_eq!(ended.load(Ordering::Relaxed), 3);
    }
}
