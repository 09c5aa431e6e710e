//! The requests of one connection that run in background tasks. At a limit the socket is not read, which slows the peer
//! down through TCP.

use tokio::task::{JoinError, JoinSet};

use super::InFlightRequest;
use crate::limits::{MAX_BACKGROUND_BYTES, MAX_BLOCKING_PER_CONNECTION, MAX_OPEN_CLIENT_CALLS};
use crate::remoting::reply::{HandlerResult, Response};
use crate::service::{AsyncTask, BlockingJob, Service};

type FinishedTask = (BackgroundTaskKind, InFlightRequest, HandlerResult);

#[derive(Default)]
pub(super) struct SessionBackgroundTasks {
    running: JoinSet<FinishedTask>,
    counts: BackgroundTaskCounts,
}

impl SessionBackgroundTasks {
    pub(super) fn start_blocking(&mut self, service: &Service, request: InFlightRequest, job: BlockingJob<Response>) {
        self.counts.begin(BackgroundTaskKind::Blocking, request.body_bytes);
        let job = service.guard_job(job);
        self.running.spawn_blocking(move || (BackgroundTaskKind::Blocking, request, job()));
    }

    pub(super) fn start_async(&mut self, request: InFlightRequest, task: AsyncTask<Response>) {
        self.counts.begin(BackgroundTaskKind::Async, request.body_bytes);
        self.running.spawn(async move { (BackgroundTaskKind::Async, request, Service::guard_task(task).await) });
    }

    /// Waits for a task to finish. Cancelling it loses nothing.
    pub(super) async fn next_finished(&mut self) -> Option<(InFlightRequest, HandlerResult)> {
        let joined = self.running.join_next().await?;
        self.finish(joined)
    }

    pub(super) fn take_finished(&mut self) -> Option<(InFlightRequest, HandlerResult)> {
        let joined = self.running.try_join_next()?;
        self.finish(joined)
    }

    /// Panics are caught, so a task only fails when the runtime ends.
    fn finish(&mut self, joined: Result<FinishedTask, JoinError>) -> Option<(InFlightRequest, HandlerResult)> {
        let (kind, request, reply) = joined.ok()?;
        self.counts.end(kind, request.body_bytes);
        Some((request, reply))
    }

    pub(super) fn has_room(&self) -> bool {
        self.counts.has_room()
    }

    pub(super) fn has_blocking_room(&self) -> bool {
        self.counts.has_blocking_room()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }
}

impl Drop for SessionBackgroundTasks {
    /// A request that has begun runs on without its client.
    fn drop(&mut self) {
        self.running.detach_all();
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BackgroundTaskKind {
    /// Occupies a thread of the blocking pool.
    Blocking,
    /// Waits for a response, for example from another client, and occupies no thread.
    Async,
}

#[derive(Debug, Default)]
struct BackgroundTaskCounts {
    blocking: usize,
    waiting: usize,
    /// Bytes of the requests' bodies.
    bytes: usize,
}

impl BackgroundTaskCounts {
    fn begin(&mut self, kind: BackgroundTaskKind, bytes: usize) {
        *self.count(kind) += 1;
        self.bytes += bytes;
    }

    fn end(&mut self, kind: BackgroundTaskKind, bytes: usize) {
        *self.count(kind) -= 1;
        self.bytes -= bytes;
    }

    fn has_room(&self) -> bool {
        self.has_blocking_room() && self.waiting < MAX_OPEN_CLIENT_CALLS && self.bytes < MAX_BACKGROUND_BYTES
    }

    fn has_blocking_room(&self) -> bool {
        self.blocking < MAX_BLOCKING_PER_CONNECTION
    }

    fn is_empty(&self) -> bool {
        self.blocking + self.waiting == 0
    }

    fn count(&mut self, kind: BackgroundTaskKind) -> &mut usize {
        match kind {
            BackgroundTaskKind::Blocking => &mut self.blocking,
            BackgroundTaskKind::Async => &mut self.waiting,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn background_tasks_are_limited_by_number_and_by_bytes() {
        for (kind, limit, bytes) in [
            (BackgroundTaskKind::Blocking, MAX_BLOCKING_PER_CONNECTION, 0),
            (BackgroundTaskKind::Async, MAX_OPEN_CLIENT_CALLS, 0),
            (BackgroundTaskKind::Async, 4, MAX_BACKGROUND_BYTES / 4),
            (BackgroundTaskKind::Async, 1, MAX_BACKGROUND_BYTES * 3),
        ] {
            let mut tasks = BackgroundTaskCounts::default();
            for nth in 0..limit {
                assert!(tasks.has_room(), "{nth} of {limit} {kind:?}");
                tasks.begin(kind, bytes);
            }
            assert!(!tasks.has_room() && !tasks.is_empty(), "{limit} {kind:?}");
            tasks.end(kind, bytes);
            assert!(tasks.has_room(), "one of {limit} {kind:?} ended");
            (1..limit).for_each(|_| tasks.end(kind, bytes));
            assert!(tasks.is_empty());
        }
    }
}
