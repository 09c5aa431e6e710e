//! The requests by which tools list, resend and dismiss dead letters, and deliver or skip single messages.

use mq_protocol::body::from_json;
use mq_protocol::command::Command;

use crate::peers::connection::Connection;
use crate::remoting::reply::{HandlerResult, empty, json};
use crate::service::Service;

pub(crate) fn list(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.list_dead_letters(from, from_json("query of dead letters", &request.body)?).and_then(json)
}

pub(crate) fn summarize(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.summarize_dead_letters(from, from_json("selection of dead letters", &request.body)?).and_then(json)
}

pub(crate) fn resend(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.resend_dead_letters(from, from_json("resend of dead letters", &request.body)?).and_then(json)
}

pub(crate) fn dismiss(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.dismiss_dead_letters(from, from_json("selection of dead letters", &request.body)?).and_then(json)
}

pub(crate) fn redeliver(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.redeliver_message(from, from_json("redelivery", &request.body)?).and_then(empty)
}

pub(crate) fn skip(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.skip_message(from, from_json("skip of a message", &request.body)?).and_then(empty)
}

pub(crate) fn needed_times(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.list_needed_times(from, from_json("query of needed messages", &request.body)?).and_then(json)
}
