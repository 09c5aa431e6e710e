//! The proof: every single fault and every pair of crashes at the 29 points of a transaction, on the real coordinator and
//! store, the real SDK and the real inbox (docs/internals/proof.md). Two runs of a plan are equal.
//!
//! `PROOF=HalfSent:CrashAfter:0,7 cargo test --test it -- proof::simulation::the_plan` replays
//! one plan.

#![allow(clippy::large_futures, reason = "a run is one large future, polled where it stands")]

mod audit;
mod broker;
mod commit_order;
mod consumer;
mod database;
mod features;
pub(crate) mod mutants;
mod orders;
mod outbox;
mod points;
mod process;
mod publishing;
mod real;
mod service;
mod simulation;
mod simulator;
