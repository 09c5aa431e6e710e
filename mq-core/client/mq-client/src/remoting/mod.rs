//! Connections: frames in and out, requests matched with their responses, reconnecting.

mod connection;
mod pool;

use mq_protocol::ByteString;
use mq_protocol::body;
use mq_protocol::command::Command;
use serde::de::DeserializeOwned;

use crate::error::CallError;

pub(crate) use connection::{Connection, InboundHandler, LingerPolicy};
pub(crate) use pool::{BackoffWaitPolicy, ConnectionPool};

/// Reads the JSON body of a response from `address`. `what` names the body in the error.
pub(crate) fn json_body<T: DeserializeOwned>(
    what: &'static str,
    address: &ByteString,
    request: i32,
    response: &Command,
) -> Result<T, CallError> {
    body::from_json(what, &response.body).map_err(|error| CallError::unreadable(address, request, error))
}
