//! Says why a replica's store has closed early or has not opened: for damage that a repair may remove, for a log
//! that is too old, or for a failure.

use mq_protocol::ids::LogOffset;
use mq_store::{OpenError, ReadError};

use crate::broker::{RunError, StartError};

pub(super) enum RoleTaskFailure {
    /// The replica repairs its log, and opens the store again.
    Damaged(LogDamage),
    /// The master's files begin after the log. The replica deletes it, and opens an empty store.
    StaleLog,
    /// The process ends.
    Failed(RunError),
}

/// Damaged bytes of the log.
pub(super) struct LogDamage {
    pub(super) at: LogOffset,
    pub(super) description: String,
}

impl LogDamage {
    /// Returns `None` unless the read has failed because the log differs from its checksums.
    pub(super) fn from_read_error(read: &ReadError) -> Option<Self> {
        Some(Self { at: read.mismatch()?.at, description: read.to_string() })
    }

    fn from_start_error(error: &StartError) -> Option<Self> {
        match error {
            // The advice of this error is for single brokers.
            StartError::Store(OpenError::Damaged { path, at, reason, .. }) => {
                Some(Self { at: *at, description: format!("{path} is damaged at log offset {at} ({reason})") })
            }
            StartError::Read(read) => Self::from_read_error(read),
            _ => None,
        }
    }
}

impl From<RunError> for RoleTaskFailure {
    fn from(error: RunError) -> Self {
        Self::Failed(error)
    }
}

impl From<Box<StartError>> for RoleTaskFailure {
    fn from(error: Box<StartError>) -> Self {
        LogDamage::from_start_error(&error).map_or_else(|| Self::Failed(error.into()), Self::Damaged)
    }
}
