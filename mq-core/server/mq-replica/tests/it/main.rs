//! Tests of the pure rules of a replica group: tables for single decisions, and a random model for all of them
//! together.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "the model prints its totals and histories")]

mod membership;
mod model;
mod sync_set;
