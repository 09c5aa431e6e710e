//! Requests to the bucket, and the caches of their results. Nothing here knows the local log.

pub(crate) mod bucket;
pub(crate) mod cache;
pub(crate) mod catalog;
pub(crate) mod key_files;
pub(crate) mod location;
pub(crate) mod objects;

use crate::error::TierError;

/// Runs work that takes CPU time or waits for the local disk. It must not wait for the bucket.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, TierError> {
    joined(tokio::task::spawn_blocking(work).await)
}

/// Returns the result of a task, and passes its panic on.
pub(crate) fn joined<T>(result: Result<T, tokio::task::JoinError>) -> Result<T, TierError> {
    result.map_err(|error| match error.try_into_panic() {
        Ok(panic) => std::panic::resume_unwind(panic),
        Err(_) => TierError::Local("the process is stopping".into()),
    })
}
