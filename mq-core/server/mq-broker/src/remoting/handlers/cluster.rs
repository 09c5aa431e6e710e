//! The requests about the brokers of the cluster, and about the placement of a topic's keys.

use mq_protocol::body::from_json;
use mq_protocol::command::Command;

use crate::peers::connection::Connection;
use crate::remoting::reply::{HandlerResult, empty, json};
use crate::service::Service;

pub(crate) fn view(service: &Service, from: &Connection, _: &Command) -> HandlerResult {
    service.cluster_view(from).and_then(json)
}

pub(crate) fn table(service: &Service, from: &Connection, _: &Command) -> HandlerResult {
    service.cluster_table(from).and_then(json)
}

pub(crate) fn put_record(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.put_broker_record(from, from_json("broker record", &request.body)?).and_then(empty)
}

pub(crate) fn rate_claims(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.exchange_rate_claims(from, &from_json("rate claims", &request.body)?).and_then(json)
}

pub(crate) fn placement(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.topic_placement(from, from_json("placement request", &request.body)?).and_then(json)
}
