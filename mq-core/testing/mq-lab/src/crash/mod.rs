//! Crashes a broker under load and checks its data afterwards.
//!
//! `plan` derives every message and the end of its transaction from a seed. `load` sends the messages and records in a
//! `history` which of them were acknowledged. `log_scan` reads the log's bytes without mq-store. `evidence` checks the
//! invariants. `grpc` is a client of the other protocol, with its own topics and checks.
//! `run` works with any [`CrashTarget`].

pub mod evidence;
mod grpc;
pub mod history;
pub mod load;
pub mod log_scan;
pub mod plan;
pub(crate) mod requests;
mod run;

pub use run::{CrashReport, CrashTarget, CrashTest, DurabilityGuarantee};
