//! The requests about one broker and its log. A replica responds to them itself, whatever its role.

use std::sync::Arc;

use mq_auth::AuthenticationMode;
use mq_protocol::body::to_json;
use mq_protocol::command::Command;
use mq_protocol::group::{self, LogRange};
use mq_protocol::header::BrokerConfigResponse;
use mq_protocol::java_properties;
use mq_store::Backend;

use crate::broker::REPLICATED_FIELD;
use crate::error::BrokerError;
use crate::peers::connection::Connection;
use crate::remoting::reply::{HandlerResult, ResponseResult, body, json};
use crate::service::{BrokerSettingsSnapshot, Service, read_closed_log};

pub(crate) fn settings(service: &Service, from: &Connection, _: &Command) -> HandlerResult {
    service.settings(from).and_then(|BrokerSettingsSnapshot { values, version, replicated }| {
        let version = String::from_utf8(to_json(&version).into()).expect("JSON is UTF-8").into();
        let mut response = body(java_properties::print(values).into())?.with_header(&BrokerConfigResponse { version });
        response.head.ext.push(REPLICATED_FIELD, replicated);
        Ok(response)
    })
}

pub(crate) fn runtime_info(service: &Service, from: &Connection, _: &Command) -> HandlerResult {
    service.runtime_info(from).and_then(json)
}

pub(crate) fn replication_status(service: &Service, from: &Connection, _: &Command) -> HandlerResult {
    service.replication_status(from).and_then(json)
}

pub(crate) fn status(service: &Service, from: &Connection, _: &Command) -> HandlerResult {
    service.replica_status(from).and_then(json)
}

pub(crate) fn tier_status(service: &Service, from: &Connection, _: &Command) -> HandlerResult {
    service.tier_status(from).and_then(json)
}

pub(crate) fn epochs(service: &Service, from: &Connection, _: &Command) -> HandlerResult {
    service.epochs(from).and_then(json)
}

pub(crate) fn queue_ranges(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.queue_ranges(from, request.body.clone()).and_then(json)
}

pub(crate) fn log_checksum(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.log_checksum(from, log_range(request)?).and_then(json)
}

pub(crate) fn log_bytes(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.log_bytes(from, log_range(request)?).and_then(body)
}

pub(crate) async fn log_bytes_of_closed_store(
    files: Arc<dyn Backend>,
    mode: AuthenticationMode,
    from: &Connection,
    request: &Command,
) -> ResponseResult {
    body(read_closed_log(files, mode, from, log_range(request)?).await?)
}

fn log_range(request: &Command) -> Result<LogRange, BrokerError> {
    group::decode(&request.body).map_err(BrokerError::no_log_range)
}
