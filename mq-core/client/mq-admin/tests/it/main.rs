//! Tests of the admin client with scripted servers, and with real ones in this process.

#![allow(clippy::disallowed_types, reason = "tests play peers on raw sockets")]
#![allow(clippy::unwrap_used, reason = "helpers of tests: a failed unwrap is a failed test")]

mod catalog;
mod comparisons;
mod dead_letters;
mod deletions;
mod explain;
mod placements;
mod replica_groups;
mod resets;
mod throttle;
