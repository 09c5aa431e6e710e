//! The operations of operators and tools: they change topics, groups, offsets and settings, act on transactions, and
//! describe the broker.

mod cleanup;
mod consumers;
mod dead_letters;
mod drain;
mod due_messages;
mod inspection;
mod lite;
mod needed_times;
mod outbox_rows;
mod progress;
mod relays;
mod replica;
mod reset;
mod runtime;
mod settings;
mod summaries;
mod tables;
mod tier;
mod transactions;
mod users;

pub use cleanup::ManualLogCleanupReport;
pub(crate) use replica::read_closed_log;
pub use settings::BrokerSettingsSnapshot;
pub use tables::{TablePage, check_group_request, check_topic_request};
pub(super) use tables::{begin_added_queues, delete_group, delete_topic};
