//! Background loops, and other work on a whole broker.

pub(crate) mod archive;
pub(crate) mod checkback;
pub(crate) mod cluster;
pub(crate) mod dead_letters;
pub(crate) mod deletions;
pub(crate) mod disk_space;
pub(crate) mod drain;
pub(crate) mod expansion;
pub(crate) mod file_roll;
pub(crate) mod follower;
pub(crate) mod housekeeping;
pub(crate) mod lite;
mod metrics;
mod pins;
pub(crate) mod rate_claims;
pub(crate) mod rebalance;
pub(crate) mod recording;
pub(crate) mod registration;
pub(crate) mod retention;
pub(crate) mod retry_moves;
pub(crate) mod revival;
pub(crate) mod scrub;
pub(crate) mod time_series;
pub(crate) mod topic_retention;
pub(crate) mod transactions;
pub(crate) mod unread;
