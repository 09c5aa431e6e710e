//! Tests the flash sale through its public interface, with a real Redis and the order service in this process.
#![allow(clippy::unwrap_used, reason = "a failing test should panic")]
#![allow(clippy::disallowed_types, reason = "tests play peers on raw sockets")]

mod load;
mod production_redis;
mod shop;
mod smoke;
