//! Tests the flash sale through its public interface on a real Redis, and `mq explain` on the shop's processes.
#![allow(clippy::unwrap_used, reason = "a failing test should panic")]

mod apache;
mod campaign;
mod cheating;
mod explained;
mod faults;
mod front;
mod gate;
mod images;
mod interface;
mod load;
mod sale;
mod shop;
mod soak;
