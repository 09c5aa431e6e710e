//! A flash sale on Redis and the queue.
//!
//! Redis admits buyers, and order-service's database decides. `gate` owns the scripts, `purchases` serves buyers,
//! `sales` serves operators, `reconciler` maintains the gates, and `http` only translates. `admission` keeps bots out, and `buyer` is
//! the client of all that.

pub mod admission;
pub mod buyer;
pub mod config;
pub mod connection;
mod extractors;
pub mod gate;
pub mod http;
pub mod order_client;
pub mod overview;
mod progress_stream;
pub mod purchases;
pub mod queue_position;
pub mod reconciler;
pub mod responses;
pub mod sales;
pub mod serve;
