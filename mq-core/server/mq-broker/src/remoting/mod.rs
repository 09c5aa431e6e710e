//! RocketMQ's remoting protocol: reads the frames of clients, calls the service, and encodes its results.
//!
//! No rule of a request is here, and no folder below knows a client's frames or their codes.

mod authentication;
mod client;
mod forwarding;
mod handlers;
mod metrics;
mod pushes;
mod reply;
mod request_table;
pub(crate) mod router;
mod session;
mod startup;
mod unsynced_responses;

pub use request_table::requirement_of_request;
pub use startup::respond_while_opening;
