//! Runs independent requests side by side.

use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt, TryStreamExt};

/// Half of the requests that a broker runs on its blocking pool for one connection.
const MAX_CONCURRENT_CALLS: usize = 16;

/// Runs some of these calls at a time. Returns their results in the same order, or the first error in that order.
pub fn concurrently<'a, T, E, F>(calls: Vec<F>) -> BoxFuture<'a, Result<Vec<T>, E>>
where
    T: Send + 'a,
    E: Send + 'a,
    F: Future<Output = Result<T, E>> + Send + 'a,
{
    Box::pin(stream::iter(calls).buffered(MAX_CONCURRENT_CALLS).try_collect::<Vec<T>>())
}
