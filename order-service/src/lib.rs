//! The reference shop, except for its flash sale: orders and their payments, and the services that act after a payment.
//!
//! Each service has a folder and a database of its own. The crate `shop-platform` has what they share, and the topics through
//! which they talk. Only `txn-sdk` and `mq-client` connect to the queue.

pub mod config;
pub mod interfaces;
pub mod logistics;
pub mod notifications;
pub mod orders;
pub mod points;
pub mod red_packets;
pub mod republish;
pub mod schemas;
