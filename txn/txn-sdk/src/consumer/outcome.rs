//! The errors by which a handler chooses what follows its failure.

use std::error::Error;
use std::time::Duration;

/// The broker hides no message for longer.
pub(super) const MAX_RETRY_DELAY: Duration = Duration::from_hours(12);

/// A handler's error that asks for the message again after this time, at most 12 hours. That uses no retry.
///
/// ```
/// # use std::time::Duration;
/// fn check_status(status: u16) -> anyhow::Result<()> {
///     anyhow::ensure!(status != 429, txn_sdk::RetryAfter(Duration::from_secs(60)));
///     Ok(())
/// }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the handler asks for a retry after {0:?}")]
pub struct RetryAfter(pub Duration);

/// A handler's error, or its context, that makes the message a dead letter at once. Its order key waits until an operator
/// resends or dismisses it.
///
/// ```
/// use anyhow::Context;
///
/// fn parse_amount(text: &str) -> anyhow::Result<u64> {
///     text.parse().context(txn_sdk::PermanentError)
/// }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no retry can help")]
pub struct PermanentError;

/// Finds one of these errors among the contexts and sources of a handler's error.
pub(super) fn find<E: Error + Send + Sync + 'static>(error: &anyhow::Error) -> Option<&E> {
    error.downcast_ref().or_else(|| error.chain().find_map(|cause| cause.downcast_ref()))
}
