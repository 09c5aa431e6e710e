//! The requests by which consumers get messages and settle them: pulls, pops, acknowledgements and retries.

use mq_protocol::ByteString;
use mq_protocol::body::from_json;
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{NotificationResponse, PollingInfoResponse, PopMessageResponse, PullMessageResponse};
use mq_protocol::pop::{ORDERLY, PoppedQueueOffsets, msg_offset_info, start_offset_info};
use mq_store::PullStatus;

use crate::error::{BrokerError, ErrorKind};
use crate::peers::connection::Connection;
use crate::remoting::reply::{ErrorFormat, HandlerResult, RequestHead, Response, ResponseResult, empty, fields};
use crate::service::{AckRequest, AppendBatch, Completion, PopResult, PopStatus, PullOutcome, PullResult, Service};

const FOUND: &str = "FOUND";
const NO_MESSAGE: &str = "NO_MESSAGE_IN_QUEUE";

pub(crate) fn pull(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.start_pull(from, &request.header()?, RequestHead::new(request).waiter()).and_then(encode_pull)
}

pub(crate) fn pull_without_master(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.pull_without_master(from, request.header()?).and_then(encode_pull)
}

pub(crate) fn pop(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.start_pop(from, &request.header()?, RequestHead::new(request).waiter()).and_then(encode_pop)
}

pub(crate) fn notification(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service
        .start_notification(from, &request.header()?, RequestHead::new(request).waiter())
        .and_then(encode_notification)
}

pub(crate) fn peek(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.peek(from, request.header()?).and_then(|peeked| {
        let header = pop_header(&peeked);
        let response = pop_status(&peeked.status, response::PULL_NOT_FOUND).with_header(&header);
        Ok(response.with_slices(peeked.slices, peeked.bytes))
    })
}

pub(crate) fn polling_info(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service
        .waiting_pops(from, &request.header()?)
        .and_then(|waiting| fields(PollingInfoResponse { polling_num: u32::try_from(waiting).unwrap_or(u32::MAX) }))
}

/// Adds an acknowledgement to the records of the same read, or returns its completion if it has none.
pub(crate) fn add_ack(
    service: &Service,
    from: &Connection,
    request: &Command,
    batch: &mut AppendBatch<RequestHead>,
) -> Result<Option<Completion<Response>>, BrokerError> {
    let ack = match request.code {
        request::ACK_MESSAGE => AckRequest::One(request.header()?),
        _ => AckRequest::Batch(from_json("batch of acknowledgements", &request.body)?),
    };
    let apart = service.add_ack(from, &ack, batch, RequestHead::new(request))?;
    apart.map(|completion| completion.and_then(empty)).transpose()
}

pub(crate) fn change_invisible_time(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.change_invisible_time(from, &request.header()?).and_then(fields)
}

pub(crate) fn send_back(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let outcome = service.send_back(from, request.header()?).and_then(empty);
    if RequestHead::new(request).error_format == ErrorFormat::Code {
        return outcome;
    }
    // The session's commit queue would report a failed wait under the request's own `opaque`.
    let service = service.clone();
    Ok(Completion::from_future(async move { service.complete(outcome).await.map(Completion::Ready) }))
}

pub(crate) fn encode_pull(pulled: PullResult) -> ResponseResult {
    let code = match pulled.outcome {
        PullOutcome::Found => response::SUCCESS,
        PullOutcome::NoNewMessage => response::PULL_NOT_FOUND,
        PullOutcome::Retry => response::PULL_RETRY_IMMEDIATELY,
        PullOutcome::OffsetMoved => response::PULL_OFFSET_MOVED,
    };
    let header = PullMessageResponse {
        suggest_which_broker_id: pulled.next_broker_id,
        next_begin_offset: pulled.next,
        min_offset: pulled.bounds.min,
        max_offset: pulled.bounds.max,
        offset_delta: None,
        topic_sys_flag: Some(0),
        group_sys_flag: Some(0),
        forbidden_type: None,
    };
    let remark = ByteString::from_static(pulled.status.map_or("OFFSET_RESET", status_name));
    Ok(Response::new(code, Some(remark)).with_header(&header).with_slices(pulled.slices, pulled.bytes))
}

/// Returns Java's name of the status, which tools show.
fn status_name(status: PullStatus) -> &'static str {
    match status {
        PullStatus::Found => FOUND,
        PullStatus::NoMatchedMessage => "NO_MATCHED_MESSAGE",
        PullStatus::MessageWasRemoving => "MESSAGE_WAS_REMOVING",
        PullStatus::OffsetOverflowOne => "OFFSET_OVERFLOW_ONE",
        PullStatus::OffsetOverflowBadly => "OFFSET_OVERFLOW_BADLY",
        PullStatus::OffsetTooSmall => "OFFSET_TOO_SMALL",
        PullStatus::NoMatchedLogicQueue => "NO_MATCHED_LOGIC_QUEUE",
        PullStatus::NoMessageInQueue => NO_MESSAGE,
    }
}

pub(crate) fn encode_pop(popped: PopResult) -> ResponseResult {
    let header = PopMessageResponse {
        start_offset_info: Some(start_offset_info(&popped.shares).into()),
        msg_offset_info: Some(msg_offset_info(&popped.shares).into()),
        order_count_info: (popped.revive_qid == ORDERLY).then(|| order_count_info(&popped).into()),
        ..pop_header(&popped)
    };
    let response = pop_status(&popped.status, response::POLLING_TIMEOUT).with_header(&header);
    Ok(response.with_slices(popped.slices, popped.bytes))
}

/// Writes `orderCountInfo`. A queue has `mark qoQUEUE%OFFSET times` for each message that was delivered before, and
/// then `mark QUEUE times` with the smallest number.
fn order_count_info(popped: &PopResult) -> String {
    let mut parts = Vec::new();
    for PoppedQueueOffsets { mark, queue_id, .. } in &popped.shares {
        let Some(counts) = popped.delivery_counts.get(queue_id) else { continue };
        parts.extend(counts.by_offset.iter().map(|(offset, times)| format!("{mark} qo{queue_id}%{offset} {times}")));
        parts.push(format!("{mark} {queue_id} {}", counts.min));
    }
    parts.join(";")
}

pub(crate) fn encode_notification(result: PopResult) -> ResponseResult {
    let polling_full = matches!(&result.status, PopStatus::Rejected(error) if error.kind() == ErrorKind::TooManyPolls);
    fields(NotificationResponse { has_msg: result.status == PopStatus::Found, polling_full })
}

fn pop_status(status: &PopStatus, code_if_empty: i32) -> Response {
    match status {
        PopStatus::Found => Response::new(response::SUCCESS, Some(ByteString::from_static(FOUND))),
        PopStatus::Empty => Response::new(code_if_empty, Some(ByteString::from_static(NO_MESSAGE))),
        PopStatus::Rejected(error) => Response::error(error),
    }
}

/// Returns the fields that pops and peeks share.
fn pop_header(result: &PopResult) -> PopMessageResponse {
    PopMessageResponse {
        pop_time: result.pop_time,
        invisible_time: result.invisible_time,
        revive_qid: result.revive_qid,
        rest_num: result.rest,
        start_offset_info: None,
        msg_offset_info: None,
        order_count_info: None,
    }
}
