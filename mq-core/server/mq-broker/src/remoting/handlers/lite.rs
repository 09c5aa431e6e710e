//! The requests by which tools read lite topics.

use mq_protocol::command::Command;
use mq_protocol::header::TopicName;

use crate::peers::connection::Connection;
use crate::remoting::reply::{HandlerResult, json};
use crate::service::Service;

pub(crate) fn broker(service: &Service, from: &Connection, _: &Command) -> HandlerResult {
    service.broker_lite_info(from).and_then(json)
}

pub(crate) fn parent(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let TopicName { topic } = request.header()?;
    service.parent_topic_info(from, topic).and_then(json)
}

pub(crate) fn topic(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.lite_topic_info(from, request.header()?).and_then(json)
}

pub(crate) fn client(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.lite_client_info(from, request.header()?).and_then(json)
}

pub(crate) fn group(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.lite_group_info(from, request.header()?).and_then(json)
}
