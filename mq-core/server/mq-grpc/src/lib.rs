//! The broker's front end for RocketMQ 5's gRPC clients. `docs/internals/grpc.md` explains its decisions.
//!
//! It translates calls into operations of [`mq_broker::Service`], which has their rules, and keeps only what is
//! specific to gRPC clients. A request passes through `transport/`, `router.rs`, `authentication.rs`, `messaging.rs`
//! and one of `calls/`. A replica that does not lead passes it to `forwarding/` instead. In a cluster of several
//! brokers, `routing/` chooses the broker that serves it.

mod authentication;
mod call;
mod calls;
mod delivery;
mod forwarding;
mod in_flight;
mod local_broker;
mod message;
mod messaging;
mod rejection;
mod resource;
mod router;
mod routing;
mod server;
mod session;
mod telemetry;
mod transport;

pub use server::{GrpcServer, name_server_handler};
