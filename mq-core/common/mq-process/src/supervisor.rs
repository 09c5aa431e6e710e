//! Turns a panic in a library's background task into an error of its handle.

use std::future::poll_fn;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Arc;
use std::task::Poll;

use tokio::sync::SetOnce;
use tokio::task::JoinHandle;

use crate::BoxFuture;

/// A background task has panicked. The panic hook has printed the message and the location.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TaskPanicError {
    /// The task's name, for example "the heartbeat task".
    pub task: &'static str,
}

impl std::fmt::Display for TaskPanicError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{} panicked, so its client has stopped; create a new one, and report this bug", self.task)
    }
}

impl std::error::Error for TaskPanicError {}

/// Background tasks that fail together. The first panic cancels all of them, because the state that they share may be
/// inconsistent. Nothing is restarted. Clones supervise the same tasks.
#[derive(Clone, Debug, Default)]
pub struct Supervisor(Arc<SetOnce<TaskPanicError>>);

impl Supervisor {
    /// Spawns a [supervised](Self::supervise) task.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        tokio::spawn(self.supervise(name, task))
    }

    /// Runs `task` until it ends, or until any task of this supervisor panics. `name` completes the sentence "... panicked".
    pub fn supervise(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> BoxFuture<'static, ()> {
        Box::pin(self.clone().run(name, Box::pin(task)))
    }

    async fn run(self, name: &'static str, mut task: BoxFuture<'static, ()>) {
        let running = poll_fn(|context| {
            // `catch` would keep `exit_on_panic` from ending a program.
            panic::catch_unwind(AssertUnwindSafe(|| task.as_mut().poll(context))).unwrap_or_else(|_| {
                let _ = self.0.set(TaskPanicError { task: name });
                Poll::Ready(())
            })
        });
        tokio::select! {
            biased;
            _ = self.failed() => {}
            () = running => {}
        }
    }

    /// Checks that no task has panicked.
    ///
    /// # Errors
    ///
    /// Returns the first panic.
    pub fn check(&self) -> Result<(), TaskPanicError> {
        self.0.get().copied().map_or(Ok(()), Err)
    }

    /// Waits until a task has panicked.
    pub async fn failed(&self) -> TaskPanicError {
        *self.0.wait().await
    }
}
