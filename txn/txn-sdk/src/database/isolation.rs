//! The isolation levels that a handler may ask for.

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
    pub(super) fn begin_statement(self) -> &'static str {
        match self {
            Self::ReadCommitted => "begin_read_committed",
            Self::RepeatableRead => "begin_repeatable_read",
            Self::Serializable => "begin_serializable",
        }
    }
}
