//! Starts work on another task or thread, and waits for it as if the caller did that work itself.
//!
//! tokio's task code is compiled again for each type of future or closure. These functions box the work, which costs one
//! allocation, so that all work with the same result type shares that code.

use std::any::Any;
use std::pin::Pin;

use tokio::task::{JoinError, JoinHandle};

/// The same type as `futures::future::BoxFuture`.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Calls [`tokio::spawn`] with a boxed task.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let task: BoxFuture<'static, T> = Box::pin(task);
    tokio::spawn(task)
}

/// Calls [`tokio::task::spawn_blocking`] with boxed work.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    tokio::task::spawn_blocking(work)
}

/// Runs work that takes CPU time or waits for the disk on the blocking pool, and [joins](join) it. The work continues
/// if the caller is cancelled.
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let result = join(spawn_blocking(|| -> Box<dyn Any + Send> { Box::new(work()) })).await;
    *result.downcast().expect("the result has the type that the work returns")
}

/// Returns the result of a task that nobody aborts. A panic of the task continues in the caller.
pub async fn join<T>(task: JoinHandle<T>) -> T {
    match task.await.map_err(JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and drops the caller next.
        Err(Err(_cancelled)) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    #[should_panic(expected = "a bug")]
    async fn panic_of_blocking_work_continues_in_the_caller() {
        run_blocking::<()>(|| panic!("a bug")).await;
    }
}
