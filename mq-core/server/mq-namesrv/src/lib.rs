//! The name server. Brokers register their topics, and clients ask which brokers serve a topic.
//!
//! `routes` and `kv` are plain tables without a clock. `requests` translates the protocol. `connection` owns a socket.
//! `access` admits each request by its `request_class`, with the `users` that brokers have registered.
//! A name server may also be a node of the controller (`mq-controller`), whose requests arrive on the same port.

mod access;
mod connection;
mod eviction;
mod kv;
mod permission;
mod registration;
mod request_class;
mod requests;
mod routes;
mod server;
mod settings;
mod stats;
mod users;

pub use mq_controller::ControllerConfig;
pub use server::{NameServer, NamesrvConfig, UptimeFn};
pub use stats::{NameServerHandle, NameServerStats};
