//! The commands that do one piece of work and end. Each module has a command's flags, and returns its result.

pub(crate) mod admin;
pub(crate) mod apply;
pub(crate) mod bench;
pub(crate) mod cert;
pub(crate) mod cluster;
pub(crate) mod crash_test;
pub(crate) mod doctor;
pub(crate) mod explain;
pub(crate) mod outbox;
pub(crate) mod probe;
pub(crate) mod store;
pub(crate) mod tier;
pub(crate) mod users;

/// The exit status of a complete comparison that found differences. A wrong command line has 2.
const DIFFERENT: u8 = 3;
