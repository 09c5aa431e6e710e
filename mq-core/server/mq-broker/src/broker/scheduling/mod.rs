//! Connects the pure schedulers with the log: `table.rs` has all of them and their journal, `subscription.rs` one with
//! its queues, and `filters.rs` the filters that it remembers. `intake.rs` reads new messages, `reads.rs` the messages
//! of entries, and `progress.rs` tells the rest of the broker what is unfinished. Only a master has schedulers.

mod filters;
mod intake;
mod progress;
mod reads;
mod subscription;
mod table;

pub(crate) use self::filters::MemberFilters;
pub(crate) use self::intake::{Intake, copy_for};
pub(crate) use self::reads::{EntryMessage, ReadMessages, first_entries};
pub(crate) use self::subscription::{ScheduledSubscription, SubscriptionState};
pub(crate) use self::table::SchedulerTable;
