//! The name server. Brokers register their topics, and clients ask which brokers serve a topic.
//!
//! `routes` and `kv` are plain tables without a clock. `requests` translates the protocol. `connection` owns a socket.
//! `access` admits each request by its `request_class`, with the `users` that brokers have registered.
//! A name server may also be a node of the controller (`mq-controller`), whose requests arrive on the same port.

mod access;
mod connection;
mod eviction;
mod kv;
#[cfg(not(feature = "controller"))]
mod no_controller;
mod permission;
mod registration;
mod request_class;
mod requests;
mod routes;
mod server;
mod settings;
mod stats;
mod users;

pub use controller::ControllerConfig;
#[cfg(feature = "controller")]
use mq_controller as controller;
#[cfg(not(feature = "controller"))]
use no_controller as controller;
pub use server::{NameServer, NamesrvConfig, UptimeFn};
pub use stats::{NameServerHandle, NameServerStats};
