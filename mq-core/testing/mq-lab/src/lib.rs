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

/// Settings that the clients' scenarios need: short delays, and the first check of a transaction after a second.
pub const SHORT_TIMES: &str = "\
mappedFileSizeCommitLog=67108864
messageDelayLevel=1s 2s 3s 4s 5s 6s 7s 8s 9s 10s 20s 30s 1m 2m 3m 4m 5m 6m
transactionTimeOut=1000
transactionCheckInterval=1000
enablePropertyFilter=true
recallMessageEnable=true
";
