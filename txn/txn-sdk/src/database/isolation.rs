//! The isolation levels that a handler may ask for.

/// The isolation level of a handler's transaction. See [`Inbox::isolation`](crate::Inbox::isolation).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IsolationLevel {
    /// Each statement sees the latest commits.
    ReadCommitted,
    /// Plain reads see one snapshot.
    RepeatableRead,
    /// Transactions have the result that they would have one after the other.
    Serializable,
}

impl IsolationLevel {
    /// MySQL needs it before BEGIN. PostgreSQL accepts it there if both share a message.
    pub(super) fn statement(self) -> &'static str {
        match self {
            Self::ReadCommitted => "SET TRANSACTION ISOLATION LEVEL READ COMMITTED",
            Self::RepeatableRead => "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ",
            Self::Serializable => "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE",
        }
    }
}
