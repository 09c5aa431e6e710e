//! The requests of a drain.

use mq_protocol::body::from_json;
use mq_protocol::command::Command;
use mq_protocol::record;

use crate::background::drain::timers::SOURCE_FIELD;
use crate::error::{BrokerError, ErrorKind};
use crate::peers::connection::Connection;
use crate::remoting::reply::{HandlerResult, empty, json};
use crate::service::Service;

pub(crate) fn change(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.change_drain(from, from_json("drain command", &request.body)?).and_then(empty)
}

pub(crate) fn report(service: &Service, from: &Connection, _: &Command) -> HandlerResult {
    service.drain_report(from).and_then(json)
}

pub(crate) fn prepare_successor(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.prepare_successor(from, from_json("list of requirements", &request.body)?).and_then(empty)
}

pub(crate) fn import_timers(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let Some(source) = request.ext.get(SOURCE_FIELD) else {
        return Err(BrokerError::new(ErrorKind::InvalidArgument, "the header lacks the source of the timers"));
    };
    let records = record::decode_all(&request.body)
        .map_err(|error| BrokerError::new(ErrorKind::InvalidArgument, format!("a timer is unreadable: {error}")))?;
    service.import_timers(from, source.to_string(), records).and_then(empty)
}
