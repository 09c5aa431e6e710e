//! The harnesses that the system tests and the program `mq-lab` share: crash tests with their checker, masters with slaves and
//! replica groups as real processes, and the scenarios of public tickets.
//!
//! No shipped program contains this crate.

#![allow(clippy::disallowed_types, reason = "measurements use raw sockets, and are not shipped")]

pub mod crash;
pub mod group;
pub mod java;
pub mod pair;
pub mod replay;
pub mod tier;
