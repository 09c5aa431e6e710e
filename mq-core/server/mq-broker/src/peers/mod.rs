//! Connected clients and their waiting requests. Nothing here reads the store.

pub(crate) mod client_request;
pub(crate) mod clients;
pub(crate) mod connection;
pub(crate) mod held_pops;
pub(crate) mod held_pulls;
pub(crate) mod held_requests;
pub(crate) mod long_polls;
pub(crate) mod name_servers;
pub(crate) mod pending_pull;
pub(crate) mod rate_limiter;
pub(crate) mod rate_shares;
pub(crate) mod recent_pops;
pub(crate) mod reminders;
pub(crate) mod routes;
pub(crate) mod rpc;
pub(crate) mod selector;
