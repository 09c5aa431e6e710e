//! Later and repeated deliveries: delayed messages, timers, pops, schedulers and lite topics, each with its own state.

mod deadlines;
pub(crate) mod delayed_retries;
pub(crate) mod deleted_copies;
pub(crate) mod lite;
pub(crate) mod placement;
pub(crate) mod pop;
pub(crate) mod precedence;
pub(crate) mod schedule;
pub(crate) mod schedule_progress;
pub(crate) mod scheduled_messages;
pub(crate) mod scheduler;
pub(crate) mod send_properties;
pub(crate) mod timers;
