//! The controller decides which replica of a broker is the master. The name servers agree on it through openraft.
//! No message passes through it.
//!
//! [`state`], [`liveness`], [`failover`], `catalog` and `bootstrap` are pure and hold the rules. `node`, `members`,
//! `membership_change`, `raft_store` and `raft_net` run openraft. `controller` joins the two, and `requests` and `tools`
//! translate the protocol.

mod bootstrap;
mod catalog;
mod config;
mod controller;
mod error;
pub mod failover;
pub mod liveness;
mod members;
mod membership_change;
mod node;
mod raft_error;
mod raft_net;
mod raft_store;
mod requests;
pub mod state;
mod tools;

pub use config::ControllerConfig;
pub use controller::{Controller, ControllerStats};
pub use liveness::ConnectionId;
pub use requests::{ReadyOrDeferredResponse, is_for_controller};
pub use state::ControllerState;
