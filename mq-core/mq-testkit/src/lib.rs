//! Helpers for tests and benchmarks: brokers in this process and as real processes, real Redis and database servers, and the
//! crash tests with their checker.
//!
//! Programs do not contain this crate. Other crates use it as a dev-dependency.

pub mod apache;
mod child;
pub mod cluster;
pub mod crash;
pub mod database;
pub mod group;
pub mod java;
pub mod page;
pub mod pair;
pub mod planting;
pub mod process;
pub mod redis;
pub mod replay;
pub mod report;
pub mod share;
pub mod wire;
