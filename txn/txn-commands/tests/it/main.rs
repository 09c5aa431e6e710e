//! Integration tests of `mq relay`, `mq outbox` and `mq up --database`, with real processes.

#![allow(clippy::unwrap_used, reason = "helpers of tests: a failed unwrap is a failed test")]

mod compare;
mod connection_limit;
mod explain;
mod fixture;
mod many_databases;
mod outbox;
mod program;
mod several_hosts;
mod up;
mod upgrade;
