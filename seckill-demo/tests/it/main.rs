//! Tests the whole shop as processes and as images, the fault switches, the replay, and `mq explain`.
#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "a test panics when it fails, and prints its report")]
#![allow(clippy::disallowed_types, reason = "tests play peers on raw sockets")]

mod connections;
mod explain;
mod faults;
// The containers run in a network namespace.
#[cfg(target_os = "linux")]
mod images;
mod interface;
mod readiness;
mod replay;
mod tier;
mod walk;
