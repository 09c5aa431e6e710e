//! The store through its public interface. One binary, so that it links once.
#![allow(clippy::unwrap_used, reason = "a failing test should panic")]

mod checksums;
mod clean_end;
// The portable fallback gives the kernel no advice, and only Linux counts the disk reads of a thread.
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod cold_reads;
mod conformance;
mod crash;
mod damage;
mod durability;
#[cfg(feature = "failpoints")]
mod failpoints;
mod file_roll;
mod history;
mod index;
mod layout;
mod life;
mod pulls;
mod repair;
mod replication;
mod retention;
mod retirement;
mod support;
mod timer;
mod verify;
