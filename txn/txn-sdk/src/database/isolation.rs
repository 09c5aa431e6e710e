//! The isolation levels that a handler may ask for.

use super::Statement;

/// The isolation level of a handler's transaction. See [`Inbox::isolation`](crate::Inbox::isolation).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IsolationLevel {
    /// Each statement sees the latest commits.
    ReadCommitted,
    /// Plain reads see one snapshot.
    RepeatableRead,
    /// Transactions produce the same result as if they ran one after the other.
    Serializable,
}

impl IsolationLevel {
    pub(super) fn begin_statement(self) -> Statement {
        match self {
            Self::ReadCommitted => Statement::BeginReadCommitted,
            Self::RepeatableRead => Statement::BeginRepeatableRead,
            Self::Serializable => Statement::BeginSerializable,
        }
    }
}
