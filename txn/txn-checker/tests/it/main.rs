//! Integration tests of the checker, with real processes.

#![allow(clippy::unwrap_used, reason = "helpers of tests: a failed unwrap is a failed test")]

mod compare;
mod languages;
mod program;
