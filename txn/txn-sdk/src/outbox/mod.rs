//! The rows of the outbox as messages, and an operator's commands for them. Knows no broker.

mod row;
mod table;

pub(crate) use row::{message_id, to_message, to_row};
pub use table::{OutboxEntry, OutboxTable, PublishMode, SwitchTopicError};
