//! Integration tests of `mq relay`, `mq outbox` and `mq up --database`, with real processes.

#![allow(clippy::unwrap_used, reason = "helpers of tests: a failed unwrap is a failed test")]

mod api_roles;
mod compare;
mod connection_limit;
mod dumps;
mod explain;
mod fixture;
mod fsync;
mod many_databases;
mod outbox;
mod program;
mod rejected_rows;
mod several_hosts;
mod unserved;
mod up;
mod upgrade;
mod urls;
