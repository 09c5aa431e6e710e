//! Makes a pool from the URL of a service's database. No error quotes a URL, because it may have a password.

mod jdbc;
mod options;
mod pool;
mod syntax;

pub(crate) use pool::{AnyPool, HostPool, with_pool};
pub(crate) use syntax::location;
