//! Integration tests of the program `txn-relay`, with real processes.

#![allow(clippy::unwrap_used, reason = "helpers of tests: a failed unwrap is a failed test")]

mod compare;
mod connection_limit;
mod fixture;
#[cfg_attr(not(feature = "slow-tests"), allow(dead_code, reason = "these tests are only checked, not compiled"))]
mod languages;
mod many_databases;
mod outbox;
mod program;
mod several_hosts;
