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
mod replay;
mod sale;
mod shop;
mod soak;

/// Held by each test that runs a whole shop in processes, or lets a crowd buy at once. Two of these together leave each other so
/// little of two processors that sends time out.
static MACHINE: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
