//! The coordinator on real stores: stories one by one, then simulations from seeds.
#![allow(clippy::unwrap_used)] // A helper that cannot go on fails its test.

mod follower;
mod harness;
mod message_sets;
mod moves;
mod operators;
mod parked_actions;
mod predecessors;
mod restarts;
mod reused_ids;
mod scenarios;
mod simulation;
