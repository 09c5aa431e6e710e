//! Consuming: groups that share queues ([`PushConsumer`]), and reading by hand ([`PullConsumer`]).

mod allocation;
mod assigned_queue;
mod builder;
mod calls;
mod concurrent;
mod consume_from;
mod control;
mod filter;
mod handler;
mod in_flight;
mod inbox;
mod key_scheduler;
mod local_offsets;
mod orderly;
mod pull_consumer;
mod push_consumer;
mod read_status;
mod rebalance;
mod scheduled;
mod send_back;
mod stats;

pub use allocation::{AllocationStrategy, MachineRoomResolver};
pub use builder::{PushConsumer, PushConsumerBuilder, PushOptions};
pub use calls::{PullResult, PullStatus};
pub use consume_from::ConsumeFrom;
pub use filter::Filter;
pub use handler::{ConsumeAction, MessageHandler, QueueOwnership};
pub use in_flight::FlowControlLimits;
pub(crate) use inbox::InboxLookupFn;
pub use pull_consumer::{PullConsumer, PullConsumerBuilder};
pub use scheduled::ScheduledOptions;
