//! The requests of a group's members: heartbeats, assignments, queue locks and offsets.

use mq_protocol::body::{CheckClientRequestBody, ConsumerIds, LockedQueues, from_json};
use mq_protocol::command::{Command, Language};
use mq_protocol::header::{GetConsumerList, OffsetResponse, OldestUnfinished, QueryConsumerOffset};

use crate::peers::connection::Connection;
use crate::remoting::reply::{HandlerResult, empty, fields, json};
use crate::service::{HeartbeatRequest, OffsetCommitAckMode, Service};

pub(crate) fn heartbeat(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let heartbeat = HeartbeatRequest {
        data: from_json("heartbeat", &request.body)?,
        encoded_bytes: request.body.len(),
        language: request.language,
        version: request.version,
        grpc_version: None,
    };
    service.heartbeat(from, heartbeat).and_then(fields)
}

pub(crate) fn unregister(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.unregister(from, &request.header()?).and_then(empty)
}

pub(crate) fn members(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let GetConsumerList { consumer_group } = request.header()?;
    service.members(from, &consumer_group).and_then(|consumer_id_list| json(ConsumerIds { consumer_id_list }))
}

pub(crate) fn check_filter(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let config: CheckClientRequestBody = from_json("client configuration", &request.body)?;
    service.check_filter(from, &config.subscription_data).and_then(empty)
}

pub(crate) fn assignment(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.query_assignment(from, from_json("assignment query", &request.body)?).and_then(json)
}

pub(crate) fn lock(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service
        .lock_queues(from, from_json("list of queues to lock", &request.body)?)
        .and_then(|locked| json(LockedQueues { locked }))
}

pub(crate) fn unlock(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.unlock_queues(from, &from_json("list of queues to lock", &request.body)?).and_then(empty)
}

pub(crate) fn fetch_offset(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let header: QueryConsumerOffset = request.header()?;
    let inspector = service.clone();
    service.fetch_offset(from, header.clone()).and_then(move |offset| {
        let unfinished = OldestUnfinished { offset: inspector.oldest_unfinished(&header) };
        Ok(fields(OffsetResponse { offset })?.with_header(&unfinished))
    })
}

pub(crate) fn commit_offset(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    // Go's client neither sets the one-way flag of its commits nor reads their responses.
    let is_oneway = request.is_oneway() || request.language == Language::GO;
    let mode = if is_oneway { OffsetCommitAckMode::OneWay } else { OffsetCommitAckMode::Acknowledged };
    service.commit_offset(from, request.header()?, mode).and_then(empty)
}
