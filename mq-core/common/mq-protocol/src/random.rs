//! Random numbers that must differ between processes and machines.

use std::hash::{BuildHasher, RandomState};

/// Returns a number that comes from the operating system's entropy, which seeds the standard library's hashers.
/// `fastrand` is no substitute: its seed is only the uptime and a thread's number, and an application may set it.
#[must_use]
pub fn random_u64() -> u64 {
    RandomState::new().hash_one(())
}
