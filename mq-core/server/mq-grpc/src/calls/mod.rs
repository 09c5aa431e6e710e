//! One function for each call. It reads the request, calls the service layer, and writes the response.

pub(crate) mod client;
pub(crate) mod lite;
pub(crate) mod receive;
pub(crate) mod route;
pub(crate) mod send;
pub(crate) mod settle;
pub(crate) mod transaction;
