//! The requests that find offsets and messages without consuming them.

use bytes::Bytes;
use mq_protocol::body::from_json;
use mq_protocol::command::Command;
use mq_protocol::header::{
    EarliestStoreTimeResponse, GetEarliestStoreTime, GetMaxOffset, GetMinOffset, OffsetResponse, QueryMessage,
    QueryMessageResponse, ViewMessage, ViewMessageOptions,
};
use mq_protocol::ids::UnixMillis;

use crate::error::BrokerError;
use crate::peers::connection::Connection;
use crate::remoting::reply::{HandlerResult, Response, fields, json};
use crate::service::Service;

pub(crate) fn max_offset(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let GetMaxOffset { topic, queue_id, .. } = request.header()?;
    service.max_offset(from, &topic, queue_id).and_then(|offset| fields(OffsetResponse { offset }))
}

pub(crate) fn min_offset(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let GetMinOffset { topic, queue_id, .. } = request.header()?;
    service.min_offset(from, &topic, queue_id).and_then(|offset| fields(OffsetResponse { offset }))
}

pub(crate) fn offset_by_time(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.offset_by_time(from, request.header()?).and_then(|offset| fields(OffsetResponse { offset }))
}

pub(crate) fn earliest_store_time(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let GetEarliestStoreTime { topic, queue_id, .. } = request.header()?;
    service
        .earliest_store_time(from, topic, queue_id)
        .and_then(|time| fields(EarliestStoreTimeResponse { timestamp: time.unwrap_or(UnixMillis(-1)) }))
}

pub(crate) fn by_key(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let header: QueryMessage = request.header()?;
    service.query_messages(from, header.clone()).and_then(move |found| {
        let indexed = QueryMessageResponse {
            index_last_update_timestamp: found.indexed_until,
            index_last_update_phyoffset: found.indexed_to,
        };
        if found.records.is_empty() {
            return Ok(
                Response::error(&BrokerError::no_message_with_key(&header.topic, &header.key)).with_header(&indexed)
            );
        }
        let bytes = found.records.iter().map(Bytes::len).sum();
        Ok(Response::success().with_header(&indexed).with_slices(found.records, bytes))
    })
}

pub(crate) fn topics_of_key(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.topics_of_key(from, from_json("key query", &request.body)?).and_then(json)
}

pub(crate) fn by_position(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let ViewMessage { offset, .. } = request.header()?;
    let ViewMessageOptions { as_slave } = request.header()?;
    let record = match as_slave {
        Some(true) => service.view_durable_record(from, offset),
        _ => service.view_message(from, offset),
    };
    record.and_then(|record| Ok(Response::from(Response::success().head.with_body(record))))
}
