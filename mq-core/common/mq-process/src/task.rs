//! Waits for work on another task or thread as if the caller did that work itself.

use tokio::task::{JoinError, JoinHandle, spawn_blocking};

/// Runs work that takes CPU time or waits for the disk on the blocking pool, and [joins](join) it. The work continues
/// if the caller is cancelled.
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    join(spawn_blocking(work)).await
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
