//! Utilities for the tests of other crates: brokers in this process and as real processes, and real Redis, S3 and database servers.
//!
//! Many test programs wait for this crate, so it stays small. Tests of the whole system are in mq-lab.

#![allow(clippy::disallowed_types, reason = "test utilities probe servers with raw sockets")]

#[cfg(feature = "any-pool")]
pub mod any_pool;
pub mod apache;
pub mod certificate;
pub mod child;
pub mod cluster;
pub mod database;
pub mod database_proxy;
pub mod multi_broker;
pub mod mutation;
pub mod nginx;
pub mod pgbouncer;
pub mod pgpool;
pub mod postgres_counter;
pub mod process;
pub mod programs;
pub mod redis;
pub mod relay;
pub mod replica;
pub mod s3;
pub mod scaling;
pub mod security;
pub mod service;

pub use s3::S3Server;
