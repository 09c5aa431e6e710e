//! What the services of the shop share: database access, HTTP interfaces, consumers, calls to third parties and authentication.
//! `events` and `sales` have the types that the services exchange, and `gateway` and `partners` have the clients of third parties.
//! The crate has no service of its own.

pub mod access;
pub mod arguments;
pub mod breaker;
pub mod clock;
pub mod database;
pub mod events;
pub mod gateway;
pub mod health_check;
pub mod http;
pub mod keyed_lock;
pub mod metrics;
pub mod money;
pub mod partners;
pub mod process;
pub mod publisher;
pub mod rate_limit;
pub mod readiness;
pub mod refund_flags;
pub mod sales;
pub mod schema;
pub mod service;
pub mod signature;
pub mod third_party;
