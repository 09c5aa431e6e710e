//! Waits for the tasks that the client spawns for concurrent requests.

use tokio::task::JoinSet;

/// Waits until all tasks have ended, and resumes the first panic.
///
/// A runtime that shuts down cancels these tasks while their parent may still run. `JoinSet::join_all` would then panic,
/// and the panic of a background task fails the client.
pub(crate) async fn wait_for_all(mut tasks: JoinSet<()>) {
    while let Some(ended) = tasks.join_next().await {
        if let Err(error) = ended
            && let Ok(panic) = error.try_into_panic()
        {
            std::panic::resume_unwind(panic);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn cancelled_task_is_no_panic() {
        let mut tasks = JoinSet::new();
        tasks.spawn(std::future::pending()).abort();
        wait_for_all(tasks).await;
    }

    #[tokio::test]
    #[should_panic(expected = "a bug")]
    async fn panic_of_a_task_is_resumed() {
        let mut tasks = JoinSet::new();
        tasks.spawn(async { panic!("a bug") });
        wait_for_all(tasks).await;
    }
}
