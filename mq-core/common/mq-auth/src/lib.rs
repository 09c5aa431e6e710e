//! Signatures, users and access lists of RocketMQ's ACL 2.0. Uses no sockets, no files and no clock.
//!
//! A client needs only [`Credentials`]. The feature `server` adds the user table, verification and rate limits.

mod credentials;
#[cfg(feature = "server")]
mod server;
mod signature;

pub use credentials::{Credentials, Secret};
#[cfg(feature = "server")]
pub use server::*;
pub use signature::{ACCESS_KEY_FIELD, SIGNATURE_FIELD};
