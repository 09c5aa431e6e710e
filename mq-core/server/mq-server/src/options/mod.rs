//! What several commands read from the command line, the environment and files. A flag of only one command is defined beside
//! that command.

pub(crate) mod confirmation;
pub(crate) mod connection;
pub(crate) mod credentials;
pub(crate) mod databases;
pub(crate) mod environment;
pub(crate) mod retry_intervals;
pub(crate) mod security;
pub(crate) mod servers;
pub(crate) mod settings;
pub(crate) mod time;
