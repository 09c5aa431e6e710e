//! The rows of the outbox as messages, and an operator's commands for them. `relay` publishes the rows.

mod row;
mod search;
mod table;

pub(crate) use row::{message_id, to_message, to_row};
pub(crate) use search::OutboxSearch;
pub use table::{OutboxEntry, OutboxTable, PublishMode, SwitchTopicError};
