//! The broker's tables: topics, groups, offsets and others. Changes are on disk before they are visible, except
//! consumer offsets and known outboxes.

pub(crate) mod assignment;
pub(crate) mod audit;
pub(crate) mod cluster;
pub(crate) mod config_file;
pub(crate) mod durable_table;
pub(crate) mod groups;
mod journal;
pub(crate) mod locks;
pub(crate) mod merge_patch;
mod named_entry;
pub(crate) mod offsets;
pub(crate) mod outboxes;
mod shared_map;
pub(crate) mod table_file;
pub(crate) mod topic_deletions;
pub(crate) mod topics;
pub(crate) mod users;
