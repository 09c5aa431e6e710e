//! Integration tests of the checker, with real processes.

#![allow(clippy::unwrap_used, reason = "helpers of tests: a failed unwrap is a failed test")]

mod compare;
#[cfg_attr(not(feature = "slow-tests"), allow(dead_code, reason = "these tests are only checked, not compiled"))]
mod languages;
mod many_databases;
mod program;
