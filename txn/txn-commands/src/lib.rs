//! The library behind `mq relay` and `mq outbox`. It opens databases by their URLs, serves a relay's probes and metrics, and compares
//! a database with the brokers. [`txn_sdk::TxnRelay`] publishes the rows.

mod compare;
mod config;
mod http;
mod pool;

pub use compare::{Comparison, ComparisonRequest, Difference, DifferenceKind, compare};
pub use config::{ConfiguredDatabase, read_config, start_relay};
pub use http::serve_http;
